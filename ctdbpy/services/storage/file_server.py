# SPDX-License-Identifier: GPL-3.0-or-later
"""smbd or an NFS server, as the checks of their storage see it."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CtdbpyError
from ctdbpy.services.facts.locations import Share
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.state import Lifetime, StateFile


@dataclass(frozen=True, slots=True)
class _Served:
    """What a server serves. The daemon's storage driver reads this. direct: see `FileServer`."""

    directories: set[str]
    direct: set[tuple[str, str]]


_SERVED: Final = StateFile("{}.served", _Served, Lifetime.LASTING)


@dataclass(frozen=True, slots=True)
class FileServer:
    """A server and its shares.

    service: its name in SERVICES. script: its event script. name, directory_label: for messages.
    skip_option: disables the checks. shares: reads the configuration, and raises CheckError.
    kill: ends it like a power loss, so that it cleans up nothing that other nodes have taken over.
    refuses_missing: it refuses a share while its directory is missing, and serves it again afterwards.
    find_conflict: why it must not run beside the other nodes with the present mounts.
    direct_storage: the kind and the name of each file system that it reaches without a mount.
    """

    service: str
    script: str
    name: str
    directory_label: str
    skip_option: str
    shares: Callable[[], list[Share]]
    stop: Callable[[], None]
    restart: Callable[[], None]
    kill: Callable[[], None]
    refuses_missing: bool = False
    find_conflict: Callable[[], Condition | None] = lambda: None
    direct_storage: Callable[[], Collection[tuple[str, str]]] = tuple

    def state_dir(self, event: ScriptEvent) -> Path:
        """The directory of the checks' locks. It is created if needed."""
        return event.state_dir(f"shares/{self.service}")

    def save_served(self, event: ScriptEvent) -> None:
        """Tell the storage driver what an eviction has to cover, also if the checks fail or are off."""
        with suppress(CtdbpyError):
            served = _Served({share.directory for share in self.shares()}, set(self.direct_storage()))
            _SERVED.of(self.service).write(event, served)
