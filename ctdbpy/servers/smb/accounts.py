# SPDX-License-Identifier: GPL-3.0-or-later
"""Users and groups as this node's Samba knows them. Functions raise ServiceError."""

from __future__ import annotations

import grp
import pwd
import re
import shutil
import time
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands
from ctdbpy.servers.facts.published import NO_ACCOUNT
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.servers.storage.acls import Account, Trustee

_TIMEOUT_S, _CHECK_TIMEOUT_S = 20, 3
#: The names of these groups depend on the domain's language, but their numbers do not.
_DOMAIN_ADMINS_RID, _DOMAIN_USERS_RID = 512, 513
_SID_NAME_USER: Final = "1"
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
    return (name != entry and is_netgroup(name)) or any(
        shutil.which(argv[0]) and not commands.run(argv, timeout_s=_TIMEOUT_S, check=False).status
        for argv in lookups
    )


@cache
def is_netgroup(name: str) -> bool:
    return not commands.run(["getent", "netgroup", "--", name], timeout_s=_TIMEOUT_S, check=False).status


@cache
def name_of_sid(sid: str) -> str:
    """The name that winbindd has for a SID, or ""."""
    return _look_up(f"--sid-to-name={sid}").rpartition(" ")[0].removeprefix("\\")


@cache
def real_trustee(trustee: Trustee) -> Trustee:
    """With some idmap backends, an id is both a uid and a gid. This says which of them its SID is."""
    sid = by_id(trustee.id, is_group=trustee.is_group).sid
    if sid.startswith("S-1-22-") or sid != by_id(trustee.id, is_group=not trustee.is_group).sid:
        return trustee
    kind = _look_up(f"--sid-to-name={sid}").rpartition(" ")[2]
    return Trustee(kind != _SID_NAME_USER, trustee.id) if kind else trustee


@cache
def domain_users() -> Account | None:
    """The group Domain Users, if winbindd knows it."""
    return _domain_group(_DOMAIN_USERS_RID, _TIMEOUT_S)


@cache
def find(entry: str) -> Account:
    """The account of a user's name, or of @GROUP."""
    name = entry.removeprefix("@")
    with suppress(KeyError):
        if name != entry:
            return by_id(grp.getgrnam(name).gr_gid, is_group=True)
        user = by_id(pwd.getpwnam(name).pw_uid, is_group=False)
        # winbindd presents each group as a user, too. But in `valid users` a group needs its '@'.
        if not re.match(rf"{user.sid} SID_(DOM_GROUP|ALIAS)", _look_up(f"--name-to-sid={name}")):
            return user
    with suppress(KeyError):
        grp.getgrnam(name)
        raise ServiceError(f"cannot use '{name}': it is a group; write '@{name}'")
    raise ServiceError(f"cannot use '{entry}': there is no such user or @group")


@cache
def by_id(number: int, *, is_group: bool) -> Account:
    """The account of a uid or gid. For one that winbindd does not know, smbd derives the SID from the id."""
    sid = _look_up(f"--{'gid' if is_group else 'uid'}-to-sid={number}")
    return Account(is_group, number, sid or f"S-1-22-{2 if is_group else 1}-{number}")


@cache
def domain_admins() -> Account:
    """The group Domain Admins of the domain that this node is a member of."""
    if found := _domain_group(_DOMAIN_ADMINS_RID, _TIMEOUT_S):
        return found
    raise ServiceError("cannot find the group Domain Admins: see 'ctdbctl domain status'")


def local_sid(user: str) -> str:
    """The SID under which clients know a local user who has an SMB password, or ""."""
    listed = commands.run(["pdbedit", "--verbose", f"--user={user}"], timeout_s=_TIMEOUT_S, check=False)
    return "".join(re.findall(r"(?m)^User SID: +(S-[\d-]+)$", listed.output))


def has_winbind() -> bool:
    """Whether winbindd answers."""
    return bool(_wbinfo("--ping"))


