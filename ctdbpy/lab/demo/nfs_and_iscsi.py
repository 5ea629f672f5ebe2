# SPDX-License-Identifier: GPL-3.0-or-later
"""The demo's NFS clients and its iSCSI initiator. They use the address whose node loses its power."""

from __future__ import annotations

import threading
from itertools import pairwise
from typing import Final

from ctdbpy.admin.demo.result import CLIENT_TIMEOUT_S, DemoResult
from ctdbpy.admin.demo.screen import Screen
from ctdbpy.errors import LabError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients.iscsi import IscsiWriter
from ctdbpy.lab.clients.nfs.lockers import Locker, Lockers
from ctdbpy.lab.waiting import wait_until
from ctdbpy.waiting import attempts

_WRITE_INTERVAL_S: Final = 0.1
_TIMEOUT_S: Final = 400.0


class NfsAndIscsiClients:
    """They work from `start` to `close`. Methods raise `LabError`."""

    def __init__(self, bed: Bed, screen: Screen) -> None:
        self._screen = screen
        self._address, self._rival_address = bed.addresses[:2]
        self._versions = bed.storage.failover_nfs_versions
        self._lockers = Lockers(bed, self._versions, [self._address], log=screen.log)
        self._writer = IscsiWriter(bed, _WRITE_INTERVAL_S)
        self._stopping = threading.Event()

    def start(self) -> None:
        """Return when all of them work."""
        threading.Thread(target=self._writer.run, args=(self._stopping,), daemon=True).start()
        self._lockers.start()
        if problems := self._lockers.report(_TIMEOUT_S).problems:
            raise LabError(f"cannot hold an NFS lock: {'; '.join(problems)}")
        for version in self._versions:
            refusal = f"a rival at {self._rival_address} keeps asking, and is refused"
            self._screen.log(f"through {self._address}: locked by NFSv{version}; {refusal}")
        self._wait_for_a_write()
        self._screen.log(f"through {self._address}: the initiator writes one block after the other")

    def check(self, result: DemoResult) -> None:
        """Wait until all of them work again, and add what they have seen to the result."""
        self._check_locks(result)
        self._check_disk(result)

    def close(self) -> None:
        self._stopping.set()
        self._lockers.close()

    def _check_locks(self, result: DemoResult) -> None:
        report = self._lockers.report(_TIMEOUT_S)
        for version in self._versions:
            problems = "; ".join(each for each in report.problems if f"NFSv{version}" in each)
            self._screen.log(f"NFSv{version}: {problems or 'the rival has never got the lock'}")
            label = f"an NFSv{version} lock, with a rival at another node"
            result.add(label, problems or "kept", not problems)
            holder = Locker("holder", version, self._address)
            result.add_wait(
                f"the writes of its NFSv{version} holder had to wait", report.waits_s.get(holder, 0)
            )

    def _check_disk(self, result: DemoResult) -> None:
        self._wait_for_a_write()
        expected, found = self._read_disk()
        self._screen.log(f"iSCSI: the initiator has logged in again; {len(expected):,} blocks compared")
        lost = expected - found
        result.add("blocks of the iSCSI initiator", f"{len(expected):,}, {len(lost)} lost", not lost)
        wait_s = max(later - earlier for earlier, later in pairwise(self._writer.progress))
        result.add_wait("the initiator had to wait", wait_s)

    def _read_disk(self) -> tuple[set[int], set[int]]:
        """Retry as an initiator does: on a busy machine, a login can time out."""
        for _ in attempts(_WRITE_INTERVAL_S, CLIENT_TIMEOUT_S):
            try:
                return self._writer.read_back()
            except OSError as error:
                reason = str(error)
        raise LabError(f"cannot read the iSCSI disk within {CLIENT_TIMEOUT_S:g} s: {reason}")

    def _wait_for_a_write(self) -> None:
        count = len(self._writer.progress)
        wait_until("the initiator writes", lambda: len(self._writer.progress) > count, timeout_s=_TIMEOUT_S)
