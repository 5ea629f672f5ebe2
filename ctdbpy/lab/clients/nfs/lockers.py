# SPDX-License-Identifier: GPL-3.0-or-later
"""A workload that shows what an event does to NFS locks.

    with Lockers(bed) as lockers:
        bed.ctl("node drain 1 --yes")
        report = lockers.report()
    assert not report.problems

Each holder keeps a lock on a file of its own. Its rival asks for that lock all the time, at the next address.
So a rival's longest wait is the time for which that address has decided on no new lock.
"""

from __future__ import annotations

import errno
import itertools
import math
import os
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Self

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsError, NfsFile, NfsHost, NfsMount, UnmountedError

_INTERVAL_S: Final = 0.25
_UNMOUNT_TIMEOUT_S: Final = 10.0
_UNLOCK_S: Final = 0.05
_serial = itertools.count(1)


class Locker(NamedTuple):
    """A client. role: "holder" or "rival"."""

    role: str
    version: int
    address: str

    def __str__(self) -> str:
        return f"the NFSv{self.version} {self.role} at {self.address}"


@dataclass(slots=True)
class Loss:
    """A holder has lost its lock: to its rival (`is_stolen`), or because a server has refused it."""

    at_s: float
    holder: Locker
    text: str
    is_stolen: bool
    #: After the theft, a server has accepted the holder's next write under that lock.
    is_unnoticed: bool = False


@dataclass(slots=True)
class LockReport:
    """Events since the last report. `stuck`: clients that still wait. `waits_s`: the longest of each."""

    lost: list[str] = field(default_factory=list)
    stolen: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    stuck: list[str] = field(default_factory=list)
    waits_s: dict[Locker, float] = field(default_factory=dict)

    @property
    def problems(self) -> list[str]:
        return list(dict.fromkeys([*self.lost, *self.stolen, *self.errors, *self.stuck]))

    def __str__(self) -> str:
        waits = (
            f"v{each.version} {each.role} {each.address} {wait_s:.1f}"
            for each, wait_s in sorted(self.waits_s.items())
        )
        return f"{'; '.join(self.problems) or 'all locks were kept'}\nlongest waits in s: {', '.join(waits)}"


@dataclass(slots=True)
class _Pair:
    """`file`: the one whose lock the holder has. After a loss or a theft, it takes a new one."""

    holder: Locker
    rival: Locker
    file: NfsFile | None = None
    #: The theft that the holder does not know of yet, and its file.
    theft: tuple[Loss, NfsFile] | None = None


