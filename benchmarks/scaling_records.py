# SPDX-License-Identifier: GPL-3.0-or-later
"""What a recovery costs with the same records on more nodes: the part `records` of `benchmarks/scale`.

Each node owns an equal share. One is stopped, and joins again. That is measured twice: with new records, and
after `ctdb recover` has left an old copy of each on every node.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing

from benchmarks.questions import WALK_LIMIT_S, Figures, check_records
from benchmarks.report import Table, Target
from benchmarks.side import Side
from benchmarks.views import Pipe, View, Views

#: With key and header, three such records are as large as those of an open file with a lease.
RECORD_BYTES = 218
DATABASE = "scale.tdb"
LIMIT_S = 600
#: Time for the last packets and reports of a recovery.
SETTLE_S = 0.5
EVENTS = {"stop": "stop", "join": "continue"}


class Subject:
    """A cluster with records. The leader and one more node are observed."""

    def __init__(self, side: Side, records: int, cleanup: ExitStack) -> None:
        self._side = side
        self._share = records // len(side.nodes)
        self._changes = 0
        self._leader = side.cluster.leader()
        self._bystander, *_, self._leaving = (host for host in side.lab.nodes if host != self._leader)
        self._observed = [self._leader, self._bystander]
        self._views = cleanup.enter_context(closing(Views(side.lab, "--every-ms", "20", "--memory")))
        for host in self._observed:
            self._views.start(host)
        # Otherwise ctdbd waits ten seconds between two recoveries, and gives up a large one.
        side.set_tunable("RerecoveryTimeout", 1)
        side.set_tunable("RecoverTimeout", LIMIT_S)
        # As in a drain.
        side.cluster.tool(self._leaving, "disable")
        side.all("attach", name=DATABASE)

    def spread(self) -> None:
        """Have each node change its share of the records."""
        side, count = self._side, len(self._side.nodes)
        side.all("connect", clients=20, keys=self._share * count, size=RECORD_BYTES, seed=1)
        orders = [
            {"first": pnn * self._share, "count": self._share, "timeout_s": WALK_LIMIT_S}
            for pnn in range(count)
        ]
        self._changes += sum(answer["changes"] for answer in side.each("walk", orders))
        side.all("disconnect")

    def copy_to_all(self) -> None:
        self._run(self._leader, "recover")

    def measure(self) -> Figures:
        """For each event, the bytes of the busiest node in its busier direction, and a client's wait."""
        figures, began_ns = {}, time.monotonic_ns()
        argv = ["-m", "benchmarks.waiter", DATABASE, "--keys", "1000000", "--seed", str(began_ns)]
        with closing(
            Pipe(self._side.lab, self._bystander, [*argv, "--pause-ms", "20"], "waiter.log")
        ) as waiter:
            for event, command in EVENTS.items():
                time.sleep(4 * SETTLE_S)
                waiter.read()
                before = self._port_bytes()
                self._run(self._leaving, command)
                moved = [after - earlier for after, earlier in zip(self._port_bytes(), before, strict=True)]
                figures[f"{event} MB"] = max(moved) / 1e6
                figures[f"{event} wait s"] = (
                    max(json.loads(line)["longest_us"] for line in waiter.read()) / 1e6
                )
        figures["peak MiB"] = max(self._views.peak_kib(host, began_ns) for host in self._observed) / 1024
        return figures

    def check(self) -> None:
        check_records(self._side, self._share * len(self._side.nodes), self._changes)

    def _run(self, host: str, command: str) -> None:
        """Run a command of `ctdb`, and wait for the recovery."""
        views = self._views
        views.wait(
            "the nodes serve", self._observed, lambda view: view.is_normal, time.monotonic_ns(), LIMIT_S
        )
        old, asked_ns = views.now(self._leader).generation, time.monotonic_ns()
        self._side.lab.run(host, ["ctdb", command, "-T", str(LIMIT_S)], timeout_s=LIMIT_S, check=False)

        def is_done(view: View) -> bool:
            return view.is_normal and view.generation != old

        views.wait("the recovery is done", self._observed, is_done, asked_ns, LIMIT_S)
        time.sleep(SETTLE_S)

    def _port_bytes(self) -> list[int]:
        """What each private port has received and sent."""
        counters = []
        for host in self._side.lab.nodes:
            (link,) = json.loads(self._side.lab.shell(host, "ip -json -statistics link show priv0"))
            counters += [link["stats64"][way]["bytes"] for way in ("rx", "tx")]
        return counters


def _measure(daemon: str, nodes: int, records: int) -> tuple[Figures, Figures]:
    side = Side(daemon, nodes=nodes)
    with side.lab, ExitStack() as cleanup:
        side.start_cluster()
        for worker in side.nodes:
            cleanup.callback(worker.close)
        subject = Subject(side, records, cleanup)
        subject.spread()
        new = subject.measure()
        subject.copy_to_all()
        subject.spread()
        copied = subject.measure()
        if daemon == "ctdbpy":
            # ctdbd may lose the last changes of a stopped node.
            subject.check()
        return new, copied


def ask(daemons: Sequence[str], sizes: Sequence[int], records: int, rounds: int) -> Iterator[Table]:
    """Measure each daemon on each number of nodes, one cluster at a time."""
    targets = [
        Target("ctdbpy 16", f"{event} MB", ratio, at_least=False, reference=reference)
        for event in EVENTS
        for ratio, reference in ((1.5, "ctdbpy 3"), (0.05, "debian 16"))
    ]
    new = Table(f"{records:,} new records, by daemon and number of nodes", targets, subject="new")
    copied = Table("the same, with an old copy of each record on every node", targets, subject="copied")
    for _ in range(rounds):
        results = {
            f"{daemon} {nodes}": _measure(daemon, nodes, records) for daemon in daemons for nodes in sizes
        }
        new.add({name: figures[0] for name, figures in results.items()})
        copied.add({name: figures[1] for name, figures in results.items()})
    yield from (new, copied)
