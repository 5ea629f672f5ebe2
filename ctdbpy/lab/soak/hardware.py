# SPDX-License-Identifier: GPL-3.0-or-later
"""Breaks the lab's hardware for the time of a `with` block. If blocks overlap, the last one repairs it."""

from __future__ import annotations

import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial

from ctdbpy.errors import LabError
from ctdbpy.lab import arbiter, clock, partial_faults, slow_disk
from ctdbpy.lab.namespaces.state_dirs import DATABASE_DIR
from ctdbpy.lab.services import FENCE_DEVICE
from ctdbpy.lab.soak.nas import DISK_MB, Nas

#: A sync on a slow disk. A failover needs two on the arbiter, but some 25 in a row on the surviving node.
_ARBITER_SYNC_MS, _NODE_SYNC_MS = 2000, 500


class Hardware:
    """Power, cables, disks and clocks of the nodes. Any thread may call it."""

    def __init__(self, nas: Nas) -> None:
        self._nas = nas
        self._lab = nas.lab
        self._lock = threading.Lock()
        self._faults: Counter[tuple[str, ...]] = Counter()
        self._repairs: list[Callable[[], object]] = []
        #: The loss of each present fault of the WAN link, in percent.
        self._wan_losses = [0]

    def without_power(self, host: str) -> AbstractContextManager[None]:
        return self._broken(
            ("power", host), partial(self._if_on, self._lab.power_off, host), partial(self._power_on, host)
        )

    def paused(self, host: str, *, silent: bool) -> AbstractContextManager[None]:
        freeze = partial(self._lab.freeze, silent=silent)
        return self._broken(
            ("pause", host), partial(self._if_on, freeze, host), partial(self._if_on, self._lab.thaw, host)
        )

    def cut(self, host: str, side: str, manner: str) -> AbstractContextManager[None]:
        cut = partial(self._lab.cut, host, side, manner=manner)
        return self._broken(("cable", host, side), cut, partial(self._lab.uncut, host, side))

    def unheard(self, host: str, peer: str, side: str = "private") -> AbstractContextManager[None]:
        link = (host, peer, side)
        return self._broken(link, partial(self._lab.silence, *link), partial(self._lab.unsilence, *link))

    @contextmanager
    def wan_lossy(self, percent: int) -> Iterator[None]:
        """The WAN link loses as many packets as the worst of its faults says. 100 cuts it."""
        sites = self._nas.sites
        assert sites, "only two sites have a WAN link"
        with self._lock:
            self._wan_losses.append(percent)
            sites.set_loss(max(self._wan_losses))
        try:
            yield
        finally:
            with self._lock:
                self._wan_losses.remove(percent)
                sites.set_loss(max(self._wan_losses))

    @contextmanager
    def lossy(self, host: str, percent: int) -> Iterator[None]:
        lose = partial(partial_faults.lose_packets, self._lab, host)
        yield from self._broken_inside(partial(lose, percent), partial(lose, 0))

    @contextmanager
    def arbiter_read_only(self) -> Iterator[None]:
        change = partial(arbiter.set_read_only, self._lab)
        yield from self._broken_inside(partial(change, True), partial(change, False))

    @contextmanager
    def process_stopped(self, host: str, pid: int) -> Iterator[None]:
        """Let a stopped process go on after the block, unless the cluster has killed it."""
        yield from self._broken_inside(lambda: None, partial(self._nas.run, host, f"kill -CONT {pid}"))

    @contextmanager
    def disk_dead(self, host: str) -> Iterator[None]:
        """A file system that has shut down works again after a reboot."""
        began_s = time.monotonic()
        with self._lock, suppress(OSError):  # It may be dead already.
            self._if_on(partial(partial_faults.fail_disk, self._lab), host)
        yield
        with self.without_power(host):
            self._nas.dead_disks.append((host, began_s, time.monotonic()))

    def disk_full(self, host: str) -> AbstractContextManager[None]:
        return self._broken(("disk", host), partial(self._fill_disk, host), partial(self._free_disk, host))

    def disk_slow(self, host: str) -> AbstractContextManager[None]:
        """Delay the syncs of a node or of the arbiter. A reboot ends that, too."""
        switch = self._lab.path(host, slow_disk.SWITCH_FILE)
        sync_ms = _ARBITER_SYNC_MS if host == arbiter.HOST else _NODE_SYNC_MS
        delay = partial(self._if_present, partial(switch.write_text, f"{sync_ms}\n"))
        return self._broken(("slow disk", host), delay, partial(self._if_present, switch.unlink))

    def fence_device_dead(self, host: str) -> AbstractContextManager[None]:
        """This node cannot reach the power switch."""
        program = self._lab.path(host, FENCE_DEVICE["command"])
        fail = partial(program.write_text, "#!/bin/sh\necho no route to the power switch; exit 1\n")
        return self._broken(("fence device", host), fail, partial(program.write_bytes, program.read_bytes()))

    @contextmanager
    def clock_ahead(self, host: str, ahead_s: int) -> Iterator[None]:
        jump = partial(clock.jump, self._lab, host)
        yield from self._broken_inside(partial(jump, ahead_s), partial(jump, 0))

    @contextmanager
    def storage_stalled(self) -> Iterator[None]:
        assert self._nas.storage, "only a stack's storage can stall"
        yield from self._broken_inside(self._nas.storage.stall, self._nas.storage.resume)

    def repeat_repairs(self) -> None:
        """End a burst. A repair inside a host has failed if another fault had paused that host."""
        while self._repairs:
            with suppress(LabError):
                self._repairs.pop()()

    def power_on_fenced_nodes(self) -> list[str]:
        """Power on the nodes that are off. Without a fault, only the cluster can have switched them off."""
        fenced = [row["name"] for row in self._lab.status() if row["power"] == "off"]
        for host in fenced:
            self._power_on(host)
        return fenced

    @contextmanager
    def _broken(
        self, part: tuple[str, ...], fail: Callable[[], object], repair: Callable[[], object]
    ) -> Iterator[None]:
        with self._lock:
            self._faults[part] += 1
            fail()
        try:
            yield
        finally:
            with self._lock:
                self._faults[part] -= 1
                if not self._faults[part]:
                    repair()

    def _broken_inside(self, fail: Callable[[], None], repair: Callable[[], object]) -> Iterator[None]:
        # Without the lock: this waits while a host is paused, and the thaw needs the lock.
        self._repairs.append(repair)
        with suppress(LabError):
            fail()
        yield
        with suppress(LabError):
            repair()

    def _if_on(self, action: Callable[[str], None], host: str) -> None:
        try:
            action(host)
        except LabError:
            if self._lab.power(host) != "off":
                raise

    def _if_present(self, action: Callable[[], object]) -> None:
        with suppress(FileNotFoundError):  # A host loses its /tmp with its power.
            action()

    def _power_on(self, host: str) -> None:
        try:
            self._lab.power_on(host)
        except LabError:
            if self._lab.power(host) == "off":
                raise

    def _fill_disk(self, host: str) -> None:
        with suppress(OSError), self._lab.path(host, f"{DATABASE_DIR}/filler").open("ab") as filler:
            offset, step = 0, DISK_MB << 20
            while step >= 4096 and offset < DISK_MB << 20:
                try:
                    os.posix_fallocate(filler.fileno(), offset, step)
                    offset += step
                except OSError:
                    step //= 2

    def _free_disk(self, host: str) -> None:
        try:
            self._remove_filler(host)
        except OSError:  # The disk is dead until the host reboots.
            self._repairs.append(partial(self._remove_filler, host))

    def _remove_filler(self, host: str) -> None:
        self._lab.path(host, f"{DATABASE_DIR}/filler").unlink(missing_ok=True)
        # Otherwise the file would be back after a power cut.
        directory = os.open(self._lab.path(host, DATABASE_DIR), os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