class Lockers:
    """A holder and a rival for each version and address, each on a machine of its own.

    As a context manager, all work inside the block, and unmount at its end.

    - versions, addresses: of the holders; by default all that the bed has.
    - is_idle: holders do not write. They only renew their leases, until `report` has them write once.
    - locks: how many each holder has. Its rival asks for the one that is reclaimed last.
    - name, reclaim_pause_s: as for `NfsMount`. log: gets each problem when it happens.
    - interval_s: each client's pause between two requests.
    - client_of: for an address, the host of the lab that has its clients.
    """

    def __init__(
        self,
        bed: Bed,
        versions: Sequence[int] = (),
        addresses: Sequence[str] = (),
        *,
        path: str = EXPORT,
        is_idle: bool = False,
        locks: int = 1,
        name: str = "",
        reclaim_pause_s: float = 0.0,
        interval_s: float = _INTERVAL_S,
        log: Callable[[str], None] = lambda _text: None,
        client_of: Callable[[str], str] = lambda _address: "c0",
    ) -> None:
        following = dict(itertools.pairwise(bed.addresses))
        self._pairs = [
            _Pair(
                Locker("holder", version, each),
                Locker("rival", version, following.get(each, bed.addresses[0])),
            )
            for version in versions or bed.nfs_versions
            for each in addresses or bed.addresses
        ]
        self.mounts: dict[Locker, NfsMount] = {}
        #: By client: when its requests have succeeded.
        self.progress: dict[Locker, list[float]] = {}
        #: All since the start.
        self.losses: list[Loss] = []
        self._client_of = client_of
        self._interval_s = interval_s
        self._lab = bed.lab
        self._path = path
        self._is_idle = is_idle
        #: With gaps, or the server would merge the locks.
        self._offsets = range(0, 2 * locks, 2)
        self._name = name
        self._reclaim_pause_s = reclaim_pause_s
        self._log = log
        self._report = LockReport()
        #: By client: when it began the latest request that has succeeded.
        self._served_s: dict[Locker, float] = {}
        self._probed_s = 0.0
        self._stopping = threading.Event()
        self._threads: list[threading.Thread] = []
        self._hosts = ExitStack()

    def __enter__(self) -> Self:
        try:
            self.start()
            if problems := self.report().problems:
                raise LabError(f"cannot begin to hold NFS locks: {'; '.join(problems)}")
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def start(self) -> None:
        """Start the clients. They have their locks when the first `report` returns."""
        for pair in self._pairs:
            for locker, step in ((pair.holder, self._hold), (pair.rival, self._contend)):
                host = NfsHost(self._lab, self._client_of(locker.address), patience_s=math.inf)
                self._hosts.enter_context(host)
                self._served_s[locker], self.progress[locker] = 0.0, []
                thread = threading.Thread(target=self._run, args=(locker, host, pair, step), daemon=True)
                self._threads.append(thread)
                thread.start()

    def report(self, timeout_s: float = 180.0) -> LockReport:
        """Wait until each rival has got a new answer, and each holder has written. Begins a new report."""
        deadline_s = time.monotonic() + timeout_s
        late = self._wait_served([pair.rival for pair in self._pairs], time.monotonic(), deadline_s)
        self._probed_s = time.monotonic()
        deadline_s = max(deadline_s, self._probed_s + 10 * self._interval_s)
        late += self._wait_served([pair.holder for pair in self._pairs], self._probed_s, deadline_s)
        # A rival may have got its answer before the cluster has missed the holder's node.
        late += self._wait_served([pair.rival for pair in self._pairs], time.monotonic(), deadline_s + 1)
        report = self.take_report()
        report.stuck = [f"{each} still waits after {timeout_s:g} s" for each in dict.fromkeys(late)]
        return report

    def take_report(self) -> LockReport:
        """Return the report so far without waiting, and begin a new one."""
        report, self._report = self._report, LockReport()
        return report

    def close(self) -> None:
        """Unlock and unmount. A client that cannot do that in a few seconds vanishes."""
        self._stopping.set()
        deadline_s = time.monotonic() + _UNMOUNT_TIMEOUT_S + _UNLOCK_S * len(self._offsets)
        for thread in self._threads:
            thread.join(max(0.0, deadline_s - time.monotonic()))
        self._hosts.close()

    def _wait_served(self, lockers: list[Locker], since_s: float, deadline_s: float) -> list[Locker]:
        while True:
            late = [each for each in lockers if self._served_s[each] < since_s]
            if not late or time.monotonic() > deadline_s:
                return late
            time.sleep(0.05)

    def _run(
        self, locker: Locker, host: NfsHost, pair: _Pair, step: Callable[[NfsMount, _Pair], bool]
    ) -> None:
        with suppress(UnmountedError):
            while not self._stopping.wait(self._interval_s):
                began_s = time.monotonic()
                try:
                    if locker not in self.mounts:
                        self.mounts[locker] = MOUNTS[locker.version](
                            host,
                            locker.address,
                            self._path,
                            name=self._name,
                            reclaim_pause_s=self._reclaim_pause_s,
                        )
                    is_served = step(self.mounts[locker], pair)
                except NfsError as error:
                    is_served = False
                    self._note(self._report.errors, f"{locker} got {error}")
                waits_s = self._report.waits_s
                waits_s[locker] = max(waits_s.get(locker, 0.0), time.monotonic() - began_s)
                if is_served:
                    self._served_s[locker] = began_s
                    self.progress[locker].append(time.monotonic())
            if locker in self.mounts:
                with suppress(NfsError):
                    self.mounts[locker].unmount()

    def _hold(self, mount: NfsMount, pair: _Pair) -> bool:
        file = pair.file or self._take_locks(mount, pair)
        is_due = not self._is_idle or self._served_s[pair.holder] <= self._probed_s
        try:
            if is_due:
                mount.write(file, 0, b"x")
        except NfsError:
            if not file.lost:
                raise
        if file.lost:
            pair.file = None
            self._note_loss(pair, f"{pair.holder} has lost its lock: {file.lost}", is_stolen=False)
        return is_due and not file.lost

    def _take_locks(self, mount: NfsMount, pair: _Pair) -> NfsFile:
        if pair.theft:
            (loss, stolen), pair.theft = pair.theft, None
            with suppress(NfsError):
                mount.write(stolen, 0, b"x")
                loss.is_unnoticed = not stolen.lost
        for old in list(mount.files):
            mount.close(old)
        file = mount.open(f"held-{os.getpid()}-{next(_serial)}")
        if not all(mount.lock(file, offset, 1) for offset in self._offsets):
            raise NfsError(errno.EAGAIN, "a lock on a new file was denied")
        pair.file = file
        return file

    def _contend(self, mount: NfsMount, pair: _Pair) -> bool:
        if not (held := pair.file):
            return False
        for old in [each for each in mount.files if each.name != held.name or each.lost]:
            mount.close(old)
        file = mount.files[0] if mount.files else mount.open(held.name, create=False)
        if mount.lock(file, self._offsets[-1], 1):
            if pair.file is held and not self._stopping.is_set():
                loss = self._note_loss(pair, f"{pair.rival} got the lock of {pair.holder}", is_stolen=True)
                pair.theft, pair.file = (loss, held), None
            mount.close(file)
        return True

    def _note_loss(self, pair: _Pair, text: str, *, is_stolen: bool) -> Loss:
        loss = Loss(time.monotonic(), pair.holder, text, is_stolen)
        self.losses.append(loss)
        self._note(self._report.stolen if is_stolen else self._report.lost, text)
        return loss

    def _note(self, problems: list[str], text: str) -> None:
        if text not in problems:
            self._log(text)
            problems.append(text)
