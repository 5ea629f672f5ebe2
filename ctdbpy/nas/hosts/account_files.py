# SPDX-License-Identifier: GPL-3.0-or-later
"""This host's /etc/passwd and the files beside it. Functions raise CtdbpyError and OSError."""

from __future__ import annotations

import fcntl
import grp
import os
import pwd
import re
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.host.files.atomic import rewrite_file
from ctdbpy.nas.kinds.account.model import Account, Group, User
from ctdbpy.nas.kinds.account.tables import FILES, AccountTables
from ctdbpy.runtime import commands
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import setup

_ETC: Final = Path("/etc")
_TIMEOUT_S: Final = 10
#: By kind: how NSS finds an account by its name, and by its id.
_LOOKUPS: Final[Mapping[str, tuple[Callable[[Any], Any], ...]]] = {
    User.KIND: (pwd.getpwnam, pwd.getpwuid),
    Group.KIND: (grp.getgrnam, grp.getgrgid),
}


def read() -> AccountTables:
    """The accounts as they are now."""
    return AccountTables(read_texts())


def read_texts() -> dict[str, str]:
    """The files that this host has, by name, in the order of FILES."""
    texts = {}
    for name in FILES:
        with suppress(FileNotFoundError):
            texts[name] = (_ETC / name).read_bytes().decode(errors="surrogateescape")
    return texts


@contextmanager
def editing() -> Iterator[dict[str, str]]:
    """Store the block's changes, under the lock of lckpwdf(3), which useradd and passwd take, too."""
    with open(os.open(_ETC / ".pwd.lock", os.O_WRONLY | os.O_CREAT, 0o600), "wb") as lock:
        try:
            fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except (BlockingIOError, PermissionError):
            raise CheckError("cannot change the accounts: another program has locked them") from None
        before = read_texts()
        texts = dict(before)
        yield texts
        changed = [name for name in before if texts[name] != before[name]]
        for name in changed:
            rewrite_file((_ETC / name).resolve(), texts[name].encode(errors="surrogateescape"))
    if changed and shutil.which("nscd"):
        for cache in ("passwd", "group"):
            commands.run(["nscd", "-i", cache], timeout_s=_TIMEOUT_S, check=False)


def used_ids(node: Node) -> list[tuple[int, int]]:
    """The first and last id of each range that this host uses or has reserved."""
    found = [(user.pw_uid, user.pw_uid) for user in pwd.getpwall()]
    found += [(group.gr_gid, group.gr_gid) for group in grp.getgrall()]
    for name in ("subuid", "subgid"):
        with suppress(FileNotFoundError):
            for first, count in re.findall(rb"(?m):(\d+):(\d+)\s*$", (_ETC / name).read_bytes()):
                found.append((int(first), int(first) + int(count) - 1))
    for ids in _idmap_ranges(node).values():
        found.append((ids[0], ids[-1]))
    return found


def find_obstacles(accounts: Iterable[Account], node: Node | None = None) -> Iterator[tuple[Account, str]]:
    """The accounts that this host cannot get, each with the reason. This also asks directory services.

    event: None on a host that is no node yet.
    """
    tables = read()
    ranges = _idmap_ranges(node)
    for each in accounts:
        reason = tables.obstacle(each) or _why_reserved(each, ranges) or _find_namesake(each, tables)
        if reason:
            yield each, reason


def _why_reserved(account: Account, ranges: Mapping[str, range]) -> str:
    """Why winbindd may give a new account's id to one of a domain, or ""."""
    for name, ids in ranges.items():
        if account.id in ids and not account.adopted:
            return f"its id {account.id} lies in '{name}'"
    return ""


def _find_namesake(account: Account, tables: AccountTables) -> str:
    """Describe an account of a directory service that has this name or id; "" if there is none."""
    if tables.has(account):
        return ""
    for look_up, wanted in zip(_LOOKUPS[account.KIND], (account.name, account.id), strict=True):
        with suppress(KeyError):
            name, _, number, *_ = look_up(wanted)
            if not tables.is_ours(account.KIND, name):
                return f"a directory service has the {account.KIND} {name!r} with the id {number}"
    return ""


def _idmap_ranges(node: Node | None) -> dict[str, range]:
    """The ids that winbindd hands out, by the parameter that reserves them."""
    try:
        configuration = setup.current_configuration(node) if node else setup.read_configuration()
    except ServiceError:
        # A host that is about to become a node may have no Samba, or a clustered one without its daemon.
        return {}
    ranges = {}
    for name, text in configuration.sections["global"].items():
        found = re.fullmatch(r"(\d+) *- *(\d+)", text)
        if found and re.fullmatch(r"(?i)idmap *config.*: *range", name) and int(found[1]) <= int(found[2]):
            ranges[name] = range(int(found[1]), int(found[2]) + 1)
    return ranges
