# SPDX-License-Identifier: GPL-3.0-or-later
"""This host's accounts. Functions raise CtdbpyError and OSError."""

from __future__ import annotations

import fcntl
import grp
import os
import pwd
import re
import shutil
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from ctdbpy.errors import CheckError, NotFound, ServiceError
from ctdbpy.host.files.atomic import rewrite_file
from ctdbpy.services.accounts.model import USERS, Group, User
from ctdbpy.services.accounts.tables import FILES, AccountTables
from ctdbpy.services.runtime import commands
from ctdbpy.services.smb import setup
from ctdbpy.services.smb.accounts import is_for_people

_ETC: Final = Path("/etc")
_CACHES: Final = (("nscd", "-i", "passwd"), ("nscd", "-i", "group"))
_TIMEOUT_S: Final = 10


def read() -> AccountTables:
    return AccountTables(_read_texts())


@contextmanager
def editing() -> Iterator[AccountTables]:
    """Store the block's changes, under the lock of lckpwdf(3), which useradd and passwd take, too."""
    with open(os.open(_ETC / ".pwd.lock", os.O_WRONLY | os.O_CREAT, 0o600), "wb") as lock:
        try:
            fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except (BlockingIOError, PermissionError):
            raise CheckError("cannot change the accounts: another program has locked them") from None
        tables = read()
        before = tables.texts()
        yield tables
        changed = {
            name: text
            for name, text in tables.texts().items()
            if text != before[name] and (_ETC / name).exists()
        }
        for name, text in changed.items():
            rewrite_file((_ETC / name).resolve(), text.encode(errors="surrogateescape"))
    for argv in _CACHES if changed and shutil.which("nscd") else ():
        commands.run(argv, timeout_s=_TIMEOUT_S, check=False)


def used_ids() -> list[tuple[int, int]]:
    """The first and last id of each range that this host uses or has reserved."""
    found = [(each.pw_uid, each.pw_uid) for each in pwd.getpwall()]
    found += [(each.gr_gid, each.gr_gid) for each in grp.getgrall()]
    for name in ("subuid", "subgid"):
        with suppress(FileNotFoundError):
            rows = re.findall(rb"(?m):(\d+):(\d+)\s*$", (_ETC / name).read_bytes())
            found += [(int(first), int(first) + int(count) - 1) for first, count in rows]
    return [*found, *((each[0], each[-1]) for each in _idmap_ranges().values())]


def find_obstacles(accounts: Iterable[User | Group]) -> Iterator[tuple[User | Group, str]]:
    """Those that this host cannot get, each with the reason. This also asks directory services."""
    tables, ranges = read(), _idmap_ranges()
    for each in accounts:
        reserved = (f"its id {each.id} lies in '{name}'" for name, ids in ranges.items() if each.id in ids)
        why = tables.obstacle(each) or ("" if each.adopted else next(reserved, ""))
        if why := why or ("" if tables.has(each) else _find_namesake(each, tables)):
            yield each, why


def describe_group(name: str) -> Group:
    """A group of /etc/group, for adoption."""
    with suppress(KeyError, ValueError):
        if read().has(group := Group(name, grp.getgrnam(name).gr_gid, adopted=True)):
            return group
    raise NotFound(f"cannot adopt {Group(name)}: this host's /etc/group does not have it")


def describe_users(names: Iterable[str], known: Iterable[str]) -> Iterator[User | Group]:
    """Users of /etc/passwd and their groups, for adoption.

    known: groups that count although they are the system's. Any other, such as sudo, stays with this host.
    """
    tables, counted = read(), set(known)
    groups = [each for each in grp.getgrall() if tables.has(Group(each.gr_name, each.gr_gid))]
    rows = {each.pw_name: each for each in pwd.getpwall() if tables.has(User(each.pw_name, each.pw_uid))}
    for name in names:
        if (row := rows.get(name)) is None:
            raise NotFound(f"cannot adopt {User(name)}: this host's /etc/passwd does not have it")
        if (primary := next((each for each in groups if each.gr_gid == row.pw_gid), None)) is None:
            raise NotFound(f"cannot adopt {User(name)}: /etc/group does not have its group {row.pw_gid}")
        others = [
            each
            for each in groups
            if name in each.gr_mem and (each.gr_name in counted or is_for_people(each.gr_name, each.gr_gid))
        ]
        yield from (
            Group(e.gr_name, e.gr_gid, adopted=True) for e in (primary, *others) if e.gr_name != USERS
        )
        description = "".join(filter(str.isprintable, row.pw_gecos.partition(",")[0]))
        yield User(name, row.pw_uid, True, description, primary.gr_name, sorted(e.gr_name for e in others))


def _find_namesake(account: User | Group, tables: AccountTables) -> str:
    is_user = isinstance(account, User)
    found = []
    with suppress(KeyError):
        found.append((pwd.getpwnam if is_user else grp.getgrnam)(account.name))
    with suppress(KeyError):
        found.append((pwd.getpwuid if is_user else grp.getgrgid)(account.id))
    for each in found:
        if not tables.is_ours(type(account)(each[0])):
            return f"a directory service has the {account.KIND} {each[0]!r} with the id {each[2]}"
    return ""


def _idmap_ranges() -> dict[str, range]:
    parameters: Mapping[str, str] = {}
    # A host that is about to become a node may have no Samba, or a clustered one without its daemon.
    with suppress(ServiceError):
        parameters = setup.read_configuration().sections["global"]
    return {
        name: ids
        for name, text in parameters.items()
        if re.fullmatch(r"(?i)idmap *config.*: *range", name)
        and (found := re.fullmatch(r"(\d+) *- *(\d+)", text))
        and (ids := range(int(found[1]), int(found[2]) + 1))
    }


def _read_texts() -> dict[str, str]:
    return {
        name: (_ETC / name).read_bytes().decode(errors="surrogateescape")
        for name in FILES
        if (_ETC / name).exists()
    }
