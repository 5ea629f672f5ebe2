# SPDX-License-Identifier: GPL-3.0-or-later
"""Probes each mount of a file system. A hung mount delays neither other probes nor the probe of a remount."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Final

from ctdbpy.config.schema.mounts import MOUNTS
from ctdbpy.config.schema.storage import mount_points

TIMEOUT_S: Final = 2.0


class MountProbes:
    """`probe` gets a mount point, and returns why it does not work, or ""."""

    def __init__(self, driver: str, probe: Callable[[str], str]) -> None:
        self._driver = driver
        self._probe = probe
        self._table = b""
        self._probes: dict[str, Future[str]] = {}

    def run(self) -> dict[str, str | None]:
        """As `Driver.probe`."""
        if (table := MOUNTS.read_bytes()) != self._table:
            self._table, self._probes = table, {}
        mounts = mount_points(self._driver)
        # The answer to an earlier probe may be from before an eviction, so it does not count.
        new = {each: self._start(each) for each in mounts if not self._is_hung(each)}
        self._probes |= new
        done = wait(new.values(), TIMEOUT_S).done
        return {each: new[each].result() if new.get(each) in done else None for each in mounts}

    def _is_hung(self, mount_point: str) -> bool:
        return mount_point in self._probes and not self._probes[mount_point].done()

    def _start(self, mount_point: str) -> Future[str]:
        answer: Future[str] = Future()
        threading.Thread(target=lambda: answer.set_result(self._probe(mount_point)), daemon=True).start()
        return answer
