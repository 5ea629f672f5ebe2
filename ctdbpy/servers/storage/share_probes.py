# SPDX-License-Identifier: GPL-3.0-or-later
"""Looks at the directories of shares, in a child process. Of many shares, each check looks at only some."""

from __future__ import annotations

import errno
import os
import zlib
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.runtime import checks, typed_json
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.facts.locations import Share
from ctdbpy.servers.storage import directories, space
from ctdbpy.servers.storage.file_server import FileServer
from ctdbpy.servers.storage.space import Space

#: Of more shares than this, a check probes so many in turn, beside those that it must not lose sight of.
PROBES_MAX: Final = 50
#: Users can cause these errors by renaming or changing a directory.
_MISSING_ERRNOS: Final = (errno.ENOENT, errno.ENOTDIR, errno.EACCES, errno.ELOOP)


@dataclass(frozen=True, slots=True)
class Probe:
    """What lies at the path of a share.

    nearest: the directory with symlinks resolved, or its nearest parent that answers.
    missing_reason: why the directory is missing, or "". is_bare: that parent looks like a bare mount point.
    """

    nearest: str
    space: Space
    missing_reason: str
    is_bare: bool


@dataclass(frozen=True, slots=True)
class Turn:
    """Which shares the next check probes: those from the index `next` on, and the directories in `always`.

    digest: of the shares and the mounts for which this holds.
    """

    digest: int
    next: int
    always: frozenset[str] = frozenset()


_TURN: Final = StateFile("shares/{}/turn", Turn)
_decode_probe: Final = typed_json.decoder(Probe)


def choose(node: Node, file_server: FileServer, shares: list[Share]) -> tuple[list[Share], Turn | None]:
    """The shares to probe now, and the next turn if they have to take turns.

    All are probed after a change of the shares or the mounts. Otherwise the work does not grow with their
    number.
    """
    if len(shares) <= PROBES_MAX:
        return shares, None
    last = _TURN.of(file_server.service).read(node)
    digest = zlib.crc32(repr((shares, sorted(mounts.read_mounts()))).encode())
    if last is None or last.digest != digest:
        return shares, Turn(digest, next=0)

    start = last.next % len(shares)
    chosen = []
    for index, share in enumerate(shares):
        is_its_turn = (index - start) % len(shares) < PROBES_MAX
        if is_its_turn or share.directory in last.always:
            chosen.append(share)
    return chosen, Turn(digest, next=start + PROBES_MAX)


def save_turn(node: Node, file_server: FileServer, turn: Turn, always: Collection[str]) -> None:
    """Have the next check probe this turn, and these directories."""
    _TURN.of(file_server.service).try_write(node, replace(turn, always=frozenset(always)))


def run(
    node: Node,
    file_server: FileServer,
    shares: list[Share],
    check_alive: Callable[[], None],
    *,
    after_s: float,
) -> list[Probe | OSError]:
    """Probe each share, and wait while its file system stalls. An OSError stands for a broken one.

    check_alive, after_s: as for `checks.report_long_wait`.
    """
    state_dir = file_server.state_dir(node)

    def describe_wait() -> Condition:
        return codes.DIRECTORY_HANGS(
            what=file_server.directory_label, path=directories.last_probed(state_dir)
        )

    paths = [share.directory for share in shares]
    with checks.report_long_wait(node, describe_wait, check_alive, after_s=after_s):
        found = directories.probe_in_child(
            paths, lambda path: typed_json.encode(_probe(path)), state=state_dir
        )
    return [each if isinstance(each, OSError) else _decode_probe(each) for each in found]


def _probe(directory: str) -> Probe:
    """Look at one directory, in the child. Raises OSError if the file system is broken."""
    nearest, missing_reason = os.path.realpath(directory), ""
    while True:
        try:
            directories.stat_directory(nearest)
            # Unlike stat, this is not answered from the kernel's cache.
            usage = space.read_space(nearest)
            break
        except OSError as error:
            if error.errno not in _MISSING_ERRNOS or nearest in mounts.read_mounts():
                raise
            nearest, missing_reason = os.path.dirname(nearest), missing_reason or str(error.strerror)
    is_bare = False
    if missing_reason:
        with suppress(OSError), os.scandir(nearest) as entries:
            # 01.reclock creates the hidden directory of the cluster lock, also on the local disk.
            is_bare = all(entry.name.startswith(".") for entry in entries)
    return Probe(nearest, usage, missing_reason, is_bare)
