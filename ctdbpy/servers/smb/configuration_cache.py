# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the output of testparm between events, together with checksums of what it was made from.

testparm takes seconds for thousands of shares, and hangs with the registry or with a file on a cluster file
system. So a health check uses the cached output, and has `JOB` renew it for the next check.

    load       the last configuration that loaded; never waits
    current    the same if it is provably new, and otherwise `read_now`
    recent     `current` for lists, which are asked for often
    read_now   runs testparm
"""

from __future__ import annotations

import errno
import os
import re
import socket
import time
import zlib
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError, ClientError, ServiceError
from ctdbpy.runtime import checks, jobs
from ctdbpy.runtime.agent_files import AgentFiles
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.smb import testparm
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.servers.smb.subject import CACHE_CONFIGURATION
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

_DAEMON_TIMEOUT_S: Final = 2
#: The checksums miss some includes: those with a variable, and all but the last of a section in the registry.
#: So `current` trusts them only for about as long as one command takes, and the job for an hour.
_CURRENT_FOR_S: Final = 5
_AGE_MAX_S: Final = 3600
#: A health check reads at most so many files itself, and leaves more to the job.
_QUICK_FILES_MAX: Final = 20
#: An agent that starts answers sooner.
_AGENT_ABSENT_AFTER_S: Final = 10
_INCLUDE: Final = re.compile(r"(?im)^[ \t]*(?:include|config *file)[ \t]*=[ \t]*(/.*\S)")


@dataclass(frozen=True, slots=True)
class _File:
    """The time shows an edit that was undone, and the content one within the same tick of the clock."""

    changed_ns: int
    content: bytes

    @property
    def checksum(self) -> int:
        return zlib.crc32(b"%d %b" % (self.changed_ns, self.content))


@dataclass(frozen=True, slots=True)
class _Sources:
    """What testparm reads.

    files: by path, a checksum of the content and of the time of the last change.
    registry: the sequence number of registry.tdb; None if the daemon does not answer.
    """

    files: dict[str, int]
    registry: int | None


@dataclass(frozen=True, slots=True)
class _Origin:
    """How the cached output came about.

    checksum: of the output, which another process may have replaced. roots: the files that testparm names.
    sources: as they were before testparm started, so that a change during its run counts as a later one.
    """

    checksum: int
    roots: list[str]
    sources: _Sources
    read_at_s: float
    main_file: str

    @property
    def is_complete(self) -> bool:
        """Whether all sources are known. The first run of testparm only finds out which files there are."""
        has_all_files = all(path and path in self.sources.files for path in self.roots)
        return has_all_files and self.sources.registry is not None


_ORIGIN: Final = StateFile("samba/smb.conf.origin", _Origin)


def load(node: Node) -> SambaConfiguration | None:
    """The cached configuration; None if there is none yet."""
    cached = text(node)
    return _parse(cached) if cached else None


def exists(node: Node) -> bool:
    """Whether this node has cached a configuration since its daemon's start. This creates no directory."""
    return _ORIGIN.exists(node)


def text(node: Node) -> str:
    """The cached output; "" if there is none yet."""
    try:
        return _file(node).read_text(encoding="utf-8", errors="replace").strip()
    except FileNotFoundError:
        return ""


def main_file(node: Node) -> str:
    """The path of the smb.conf that testparm has last loaded; "" if it is unknown."""
    origin = _ORIGIN.read(node)
    return origin.main_file if origin else ""


def checksum(node: Node) -> int:
    """A number that changes with the cached output."""
    return zlib.crc32(text(node).encode())


def version(node: Node) -> int:
    """A number that also changes after an edit that was undone before the cached output was renewed.

    It is for those who read the files themselves, and so may have seen that edit.
    """
    origin = _ORIGIN.read(node)
    files = sorted(origin.sources.files.items()) if origin else []
    return zlib.crc32(ascii(files).encode(), checksum(node))


def current(node: Node, age_max_s: float = _CURRENT_FOR_S) -> SambaConfiguration:
    """The configuration as it is now. The steps of a command share one run of testparm. Raises CheckError."""
    cached = load(node) if _is_up_to_date(node, _ORIGIN.read(node), age_max_s) else None
    # A Samba that is not clustered has its own registry, of whose changes the daemon knows nothing.
    if cached is not None and cached.value("global", "clustering") == "yes":
        return cached
    return read_now(node)


def recent(node: Node) -> SambaConfiguration:
    """Like `current`, but trusts the checksums as long as the job does, unless an include has a variable."""
    origin = _ORIGIN.read(node)
    if origin is None or any("%" in path for path in origin.sources.files):
        return current(node)
    return current(node, _AGE_MAX_S)


