# SPDX-License-Identifier: GPL-3.0-or-later
"""smbd or an NFS server, as the checks of their storage see it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Set
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CtdbpyError
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.servers.facts.locations import Share


@dataclass(frozen=True, slots=True)
class _Served:
    """What a server serves. The daemon's storage driver reads this. direct: see `FileServer`."""

    directories: set[str]
    direct: set[tuple[str, str]]


_SERVED: Final = StateFile("{}.served", _Served, Lifetime.LASTING)


class Gate(Protocol):
    """Closes and opens single shares of a server on this node, which are given by their directories.

    All methods are idempotent, also work while the server is stopped, and raise ServiceError or OSError.
    """

    def names(self, directories: Set[str]) -> list[str]:
        """What clients call these shares."""

    def find_exposed(self, directories: Set[str], loaded: Set[str]) -> set[str]:
        """Those of these unmounted shares through which clients could reach the local disk.

        loaded: those that the running server has served while they were mounted.
        """

    def should_stop(self, directories: Set[str]) -> bool:
        """Whether the server has no other shares, and a stop is better for its clients than a refusal."""

    def close(self, directories: Set[str], *, new: Set[str]) -> None:
        """Refuse these shares. new: those that may still have clients."""

    def disconnect(self, directories: Set[str]) -> None:
        """Have the server and its clients let go of the mounts that these shares had."""

    def open(self, directories: Set[str], *, closed: Set[str]) -> None:
        """Serve these shares. closed: the shares that stay so."""

    def files(self) -> list[str]:
        """Local files that change when another program may have undone `close`."""


@dataclass(frozen=True, slots=True)
class FileServer:
    """A server and its shares.

    service: the name of its `Service`. script: its event script. name, directory_label: for messages.
    skip_option: disables the checks. shares: reads the configuration, and raises CheckError.
    kill: ends it like a power loss, so that it cleans up nothing that other nodes have taken over.
    find_conflict: why it must not run beside the other nodes with the present mounts.
    direct_storage: the kind and the name of each file system that it reaches without a mount.
    has_old_options: the mount watcher asks, with options that may have changed since.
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
    gate: Gate
    find_conflict: Callable[[], Condition | None] = lambda: None
    direct_storage: Callable[[], Collection[tuple[str, str]]] = tuple
    has_old_options: bool = False

    def state_dir(self, node: Node) -> Path:
        """The directory of the checks' locks. It is created if needed."""
        return node.state_dir(f"shares/{self.service}")

    def save_served(self, node: Node) -> None:
        """Tell the storage driver what an eviction has to cover, also if the checks fail or are off."""
        with suppress(CtdbpyError):
            served = _Served({share.directory for share in self.shares()}, set(self.direct_storage()))
            _SERVED.of(self.service).write(node, served)
