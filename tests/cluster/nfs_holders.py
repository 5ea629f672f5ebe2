# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS clients that keep their locks, or ask for them again and again."""

from __future__ import annotations

import itertools
import re
import threading
import time
from contextlib import ExitStack, closing
from typing import Self

from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.bed import EXPORT, Bed
from tests.cluster.handover import lock_node
from tests.cluster.nfs_stage import LIMIT_S, NfsClient, hears_udp

RANGE = (100, 50)
_serial = itertools.count()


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


def start_client(lab: Lab, host: str, machine: str) -> NfsClient:
    """Start a client that locks by UDP if the server's release allows that."""
    client = NfsClient(lab, host, machine)
    if not hears_udp():
        client.ask("over", "tcp")
    return client


def recorded_clients(bed: Bed, asked: str) -> set[str]:
    """The clients that are recorded as lock holders."""
    said = bed.cluster.tool(asked, "catdb", "ctdb_nfs.tdb").stdout
    pairs = re.findall(r'^key\(\d+\) = "client@([^"]+)"\n.*\n.*\n.*\ndata\((\d+)\)', said, re.MULTILINE)
    return {client for client, size in pairs if int(size)}


def story(bed: Bed) -> str:
    """The latest lines of all nodes' logs, shown if a test fails."""
    logs = [re.sub(r".*cannot connect to node.*\n", "", log_of(bed, host)) for host in bed.lab.nodes]
    lines = [line for log in logs for line in log.splitlines()[-40:]]
    return "\n".join(sorted(lines))


def log_of(bed: Bed, host: str) -> str:
    return bed.cluster.log(host).read_text(encoding="utf-8", errors="replace")


class Held:
    """A file with a range that the client `holder` has locked, not through the lock node's own address.

    The bed needs three nodes, three clients and `add_open_export`. As a context manager, the lock is held
    inside the block.
    """

    def __init__(self, bed: Bed) -> None:
        self._bed = bed
        self.lock_node = lock_node(bed)
        self.b, self.c = (host for host in bed.lab.nodes if host != self.lock_node)
        addresses = bed.holders()
        (self.address_b,), (self.address_c,) = addresses[self.b], addresses[self.c]

    def __enter__(self) -> Self:
        lab = self._bed.lab
        with ExitStack() as clients:
            self.holder = clients.enter_context(closing(start_client(lab, "c0", "holder")))
            self.thief = clients.enter_context(closing(start_client(lab, "c1", "thief")))
            # Servers can resolve this name.
            self.worker = clients.enter_context(closing(start_client(lab, "c2", "c2")))
            self.file: str = self.holder.ask("create", self.address_b, self._mount(), f"held{next(_serial)}")
            self.obtain(*RANGE)
            self._clients = clients.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        self._clients.close()
        print(story(self._bed))

    def _mount(self) -> str:
        """Mount. The daemon reports an address a moment before clients can reach it, so this tries again."""
        seen: list[object] = []

        def is_mounted() -> bool:
            seen.append(self.holder.ask("mount", self.address_b, EXPORT))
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
            raise AssertionError(f"{seen[-5:]}\n{story(self._bed)}") from None

    def told(self) -> int:
        """Wait for a notice from the address that the holder mounted, under its name.

        Returns the notice's state.
        """
        while True:
            notices = self.holder.ask("notices")
            assert notices, story(self._bed)
            for name, state, source in notices:
                assert name == source
                if name == self.address_b:
                    return int(state)

    def steal(self) -> tuple[object, ...]:
        return ("lock", self.address_c, self.file, RANGE[0] + 10, 10, False)

    def claim(self) -> tuple[object, ...]:
        return ("lock", self.address_b, self.file, *RANGE, True)