def read_now(node: Node) -> SambaConfiguration:
    """Run testparm, and cache its output. Raises CheckError, and OSError if the node's disk is full."""
    last = _ORIGIN.read(node)
    sources = _Sources(_read_files(last.roots if last else ()), _registry_seqnum(node))
    try:
        dump = testparm.dump()
    except ServiceError as error:
        raise CheckError(str(error)) from None

    output = dump.text.strip()
    if output != text(node):
        _store(node, dump.text)
    roots = sorted({dump.main_file, *_INCLUDE.findall(output)})
    _ORIGIN.try_write(
        node, _Origin(zlib.crc32(output.encode()), roots, sources, time.monotonic(), dump.main_file)
    )
    return _parse(output)


def invalidate(node: Node) -> None:
    """Delete the cached output, so that the next event runs testparm."""
    _file(node).unlink(missing_ok=True)


# -- keeping it up to date ---------------------------------------------------------------------


def follow(node: Node) -> None:
    """For `monitor`: have the cached output renewed if it may be old, and report why that fails.

    This waits for testparm only if no job would run, as for a script that is run by hand without a daemon.
    """
    if not text(node):
        return
    with checks.tolerate_check_errors(node):
        if not _has_agent(node):
            node.conditions.extend(refresh(node).conditions or ())
    jobs.follow(node, CACHE_CONFIGURATION)


def refresh(node: Node) -> Outcome:
    """The function of `JOB`: run testparm unless its sources are unchanged."""
    if not _is_up_to_date(node, _ORIGIN.read(node), _AGE_MAX_S):
        try:
            read_now(node)
        except (CheckError, OSError) as error:
            return Outcome([codes.SAMBA_CONFIGURATION_STALE(error=error)])
    return Outcome()


def job_inputs(node: Node) -> float | None:
    """None if the host's own disk proves the cached output to be current. Else the time, so the job runs."""
    origin = _ORIGIN.read(node)
    if origin and _are_quick_to_read(origin.sources.files) and _is_up_to_date(node, origin, _AGE_MAX_S):
        return None
    return time.monotonic()


def _has_agent(node: Node) -> bool:
    files = AgentFiles.of(node)
    if not files.has_daemon or files.unanswered_s > _AGENT_ABSENT_AFTER_S:
        return False
    # A daemon that was killed has left its socket behind.
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
        return probe.connect_ex(str(files.daemon_socket)) != errno.ECONNREFUSED


def _are_quick_to_read(paths: Collection[str]) -> bool:
    if len(paths) > _QUICK_FILES_MAX:
        return False
    return all(mount is not None and mount.is_disk for mount in map(mounts.mount_of, paths))


def _is_up_to_date(node: Node, origin: _Origin | None, age_max_s: float) -> bool:
    """Whether testparm would print the cached output again. This reads only the files of the origin."""
    if origin is None or not origin.is_complete or origin.checksum != checksum(node):
        return False
    if not 0 <= time.monotonic() - origin.read_at_s < age_max_s:
        return False
    files = {path: _read(path).checksum for path in origin.sources.files}
    return origin.sources == _Sources(files, _registry_seqnum(node))


def _read_files(roots: Iterable[str]) -> dict[str, int]:
    """The checksums of these files, and of all that they include."""
    checksums: dict[str, int] = {}
    pending = list(roots)
    while pending:
        path = pending.pop()
        if path not in checksums:
            file = _read(path)
            checksums[path] = file.checksum
            pending += _INCLUDE.findall(os.fsdecode(file.content))
    return checksums


def _read(path: str) -> _File:
    """Read a file. To Samba, a missing include is an empty one."""
    with suppress(OSError):
        if os.path.isfile(path):
            return _File(os.stat(path).st_ctime_ns, Path(path).read_bytes())
    return _File(0, b"")


def _registry_seqnum(node: Node) -> int | None:
    try:
        with node.connect(timeout_s=_DAEMON_TIMEOUT_S) as connection:
            return connection.try_ask(Control.GET_DB_SEQNUM, db_id_of("registry.tdb")) or 0
    except ClientError:
        return None


def _store(node: Node, output: str) -> None:
    temporary = node.state_dir("samba") / f"smb.{os.getpid()}"
    try:
        temporary.write_text(output, encoding="utf-8")
        temporary.rename(_file(node))
    finally:
        temporary.unlink(missing_ok=True)


@lru_cache(maxsize=1)
def _parse(output: str) -> SambaConfiguration:
    """Parse an output only once, although many parts of a health check ask for it."""
    return SambaConfiguration.parse(output)


def _file(node: Node) -> Path:
    return node.state / "samba/smb.conf"
