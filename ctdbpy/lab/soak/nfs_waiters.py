# SPDX-License-Identifier: GPL-3.0-or-later
"""The NFS clients of a soak that wait for locks.

For each version and address, a holder at the next address locks a file. The waiter sends a blocking request,
the holder unlocks, and the waiter repeats its request until it has the lock. The holder uses NFSv4 if the
file system allows that, so that the waiter's server can learn of the unlock only from the file system.
"""

from __future__ import annotations

import errno
import itertools
import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial

from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsError, NfsFile, NfsHost, NfsMount, UnmountedError
from ctdbpy.lab.soak.history import WAITER_RETRY_S, History, Wait

_HOLD_S, _PAUSE_S = 1.0, 3.0


class NfsWaiters:
    """on_error: gets a client's name and its error. The waits go to the history."""

    def __init__(
        self,
        bed: Bed,
        history: History,
        stopping: threading.Event,
        on_error: Callable[[str, NfsError], None],
        client_of: Callable[[str], str],
    ) -> None:
        self._client_of = client_of
        self._bed = bed
        self._history = history
        self._stopping = stopping
        self._on_error = on_error
        self._numbers = itertools.count(1)
        self._hosts = ExitStack()

    def loops(self) -> Iterator[Callable[[], None]]:
        """Yield one function for each waiter and its holder."""
        versions, addresses = self._bed.storage.failover_nfs_versions, self._bed.addresses
        for version, (address, following) in itertools.product(
            versions, itertools.pairwise([*addresses, addresses[0]])
        ):
            holder = partial(MOUNTS[max(versions)], self._host(following), following, EXPORT)
            waiter = partial(MOUNTS[version], self._host(address), address, EXPORT)
            yield partial(self._run, f"the NFSv{version} waiter at {address}", holder, waiter)

    def close(self) -> None:
        self._hosts.close()

    def _host(self, address: str) -> NfsHost:
        host = NfsHost(self._bed.lab, self._client_of(address), patience_s=math.inf)
        return self._hosts.enter_context(host)

    def _run(self, name: str, *makers: Callable[[], NfsMount]) -> None:
        mounts: list[NfsMount] = []
        with suppress(UnmountedError):
            while not self._stopping.wait(_PAUSE_S):
                try:
                    for make in makers[len(mounts) :]:
                        mounts.append(make())
                    self._take_turns(name, *mounts)
                except NfsError as error:
                    self._on_error(name, error)

    def _take_turns(self, name: str, holder: NfsMount, waiter: NfsMount) -> None:
        """After an error, the clients may have locks of which they do not know. So they take a new file."""
        for mount in (holder, waiter):
            for old in list(mount.files):
                mount.close(old)
        held = holder.open(f"awaited-{next(self._numbers)}")
        wanted = waiter.open(held.name, create=False)
        while not self._stopping.wait(_PAUSE_S):
            if not holder.lock(held):
                raise NfsError(errno.EAGAIN, "its holder was denied a lock that it had freed")
            if waiter.lock(wanted, is_waiting=True):
                return  # The holder has lost its lock. `Lockers` judges that.
            self._stopping.wait(_HOLD_S)
            holder.unlock(held)
            self._wait(name, waiter, wanted)

    def _wait(self, name: str, waiter: NfsMount, file: NfsFile) -> None:
        wait = Wait(name, freed_s=time.monotonic())
        self._history.waits.append(wait)
        try:
            while not waiter.lock(file, is_waiting=True):
                wait.refusals_s.append(time.monotonic())
                if self._stopping.wait(WAITER_RETRY_S):
                    return
        finally:
            wait.ended_s = time.monotonic()
        waiter.unlock(file)