def is_domain_away() -> bool:
    """Whether winbindd runs, but reaches no domain controller."""
    return has_winbind() and not _wbinfo("--ping-dc")


def groups() -> list[str]:
    """The names of the groups of people: this node's own, and the domain's."""
    local = [each.gr_name for each in grp.getgrall() if is_for_people(each.gr_name, each.gr_gid)]
    return sorted({*local, *_wbinfo("--domain-groups").splitlines()})


def is_for_people(group: str, gid: int) -> bool:
    """False for a group of the system."""
    return group in ("users", "staff") or (gid >= _FIRST_PERSONAL_ID and gid != 65534)


def samba_users(configuration: SambaConfiguration, *, with_disabled: bool = False) -> list[str]:
    """The users who have a password in the cluster's own database."""
    if configuration.value("global", "passdb backend").partition(":")[0] != "tdbsam":
        return []
    listed = commands.run(["pdbedit", "--list", "--verbose"], timeout_s=_TIMEOUT_S / 2).output
    found = re.findall(r"(?m)^Unix username: +(.+)\n.*\nAccount Flags: +\[(.*)\]", listed)
    return [name for name, flags in found if "U" in flags and (with_disabled or "D" not in flags)]


def describe_local(names: Collection[str]) -> dict[str, str]:
    """The ids of these users here, as words. Of a directory service, only the primary group counts."""
    gids = defaultdict(set)
    for group, _, gid, members, *_ in _rows(Path("/etc/group").read_text("utf-8", "replace")):
        if is_for_people(group, int(gid)):
            for member in members.split(","):
                gids[member].add(gid)
    argv = ["getent", "passwd", "--", *names]
    listed = commands.run(argv, timeout_s=_TIMEOUT_S / 2, check=False, title="getent").output if names else ""
    ids = {
        name: f"uid {uid} and the groups {', '.join([gid, *sorted(gids[name] - {gid})])}"
        for name, _, uid, gid, *_ in _rows(listed)
    }
    return {name: ids.get(name, NO_ACCOUNT) for name in names}


def describe_domain_users() -> str:
    """The id with which programs find the group Domain Users, as words. "" if winbindd does not know."""
    with suppress(ServiceError):
        if group := _domain_group(_DOMAIN_USERS_RID, _CHECK_TIMEOUT_S):
            argv = ["getent", "group", str(group.id)]
            if not commands.run(argv, timeout_s=_CHECK_TIMEOUT_S, check=False).status:
                return f"gid {group.id}"
            if _wbinfo(f"--gid-info={group.id}", _CHECK_TIMEOUT_S):
                return NO_ACCOUNT
    return ""


def _rows(text: str) -> Iterator[list[str]]:
    rows = (line.split(":") for line in text.splitlines())
    return (row for row in rows if len(row) > 3 and row[2].isdecimal())


def _domain_group(rid: int, timeout_s: float) -> Account | None:
    domain = _wbinfo(f"--domain-info={_wbinfo('--own-domain', timeout_s)}", timeout_s)
    if found := re.search(r"S-1-5-21-[\d-]+", domain):
        sid = f"{found[0]}-{rid}"
        if gid := _wbinfo(f"--sid-to-gid={sid}", timeout_s):
            return Account(is_group=True, id=int(gid), sid=sid)
    return None


def _look_up(option: str) -> str:
    """Like `_wbinfo`. A grant looks up many accounts, so a node without winbindd does not ask for each."""
    return _wbinfo(option) if _had_winbind(int(time.monotonic())) else ""


@cache
def _had_winbind(_second: int) -> bool:
    """The answer counts only within this second, because winbindd may just be restarting."""
    return has_winbind()


def _wbinfo(option: str, timeout_s: float = _TIMEOUT_S) -> str:
    """winbindd's answer; "" if it has none, or does not run."""
    if not shutil.which("wbinfo"):
        return ""
    result = commands.run(["wbinfo", option], timeout_s=timeout_s, check=False)
    return "" if result.status else result.output.strip()
