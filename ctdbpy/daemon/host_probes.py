# SPDX-License-Identifier: GPL-3.0-or-later
"""Probes the disk of the databases and the public interfaces, for `core.leader.partial_failures`."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import ProbeHost
from ctdbpy.core.inputs import HostProbed
from ctdbpy.host.ip.port_probe import PortProbe, PortState
from ctdbpy.store import volatile_copies

log = logging.getLogger("ctdbpy.daemon")

INTERVAL_S: Final = 2.0
#: A busy disk can take seconds to sync.
_HANG_S: Final = 12.0
#: A full disk has conditions of its own, and a lack of memory or descriptors says nothing about the disk.
_DISK_ERRNOS: Final = (errno.EIO, errno.EROFS, errno.EUCLEAN, errno.EBADMSG, errno.ENXIO)


class HostProbes:
    """Each round reports the answers to the last one, so the daemon's loop never waits."""

    def __init__(self, directories: Sequence[Path], step: Callable[[HostProbed], None]) -> None:
        self._directories = directories
        self._step = step
        self._ports: dict[str, PortProbe] = {}
        self._due_s = 0.0
        self._of_ports = HostProbed()
        self._reported: HostProbed | None = None
        #: Since when the thread has been writing, and where.
        self._write: tuple[float, Path] | None = None
        self._disk_fault: Condition | None = None
        self._stopping = threading.Event()
        # The daemon's exit must not wait for a disk that hangs.
        threading.Thread(target=self._probe_disk, daemon=True).start()

    def stop(self) -> None:
        self._stopping.set()
        for each in self._ports.values():
            each.close()

    def run(self, effect: ProbeHost) -> None:
        if (now_s := time.monotonic()) >= self._due_s:
            self._due_s = now_s + INTERVAL_S
            self._of_ports = _sum_up(self._probe_ports(effect))
        disk_fault = error = self._disk_fault
        if not error and (write := self._write) and now_s - write[0] > _HANG_S:
            disk_fault = codes.DATABASE_DISK_FAILING(path=write[1], error="the disk does not answer")
        found = replace(self._of_ports, disk_fault=disk_fault, has_disk_error=error is not None)
        if found != self._reported:
            self._reported = found
            asyncio.get_running_loop().call_soon(self._step, found)

    def _probe_ports(self, effect: ProbeHost) -> dict[str, PortState]:
        ports = {name: self._ports.get(name) or PortProbe(name) for name, _ in effect.targets}
        for name in self._ports.keys() - ports.keys():
            self._ports[name].close()
        self._ports = ports
        return {
            name: each.probe([at for on, at in effect.targets if on == name and at])
            for name, each in ports.items()
        }

    def _probe_disk(self) -> None:
        while not self._stopping.is_set():
            self._disk_fault = next(filter(None, map(self._write_to, self._directories)), None)
            self._write = None
            for directory in self._directories:
                for line in volatile_copies.free_space(directory):
                    log.warning("%s", line)
            self._stopping.wait(INTERVAL_S)

    def _write_to(self, directory: Path) -> Condition | None:
        self._write = time.monotonic(), directory
        try:
            # Overwriting needs no commit of the journal, which would also write the volatile databases.
            file = os.open(directory / ".probe", os.O_WRONLY | os.O_CREAT | os.O_DSYNC | os.O_CLOEXEC, 0o600)
            try:
                os.write(file, b"ctdbpyd keeps writing this file, to see that the disk works.\n")
            finally:
                os.close(file)
        except OSError as error:
            if error.errno in _DISK_ERRNOS:
                return codes.DATABASE_DISK_FAILING(path=directory, error=error.strerror)
        return None


def _sum_up(ports: dict[str, PortState]) -> HostProbed:
    def fault(state: PortState) -> Condition | None:
        return next((codes.PUBLIC_PORT_DEAD(interface=name) for name in ports if ports[name] is state), None)

    is_known = bool(set(ports.values()) - {PortState.UNKNOWN, PortState.NEVER_ANSWERED})
    return HostProbed(
        public_fault=fault(PortState.DEAD),
        knows_public=is_known,
        never_answered=None if is_known else fault(PortState.NEVER_ANSWERED),
    )
