# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS clients that keep their locks, or ask for them again and again."""

from __future__ import annotations

import threading
import time

from ctdbpy.errors import LabError
from ctdbpy.lab import wait_until
from tests.cluster.nfs_stage import LIMIT_S, NfsClient, NfsCluster

RANGE = (100, 50)


class Repeated:
    """A client that repeats one request, and notes each answer and its time."""

    def __init__(self, client: NfsClient, *words: object) -> None:
        self.seen: list[tuple[float, object]] = []
        self._client = client
        self._words = words
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._work, daemon=True)
        self._thread.start()

    def _work(self) -> None:
        while not self._is_over.wait(0.1):
            self.seen.append((time.monotonic(), self._client.ask(*self._words)))

    def wait_for(self, answer: object) -> None:
        """Wait for this answer, from now on."""
        begin = len(self.seen)
        wait_until(f"'{answer}'", lambda: answer in self.answers(begin), timeout_s=2 * LIMIT_S)

    def answers(self, begin: int = 0) -> set[object]:
        """The different answers so far."""
        return {str(answer) for _when, answer in self.seen[begin:]}

    def stop(self) -> None:
        self._is_over.set()
        self._thread.join(2 * LIMIT_S)


class Held:
    """A file with a range that the client `holder` has locked, not through the lock node's own address."""

    def __init__(self, nfs: NfsCluster) -> None:
        self._nfs = nfs
        lock_node = nfs.lock_node()
        others = [host for host in nfs.lab.nodes if host != lock_node]
        self.lock_node, (self.b, self.c) = lock_node, others
        self.address_b, self.address_c = nfs.address_of(self.b), nfs.address_of(self.c)
        self.holder = nfs.client("c0", "holder")
        self.thief = nfs.client("c1", "thief")
        self.worker = nfs.client("c2", "c2")  # a name that servers can resolve
        root = self._mount()
        self.file: str = self.holder.ask("create", self.address_b, root, "held")
        self.obtain(*RANGE)

    def _mount(self) -> str:
        """Mount. The daemon reports an address a moment before clients can reach it, so this tries again."""
        seen: list[object] = []

        def is_mounted() -> bool:
            seen.append(self.holder.ask("mount", self.address_b, "/share"))
            return isinstance(seen[-1], str)

        try:
            wait_until("the share is mounted", is_mounted, timeout_s=LIMIT_S, pause_s=0.2)
        except LabError:
            raise AssertionError(f"mount fails: {seen[-1]}") from None
        return str(seen[-1])

    def obtain(self, offset: int, length: int) -> None:
        """Have the holder lock a range as soon as the grace period is over."""
        seen: list[object] = []

        def is_granted() -> bool:
            seen.append(self.holder.ask("lock", self.address_b, self.file, offset, length, False))
            return seen[-1] == "granted"

        try:
            wait_until("the lock is granted", is_granted, timeout_s=2 * LIMIT_S, pause_s=0.2)
        except LabError:
            raise AssertionError(f"{seen[-5:]}\n{self._nfs.story()}") from None

    def told(self) -> int:
        """Wait for a notice from the address that the holder mounted, under its name.

        Returns the notice's state.
        """
        while True:
            notices = self.holder.ask("notices")
            assert notices, self._nfs.story()
            for name, state, source in notices:
                assert name == source
                if name == self.address_b:
                    return int(state)

    def steal(self) -> tuple[object, ...]:
        return ("lock", self.address_c, self.file, RANGE[0] + 10, 10, False)

    def claim(self) -> tuple[object, ...]:
        return ("lock", self.address_b, self.file, *RANGE, True)
