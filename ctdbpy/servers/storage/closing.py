# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides when a share whose file system is not mounted is closed, and when it is opened again.

    open --unmounted--> spared --> closed --mounted--> open

A share is *spared* for some seconds if its clients cannot reach the local disk through it. They then keep
their state if the mount comes back, or if their address moves. The caller holds the lock of the mounts.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Set
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.config.schema import mounts
from ctdbpy.errors import ServiceError
from ctdbpy.runtime.log import NOTICE
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.storage import availability, expected_mounts, mount_watcher
from ctdbpy.servers.storage.expected_mounts import Unmounted
from ctdbpy.servers.storage.file_server import FileServer

log = logging.getLogger(__name__)

#: By then the node has asked its peers. If one is better, the addresses leave before the longer time is over.
_SPARED_S, _SPARED_FOR_MOVE_S = 3.0, 30.0


@dataclass(frozen=True, slots=True)
class _Lost:
    """A share that has lost its mount. device: of that mount, or "" if the running server never had it.

    is_closed is set before the first step of closing, and is_complete after the last: events get cancelled.
    """

    mount_point: str
    device: str
    since_s: float
    is_closed: bool = False
    is_complete: bool = False


@dataclass(frozen=True, slots=True)
class _Memory:
    """lost: by directory. devices: by mount point, what was mounted there at the last event."""

    lost: dict[str, _Lost] = field(default_factory=dict)
    devices: dict[str, str] = field(default_factory=dict)


_MEMORY: Final = StateFile("shares/{}/closed", _Memory)


def close_unmounted(node: Node, server: FileServer, unmounted: Unmounted, *, is_running: bool) -> None:
    """Close these shares, or spare them. Raises ServiceError if clients can still reach the local disk."""
    file = _MEMORY.of(server.service)
    memory = file.read(node) or _Memory()
    for directory, reason in unmounted.items():
        at = reason.fact("mount_point")
        lost = memory.lost.setdefault(directory, _Lost(at, memory.devices.get(at, ""), time.monotonic()))
        if not is_running:
            memory.lost[directory] = replace(lost, device="")

    loaded = {each for each in unmounted if memory.lost[each].device and not memory.lost[each].is_closed}
    exposed = server.gate.find_exposed(unmounted.keys(), loaded)
    spared_s = _SPARED_FOR_MOVE_S if availability.has_better_peer(node) else _SPARED_S
    for directory in unmounted:
        lost = memory.lost[directory]
        if directory in loaded and directory not in exposed and time.monotonic() < lost.since_s + spared_s:
            mount_watcher.repeat_soon(node, server.service)
        else:
            memory.lost[directory] = replace(lost, is_closed=True)

    try:
        _close(node, server, memory, unmounted)
    except (ServiceError, OSError) as error:
        if exposed:
            raise ServiceError(str(error)) from None
        # A program may yet create the share's directory on the local disk.
        mount_watcher.repeat_soon(node, server.service)


def open_mounted(node: Node, server: FileServer, unmounted: Unmounted) -> None:
    """Open all other shares. Raises ServiceError and OSError; the next call then retries."""
    file = _MEMORY.of(server.service)
    memory = file.read(node) or _Memory()
    devices = _read_devices(node, server)
    back = memory.lost.keys() - unmounted.keys()
    if back:
        outdated = set()
        for directory in back:
            lost = memory.lost[directory]
            device = devices.get(lost.mount_point, "")
            if lost.is_closed or lost.device != device:
                outdated.add(directory)
                memory.lost[directory] = _Lost(lost.mount_point, device, lost.since_s)
        server.gate.disconnect(outdated)
        # If one share fails to open, the retries must not disconnect the others again.
        file.try_write(node, memory)
        server.gate.open(back, closed=_closed(memory))
        for directory in back:
            del memory.lost[directory]
        log.log(NOTICE, "%s no longer keeps %s closed", server.name, availability.list_names(back))
    if not memory.lost:
        mount_watcher.watch_files(node, server.service, ())
    file.try_write(node, _Memory(memory.lost, devices))


def has_closed(node: Node, service: str) -> bool:
    """Whether a share of this service is closed."""
    return bool(_closed(_MEMORY.of(service).read(node) or _Memory()))


def _close(node: Node, server: FileServer, memory: _Memory, unmounted: Unmounted) -> None:
    file = _MEMORY.of(server.service)
    file.write(node, memory)
    closed = _closed(memory)
    if not closed:
        return
    new = {each for each in closed if not memory.lost[each].is_complete}
    server.gate.close(closed, new=new)
    for directory in new:
        memory.lost[directory] = replace(memory.lost[directory], is_complete=True)
    file.try_write(node, memory)
    mount_watcher.watch_files(node, server.service, server.gate.files())
    for directory in sorted(new & unmounted.keys())[:1]:
        log.warning("%s has closed %s: %s", server.name, availability.list_names(new), unmounted[directory])


def _closed(memory: _Memory) -> Set[str]:
    return {directory for directory, lost in memory.lost.items() if lost.is_closed}


def _read_devices(node: Node, server: FileServer) -> dict[str, str]:
    table = mounts.read_mounts()
    known = expected_mounts.remembered(node, server)
    return {at: f"{table[at].device} {table[at].root}" for at in known if at in table}
