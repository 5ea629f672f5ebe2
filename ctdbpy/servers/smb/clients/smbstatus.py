# SPDX-License-Identifier: GPL-3.0-or-later
"""The SMB sessions and open files of the whole cluster, from smbstatus.

Its tables are read as text: for each row `--json` copies all earlier ones, which takes quadratic time and
memory, and Samba 4.17 cuts inodes and lock ranges to 32 bits. But only JSON has the channels of a session,
and tells the shares of one connection's users apart. So it is read, too, while there are few sessions.

Source: Samba's source3/utils/status.c and status_json.c.
"""

from __future__ import annotations

import json
import pwd
import re
import time
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import cache, cached_property
from pathlib import Path
from typing import Any, Final

from ctdbpy.errors import ServiceError
from ctdbpy.programs import ProgramResult
from ctdbpy.runtime import commands
from ctdbpy.servers.smb import testparm

#: For all programs of one action together.
_TIMEOUT_S: Final = 40.0
#: Bits of an access mask: READ_DATA and EXECUTE, WRITE_DATA and APPEND_DATA, DELETE.
ACCESS: Final = {"read": 0x21, "write": 0x6, "delete": 0x10000}
_GAP: Final = "   "
_OPEN: Final = re.compile(
    r"^(?P<process>\S+) +(?P<uid>\d+) +(?P<deny>\S+) +0x(?P<mask>[0-9a-f]+) +\w+ +(?P<oplock>\S+)"
    r"(?P<persistent>[^/\n]*)(?P<location>/.*?)   (?P<time>\w{3} \w{3} [ \d]\d \d\d:\d\d:\d\d \d{4})$",
    re.MULTILINE | re.DOTALL,
)
_SESSION: Final = re.compile(r"^((?:\d+:)?\d+) +(\d+) +\d+ +.*\((ipv[46]:\S+)\)", re.MULTILINE)
_CONNECTION: Final = re.compile(
    r"^(.+?) +((?:\d+:)?\d+) +\S+ +(\w{3} \w{3} [ \d]\d \d\d:\d\d:\d\d \d{4}) UTC ", re.MULTILINE
)
#: With so many rows, the JSON takes a few megabytes.
_JSON_ROWS_MAX: Final = 250
_LOCK: Final = re.compile(r"^(\S+) +\S+ +([RW]) +(-?\d+) +(-?\d+) +(/.*?) *$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class SmbSession:
    """A user's login. process: its smbd, as PNN:PID. endpoints: the client's end of each channel."""

    process: str
    uid: int
    user: str
    endpoints: tuple[tuple[str, int], ...]
    shares: tuple[str, ...]
    since_at: str | None


@dataclass(frozen=True, slots=True)
class SmbOpen:
    """One handle.

    file_name: `name` without that of a stream.
    locks: the ranges that its process has locked in the file, as (R or W, start, size).
    """

    process: str
    uid: int
    share_path: str
    name: str
    file_name: str
    access_mask: int
    deny_mode: str
    oplock: str
    opened_s: int
    locks: tuple[tuple[str, int, int], ...]
    is_persistent: bool = False

    @property
    def pid(self) -> int:
        """That of its smbd. A persistent handle whose client is disconnected has none."""
        return int(self.process.partition(":")[2])

    @property
    def path(self) -> str:
        return join_path(self.share_path, self.name)

    @property
    def file_path(self) -> str:
        return join_path(self.share_path, self.file_name)

    @property
    def handle(self) -> str:
        """Tells this handle from those of other connections, and from later ones."""
        return f"{self.process}/{self.uid}/{self.opened_s}/{self.access_mask:x}"


class SmbStatus:
    """Runs Samba's tools as they are needed. All members raise ServiceError."""

    def __init__(self, timeout_s: float = _TIMEOUT_S) -> None:
        self._deadline_s = time.monotonic() + timeout_s

    @cached_property
    def sessions(self) -> dict[str, list[SmbSession]]:
        return self.read_sessions()

    @cached_property
    def version(self) -> tuple[int, ...]:
        return tuple(map(int, re.findall(r"\d+", self._run("smbstatus", "--version").output)[:2]))

    def read_sessions(self) -> dict[str, list[SmbSession]]:
        """The sessions that each process has now."""
        rows = _SESSION.findall(self._run("smbstatus", "--numeric", "--processes").output)
        connections = self._read_connections() if rows else {}
        if max(len(rows), sum(map(len, connections.values()))) <= _JSON_ROWS_MAX:
            return self._read_json_sessions() if rows else {}
        sessions = defaultdict(list)
        for process, uid, endpoint in rows:
            shares = connections.get(process, [])
            since_s = min((each for _, each in shares), default=0)
            sessions[process].append(
                SmbSession(
                    process=process,
                    uid=int(uid),
                    user=_user_name(int(uid)),
                    endpoints=_parse_endpoints([endpoint]),
                    shares=tuple(sorted({name for name, _ in shares} - {"IPC$"})),
                    since_at=datetime.fromtimestamp(since_s, UTC).isoformat(timespec="milliseconds")
                    if shares
                    else None,
                )
            )
        return dict(sessions)

    def _read_connections(self) -> dict[str, list[tuple[str, int]]]:
        """By process: the name of each share that it is connected to, and since when."""
        connections = defaultdict(list)
        for name, process, since in _CONNECTION.findall(self._run("smbstatus", "--shares").output):
            connections[process].append((name, _parse_asctime(since)))
        return connections

    def _read_json_sessions(self) -> dict[str, list[SmbSession]]:
        tcons = defaultdict(list)
        for tcon in self._json("--shares", "tcons"):
            tcons[tcon["session_id"]].append(tcon)
        sessions = defaultdict(list)
        for entry in self._json("--processes", "sessions"):
            session = _parse_session(entry, tcons[entry["session_id"]])
            sessions[session.process].append(session)
        return dict(sessions)

    def read_opens(self) -> list[SmbOpen]:
        """The handles that clients have now."""
        result = self._run("smbstatus", "--locks", "--byterange")
        # A record that migrates during the traverse is listed twice, and smbstatus itself causes migrations.
        opens = list(dict.fromkeys(self._parse_opens(result.output)))
        if "list truncated" in result.errors or (not opens and "\nLocked files:\n" in result.output):
            raise ServiceError(f"cannot read the open files from smbstatus: {result.last_line}")
        return _resolve_streams(opens)

    def clients_of(self, handle: SmbOpen) -> list[str]:
        """The addresses of the client that has a handle. With multichannel there are several."""
        return [address for each in self.sessions.get(handle.process, []) for address, _ in each.endpoints]

    def users_of(self, handle: SmbOpen) -> list[str]:
        """The user who has opened a file, or with `force user` all users of the connection."""
        sessions = self.sessions.get(handle.process, [])
        users = {each.user for each in sessions if each.uid == handle.uid}
        return sorted(users or {each.user for each in sessions})

    def shares_of(self, handle: SmbOpen) -> list[str]:
        """The share through which a file is open, or all that may be it: smbstatus has only a directory."""
        shares = sorted({share for each in self.sessions.get(handle.process, []) for share in each.shares})
        if len(shares) < 2:
            return shares
        paths = {share: self._share_paths.get(share.casefold(), "%") for share in shares}
        exact = [share for share in shares if paths[share] == handle.share_path]
        return exact or [share for share in shares if "%" in paths[share]] or shares

    @cached_property
    def _share_paths(self) -> dict[str, str]:
        sections = testparm.read(timeout_s=self._remaining_s()).sections
        return {
            name.casefold(): each["path"].rstrip("/") for name, each in sections.items() if each.get("path")
        }

    def _parse_opens(self, output: str) -> Iterator[SmbOpen]:
        open_lines, _, lock_lines = output.partition("\nByte range locks:\n")
        locks = defaultdict(list)
        for process, kind, start, size, location in dict.fromkeys(_LOCK.findall(lock_lines)):
            locks[process, location].append((kind, int(start) % 2**64, int(size) % 2**64))
        for row in _OPEN.finditer(open_lines):
            share_path, name = self._split_location(row["location"])
            # The table of locks pads the directory to 24 bytes.
            location = f"{share_path.encode().ljust(24).decode()} {name}".partition("\n")[0].rstrip(" ")
            yield SmbOpen(
                process=row["process"],
                uid=int(row["uid"]),
                share_path=share_path,
                name=name,
                file_name=name,
                access_mask=int(row["mask"], 16),
                deny_mode=row["deny"],
                oplock=row["oplock"],
                opened_s=_parse_asctime(row["time"]),
                locks=tuple(locks.get((row["process"], location), ())),
                # Samba has this column since 4.25.
                is_persistent=row["persistent"].strip().lower() == "yes",
            )

    def _split_location(self, location: str) -> tuple[str, str]:
        """Three spaces separate the share's directory from the name, but both may contain three spaces."""
        share_path, _, name = location.partition(_GAP)
        if _GAP in name:
            known = (each for each in self._share_paths.values() if location.startswith(each + _GAP))
            share_path = max(known, key=len, default=share_path)
        return share_path, location.removeprefix(share_path + _GAP)

    def _json(self, option: str, section: str) -> list[dict[str, Any]]:
        result = self._run("smbstatus", "--json", option)
        try:
            return list(json.loads(result.output[result.output.index('{"') :])[section].values())
        except (ValueError, KeyError):
            raise ServiceError(f"cannot read the JSON of smbstatus: {result.last_line[:200]}") from None

    def _run(self, *argv: str) -> ProgramResult:
        return commands.run(argv, timeout_s=self._remaining_s(), environ={"TZ": "UTC", "LC_ALL": "C.UTF-8"})

    def _remaining_s(self) -> int:
        return max(1, round(self._deadline_s - time.monotonic()))


def join_path(share_path: str, name: str) -> str:
    """A file's path on the nodes. A stream is PATH:STREAM."""
    return share_path if name == "." else f"{share_path.rstrip('/')}/{name.removesuffix(':$DATA')}"


def _resolve_streams(opens: list[SmbOpen]) -> list[SmbOpen]:
    """Set the `file_name` of streams, and leave out smbd's own handles of their files.

    For each stream smbd opens the file, without access to its data. That handle must not be closed before
    the stream. It also tells a stream from a file with a colon in its name.
    """
    data_access = sum(ACCESS.values())
    candidates = {(each.process, each.path) for each in opens if not each.access_mask & data_access}
    bases, resolved = set(), []
    for each in opens:
        file_name = each.name.removesuffix(":$DATA").rpartition(":")[0]
        if file_name and (base := (each.process, join_path(each.share_path, file_name))) in candidates:
            bases.add(base)
            each = replace(each, file_name=file_name)
        resolved.append(each)
    return [
        each for each in resolved if each.access_mask & data_access or (each.process, each.path) not in bases
    ]


def _parse_session(entry: dict[str, Any], tcons: list[dict[str, Any]]) -> SmbSession:
    # Samba 4.17 has neither channels nor the time of the login.
    remotes = [each["remote_address"] for each in entry.get("channels", {}).values()] or [entry["hostname"]]
    since = entry.get("creation_time") or min((each["connected_at"] for each in tcons), default=None)
    return SmbSession(
        process="{vnn}:{pid}".format_map(entry["server_id"]),
        uid=entry["uid"] % 2**32,
        user=entry["username"],
        endpoints=_parse_endpoints(remotes),
        shares=tuple(sorted({each["service"] for each in tcons} - {"IPC$"})),
        since_at=datetime.fromisoformat(since).isoformat(timespec="milliseconds") if since else None,
    )


def _parse_endpoints(texts: list[str]) -> tuple[tuple[str, int], ...]:
    found = (re.fullmatch(r"ipv[46]:(?:::ffff:)?([^%]+)(?:%.*)?:(\d+)", each) for each in texts)
    return tuple((each[1], int(each[2])) for each in found if each)


@cache
def _user_name(uid: int) -> str:
    try:
        return _local_users().get(str(uid)) or pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


@cache
def _local_users() -> dict[str, str]:
    """By uid, its first name in /etc/passwd. `getpwuid` would read that file again for each user."""
    try:
        lines = Path("/etc/passwd").read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        return {}
    rows = (line.split(":") for line in reversed(lines) if not line.startswith(("#", "+", "-")))
    return {row[2]: row[0] for row in rows if len(row) > 2}


@cache
def _parse_asctime(text: str) -> int:
    return int(datetime.strptime(text, "%a %b %d %H:%M:%S %Y").replace(tzinfo=UTC).timestamp())
