# SPDX-License-Identifier: GPL-3.0-or-later
"""The NFS clients of a soak.

For each version and address there are a lock holder and its rival (`Lockers`), and an appender. The appenders
of one version share a file: each locks it, asks for its size, and writes a record there. `nfs_waiters` has
the clients that wait for locks.

With two sites, NFSv4 has holders and rivals on any file system, because a fault of the WAN link ends no
server. If the file system cannot keep their locks in a failover, their losses count only in such bursts.
"""

from __future__ import annotations

import itertools
import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from random import Random
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, Nfs3Mount, NfsError, NfsHost, NfsMount, UnmountedError
from ctdbpy.lab.clients.nfs.lockers import Locker, Lockers, Loss
from ctdbpy.lab.soak.checkers import was_site_lost
from ctdbpy.lab.soak.history import History, LockLoss, ReadBack
from ctdbpy.lab.soak.nfs_waiters import NfsWaiters

_LOCKERS_INTERVAL_S: Final = 0.5
_APPEND_INTERVAL_S: Final = 1.0
_READ_TIMEOUT_S: Final = 10.0
_READ_BYTES: Final = 1 << 16
_RECORD_BYTES: Final = 16


class NfsWorkloads:
    """`appends`: by version, each acknowledged record and its offset. `errors`: what clients have got.

    `unguarded`: the offsets to which a client has appended by NFSv3 although its site, and so perhaps its
    lock, was lost meanwhile. A write of that version names no lock, so no server can refuse it.
    """

    def __init__(
        self,
        bed: Bed,
        history: History,
        stopping: threading.Event,
        log: Callable[[str], None],
        client_of: Callable[[str], str] = lambda _address: "c0",
    ) -> None:
        self._client_of = client_of
        self._bed = bed
        self._history = history
        self._stopping = stopping
        self._log = log
        self._numbers = itertools.count(1)
        self._hosts = ExitStack()
        self._read_addresses = itertools.cycle(bed.addresses)
        versions = bed.storage.failover_nfs_versions
        self._lockers = Lockers(
            bed,
            bed.nfs_versions if history.remote_address else versions,
            interval_s=_LOCKERS_INTERVAL_S,
            log=lambda text: log(f"    {text}"),
            client_of=client_of,
        )
        self._waiters = NfsWaiters(bed, history, stopping, self._on_error, client_of)
        self.unguarded: set[int] = set()
        self.appends: dict[int, list[tuple[str, int]]] = {version: [] for version in versions}
        self.errors: list[str] = []

    @property
    def reclaims(self) -> int:
        """How often the holders have reclaimed their locks."""
        return sum(len(each.reclaims_s) for each in self._lockers.mounts.values())

    def loops(self) -> Iterator[Callable[[], None]]:
        """Start the holders and rivals, and yield one function for each appender and each waiter."""
        self._hosts.callback(self._lockers.close)
        self._lockers.start()
        self._history.progress |= {str(each): times for each, times in self._lockers.progress.items()}
        self._history.main_clients += map(str, filter(self._needs_only_main_site, self._lockers.progress))
        self._reader = self._hosts.enter_context(NfsHost(self._bed.lab, patience_s=_READ_TIMEOUT_S))
        for version, address in itertools.product(self.appends, self._bed.addresses):
            name = f"the NFSv{version} appender at {address}"
            self._history.progress[name] = []
            host = NfsHost(self._bed.lab, self._client_of(address), patience_s=math.inf)
            self._hosts.enter_context(host)
            yield partial(self._run_appender, name, host, version, address)
        self._hosts.callback(self._waiters.close)
        yield from self._waiters.loops()

    def close(self) -> None:
        self._hosts.close()

    def record_losses(self) -> None:
        """Put into the history what the holders and rivals have found."""
        self.errors += self._lockers.take_report().errors
        self._history.lock_losses = [
            # No server can refuse an NFSv3 write for a lost lock.
            LockLoss(
                each.at_s,
                each.text,
                each.is_stolen,
                each.holder.address,
                each.is_unnoticed and each.holder.version != 3,
            )
            for each in filter(self._counts, self._lockers.losses)
        ]

    def read_appends(self, version: int) -> ReadBack | None:
        """Read a file by NFSv3, each time at the next address. Returns None if that fails."""
        acknowledged, place, data = dict(self.appends[version]), next(self._read_addresses), b""
        if version == 3:
            acknowledged = {each: at for each, at in acknowledged.items() if at not in self.unguarded}
        size = max(acknowledged.values(), default=0) + _RECORD_BYTES
        try:
            mount = Nfs3Mount(self._reader, place, EXPORT)
            try:
                file = mount.open(_file_name(version), create=False)
                while (rest := size - len(data)) and (
                    part := mount.read(file, len(data), min(rest, _READ_BYTES))
                ):
                    data += part
            finally:
                mount.unmount()
        except LabError:
            return None
        found = frozenset(
            each for each, offset in acknowledged.items() if data.startswith(_record(each), offset)
        )
        return ReadBack(time.monotonic(), f"appends by NFSv{version}", place, frozenset(acknowledged), found)

    def _counts(self, loss: Loss) -> bool:
        if loss.holder.version in self._bed.storage.failover_nfs_versions:
            return True
        bursts = [each for each in self._history.bursts if each.began_s <= loss.at_s]
        return not bursts or bursts[-1].hits_only_wan

    def _needs_only_main_site(self, locker: Locker) -> bool:
        """The rival at the first address is that of the holder at the last, which is the remote one."""
        is_far_rival = locker.role == "rival" and locker.address == self._bed.addresses[0]
        return locker.address != self._history.remote_address and not is_far_rival

    def _run_appender(self, name: str, host: NfsHost, version: int, address: str) -> None:
        mount = None
        with suppress(UnmountedError):
            while not self._stopping.wait(_APPEND_INTERVAL_S):
                try:
                    mount = mount or MOUNTS[version](host, address, EXPORT)
                    for file in list(mount.files):
                        mount.close(file)
                    self._append(mount, version, self._history.progress[name])
                except NfsError as error:
                    self._on_error(name, error)

    def _on_error(self, name: str, error: NfsError) -> None:
        self._history.errors.append((time.monotonic(), name, str(error)))
        if (text := f"{name} got {error}") not in self.errors:
            self._log(f"    {text}")
        self.errors.append(text)

    def _append(self, mount: NfsMount, version: int, progress: list[float]) -> None:
        """The file stays open, since an open would make the server drop what it has cached."""
        file, random = mount.open(_file_name(version)), Random(next(self._numbers))
        while not self._stopping.wait(_APPEND_INTERVAL_S * random.uniform(0.5, 1.5)):
            asked_s = time.monotonic()
            if mount.lock(file):
                record, offset = str(next(self._numbers)), mount.size(file)
                mount.write(file, offset, _record(record))
                if version == 3 and was_site_lost(self._history, mount.address, asked_s, time.monotonic()):
                    self.unguarded.add(offset)
                self.appends[version].append((record, offset))
                mount.unlock(file)
                progress.append(time.monotonic())


def _file_name(version: int) -> str:
    return f"appends-{version}"


def _record(number: str) -> bytes:
    return f"{number}\n".zfill(_RECORD_BYTES).encode()
