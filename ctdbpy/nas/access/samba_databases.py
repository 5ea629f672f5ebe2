# SPDX-License-Identifier: GPL-3.0-or-later
"""What Samba's databases say about access: logins, mapped groups, and the permissions of shares.

Source: Samba's source3/groupdb/mapping_tdb.c and source3/lib/sharesec.c.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import Final, Self

from ctdbpy.client.connection import Connection
from ctdbpy.client.presence import local_path
from ctdbpy.runtime import commands
from ctdbpy.servers.smb.standalone import fetch_database

_TIMEOUT_S: Final = 30
_USER: Final = re.compile(
    r"^Unix username: +(?P<name>.+)\n.*\nAccount Flags: +\[(?P<flags>.*)\]\n"
    r"User SID: +(?P<sid>.*)\nPrimary Group SID: +(?P<group>.*)$",
    re.MULTILINE,
)


@dataclass(frozen=True, slots=True)
class SambaUser:
    """A user who has an SMB password. sids: those of the user and of the primary group."""

    name: str
    is_enabled: bool
    sids: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SambaAccounts:
    """Samba's own accounts.

    Attributes:
        users: By name in lower case.
        group_sids: By gid, the SID of each group of `net groupmap`.
        aliases: By SID, the local groups, such as BUILTIN\\Users, that have it as a member.
    """

    users: dict[str, SambaUser] = field(default_factory=dict)
    group_sids: dict[int, str] = field(default_factory=dict)
    aliases: dict[str, list[str]] = field(default_factory=dict)

    @classmethod
    def read(cls, connection: Connection, defaults: Mapping[str, str]) -> Self:
        """defaults: the parameters of [global]. Raises CtdbpyError."""
        found = cls()
        if may_have_passwords(connection, defaults):
            listed = commands.run(["pdbedit", "--list", "--verbose"], timeout_s=_TIMEOUT_S).output
            for each in _USER.finditer(listed):
                if "U" in each["flags"]:
                    sids = tuple(sid for sid in (each["sid"], each["group"]) if sid.startswith("S-1-"))
                    is_enabled = not set(each["flags"]) & set("DL")
                    found.users[each["name"].lower()] = SambaUser(each["name"], is_enabled, sids)
        for key, value in fetch_database(connection, "group_mapping.tdb").items():
            kind, _, sid = _text(key).partition("/")
            if kind == "UNIXGROUP":
                found.group_sids[int.from_bytes(value[:4], "little")] = sid
            elif kind == "MEMBEROF":
                found.aliases[sid] = _text(value).split()
        return found

    def with_aliases(self, sids: Iterable[str]) -> set[str]:
        """These SIDs, and the local groups that have one of them."""
        found = set(sids)
        return found.union(*(self.aliases.get(sid, ()) for sid in found))


def may_have_passwords(connection: Connection, defaults: Mapping[str, str]) -> bool:
    """False if pdbedit would only create an empty database. defaults: the parameters of [global]."""
    if not shutil.which("pdbedit"):
        return False
    return not uses_passdb_tdb(defaults) or local_path(connection, "passdb.tdb") is not None


def uses_passdb_tdb(defaults: Mapping[str, str]) -> bool:
    """Whether Samba keeps its passwords in the usual database. defaults: the parameters of [global]."""
    backend, _, path = defaults.get("passdb backend", "tdbsam").partition(":")
    return backend.lower() == "tdbsam" and PurePath(path or "passdb.tdb").name == "passdb.tdb"


def read_share_permissions(connection: Connection) -> dict[str, bytes]:
    """By name in lower case, the security descriptor of each share that has one. Raises CtdbpyError."""
    found = {}
    for key, value in fetch_database(connection, "share_info.tdb").items():
        kind, _, name = _text(key).partition("/")
        if kind == "SECDESC":
            found[name] = value
    return found


def _text(stored: bytes) -> str:
    return stored.rstrip(b"\0").decode(errors="replace")
