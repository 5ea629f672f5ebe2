# SPDX-License-Identifier: GPL-3.0-or-later
"""Breaks the lab's hardware for the time of a `with` block. If blocks overlap, the last one repairs it."""

from __future__ import annotations

import os
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial

from ctdbpy.errors import LabError
from ctdbpy.lab import clock
from ctdbpy.lab.namespaces.state_dirs import DATABASE_DIR
from ctdbpy.lab.soak.nas import DISK_MB, Nas


class Hardware:
    """Power, cables, disks and clocks of the nodes. Any thread may call it."""

    def __init__(self, nas: Nas) -> None:
        self._nas = nas
        self._lab = nas.lab
        self._lock = threading.Lock()
        self._faults: Counter[tuple[str, ...]] = Counter()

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

    def unheard(self, host: str, peer: str) -> AbstractContextManager[None]:
        link = (host, peer, "private")
        return self._broken(link, partial(self._lab.silence, *link), partial(self._lab.unsilence, *link))

    def disk_full(self, host: str) -> AbstractContextManager[None]:
        return self._broken(("disk", host), partial(self._fill_disk, host), partial(self._free_disk, host))

    def clock_ahead(self, host: str, ahead_s: int) -> AbstractContextManager[None]:
        jump = partial(clock.jump, self._lab, host)
        return self._broken(("clock", host), partial(jump, ahead_s), partial(jump, 0))

    @contextmanager
    def storage_stalled(self) -> Iterator[None]:
        # Without the lock: this waits while the server's host is paused, and the thaw needs the lock.
        if self._nas.storage:
            with suppress(LabError):
                self._nas.storage.stall()
        yield
        self.resume_storage()

    def resume_storage(self) -> None:
        """End a stall. That fails while the server's host is off or paused, so the burst's end repeats it."""
        if self._nas.storage:
            with suppress(LabError):
                self._nas.storage.resume()

    def power_on_fenced_nodes(self) -> list[str]:
        """Power on the nodes that are off. Without a fault, only the cluster can have switched them off."""
        fenced = [row["name"] for row in self._lab.status() if row["power"] == "off"]
        for host in fenced:
            self._power_on(host)
        return fenced

    @contextmanager
    def _broken(
        self, part: tuple[str, ...], fail: Callable[[], None], repair: Callable[[], None]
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

    def _if_on(self, action: Callable[[str], None], host: str) -> None:
        try:
            action(host)
        except LabError:
            if self._lab.power(host) != "off":
                raise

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
        self._lab.path(host, f"{DATABASE_DIR}/filler").unlink(missing_ok=True)
        # Otherwise the file would be back after a power cut.
        directory = os.open(self._lab.path(host, DATABASE_DIR), os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
