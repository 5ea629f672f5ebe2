# SPDX-License-Identifier: GPL-3.0-or-later
"""What the daemon needs from a storage driver."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from ctdbpy.core.effects import LostBoot
from ctdbpy.core.inputs import STORAGE_TIMEOUT_S

#: A value of `inputs.MountState`, and why the mount does not work.
MountFinding = tuple[str, str]
WORKS: Final = ("works", "")
SILENT: Final = ("silent", "")
#: See `own_sessions.note_sessions`.
NoteSessions = Callable[[Iterable[int]], Sequence[int]]


@dataclass(frozen=True, slots=True)
class Prepared:
    """What a driver has found out about this host.

    addresses: by which the file system knows it. timeout_s: how long the file system waits for a dead host.
    problem: why other nodes could not release this host. used: the file systems or volumes that it uses.
    earlier_clients: the ids of clients from its earlier boots that the file system still waits for.
    """

    addresses: Sequence[str] = ()
    timeout_s: float = STORAGE_TIMEOUT_S
    problem: str = ""
    used: Sequence[str] = ()
    earlier_clients: Sequence[int] = ()
    #: The name of the problem's code, if it has one of its own.
    problem_code: str = ""
    #: The addresses of the sessions of this boot's mounts.
    mounts: Sequence[str] = ()
    #: A host that is silent for this long is fenced without us, and loses its locks. 0: that never happens.
    fences_after_s: float = 0.0


class Driver(Protocol):
    """Each call has a thread of its own, may block, and raises HostError if it fails."""

    def prepare(self) -> Prepared:
        """Get ready for `release`."""

    def disconnect(self, private: str, boot: LostBoot) -> None:
        """Unblock requests that wait for servers on a lost node. That node keeps its locks."""

    def release(self, pnn: int, private: str, boot: LostBoot) -> str:
        """Release the locks and cached files of a lost node. Returns what was done, if anything.

        It is idempotent. private: the node's private address. The times of `boot` are on the monotonic clock.
        """


class EvictingDriver(Driver, Protocol):
    """The driver of a file system with `FileSystem.evicts`."""

    def rehearse(self) -> str:
        """Why the file system would refuse an eviction, or "". Changes nothing, and raises if in doubt."""

    def check_coverage(self) -> None:
        """Raise HostError if an evicted node could still write to something that the cluster serves."""

    def fence(self, pnn: int, private: str, boot: LostBoot) -> str:
        """Like `release`, in the place of a power switch: it succeeds only if the host is shut out."""


class DriverModule(Protocol):
    """The functions in the module of a built-in driver."""

    def create(self, options: Mapping[str, str], port: int, note_sessions: NoteSessions) -> Driver:
        """The driver with the setting's options. port: that of the daemons."""

    def detect(self) -> tuple[str, Prepared]:
        """A setting that works on this host, and what its driver finds. Changes nothing. Raises HostError."""

    def probe_mount(self, mount_point: str) -> MountFinding:
        """Whether a mount works, as its servers say and no cache. It may hang."""


def load(name: str) -> DriverModule:
    """The module of a driver in `config.schema.storage.FILE_SYSTEMS`."""
    module: DriverModule = importlib.import_module(f"{__package__}.{name}")
    return module
