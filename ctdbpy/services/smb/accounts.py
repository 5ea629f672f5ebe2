# SPDX-License-Identifier: GPL-3.0-or-later
"""Users and groups as this node's Samba knows them. Functions raise ServiceError."""

from __future__ import annotations

import grp
import pwd
import re
import shutil
from contextlib import suppress
from functools import cache
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.services.runtime import commands
from ctdbpy.services.storage.acls import Account

_TIMEOUT_S: Final = 20
#: The name of Domain Admins depends on the domain's language, but this number does not.
_DOMAIN_ADMINS_RID: Final = 512
#: Lower ids belong to the system.
_FIRST_PERSONAL_ID: Final = 1000


@cache
def is_known(entry: str) -> bool:
    """Whether smbd can resolve an entry of `valid users`. Source: smb.conf(5), "invalid users"."""
    name = entry.lstrip("@+&")
    with suppress(KeyError):
        return bool(pwd.getpwnam(name) if name == entry else grp.getgrnam(name))
    if name.startswith("S-1-"):
        return True
    # Samba also knows names in another case, its own groups, and netgroups.
    lookups = [["net", "sam", "show", "--", name], ["wbinfo", f"--name-to-sid={name}"]]
    lookups += [] if name == entry else [["getent", "netgroup", "--", name]]
    return any(
        shutil.which(argv[0]) and not commands.run(argv, timeout_s=_TIMEOUT_S, check=False).status
        for argv in lookups
    )


@cache
def find(entry: str) -> Account:
    """The account of a user's name, or of @GROUP."""
    name = entry.removeprefix("@")
    with suppress(KeyError):
        if name != entry:
            return by_id(grp.getgrnam(name).gr_gid, is_group=True)
        user = by_id(pwd.getpwnam(name).pw_uid, is_group=False)
        # winbindd presents each group as a user, too. But in `valid users` a group needs its '@'.
        if not re.match(rf"{user.sid} SID_(DOM_GROUP|ALIAS)", _wbinfo(f"--name-to-sid={name}")):
            return user
    with suppress(KeyError):
        grp.getgrnam(name)
        raise ServiceError(f"cannot use '{name}': it is a group; write '@{name}'")
    raise ServiceError(f"cannot use '{entry}': there is no such user or @group")


@cache
def by_id(number: int, *, is_group: bool) -> Account:
    """The account of a uid or gid. For one that winbindd does not know, smbd derives the SID from the id."""
    sid = _wbinfo(f"--{'gid' if is_group else 'uid'}-to-sid={number}")
    return Account(is_group, number, sid or f"S-1-22-{2 if is_group else 1}-{number}")


@cache
def domain_admins() -> Account:
    """The group Domain Admins of the domain that this node is a member of."""
    if found := re.search(r"S-1-5-21-[\d-]+", _wbinfo(f"--domain-info={_wbinfo('--own-domain')}")):
        sid = f"{found[0]}-{_DOMAIN_ADMINS_RID}"
        if gid := _wbinfo(f"--sid-to-gid={sid}"):
            return Account(is_group=True, id=int(gid), sid=sid)
    raise ServiceError("cannot find the group Domain Admins: see 'ctdbctl domain status'")


def groups() -> list[str]:
    """The names of the groups of people: this node's own, and the domain's."""
    local = [each.gr_name for each in grp.getgrall() if is_for_people(each.gr_name, each.gr_gid)]
    return sorted({*local, *_wbinfo("--domain-groups").splitlines()})


def is_for_people(group: str, gid: int) -> bool:
    """False for a group of the system."""
    return group in ("users", "staff") or (gid >= _FIRST_PERSONAL_ID and gid != 65534)


def _wbinfo(option: str) -> str:
    """winbindd's answer; "" if it has none, or does not run."""
    if not shutil.which("wbinfo"):
        return ""
    result = commands.run(["wbinfo", option], timeout_s=_TIMEOUT_S, check=False)
    return "" if result.status else result.output.strip()
