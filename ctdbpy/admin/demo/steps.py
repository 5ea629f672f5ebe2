# SPDX-License-Identifier: GPL-3.0-or-later
"""The steps of `ctdbctl demo`, and what they check. The demo is a client of the daemons, as smbd is."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from typing import Final

from ctdbpy.admin.demo.cluster import NODES, SCRIPT, LoopbackCluster
from ctdbpy.admin.demo.result import CLIENT_TIMEOUT_S, DemoResult
from ctdbpy.admin.demo.screen import Screen
from ctdbpy.client import databases, records
from ctdbpy.client.addresses import addresses_of
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ClientError
from ctdbpy.waiting import attempts
from ctdbpy.wire.constants import DbFlag

PERSISTENT_DATABASE: Final = "accounts.tdb"
_VOLATILE_DATABASE: Final = "open_files.tdb"
_RECORD: Final = "report.odt"
_COMMITS_PER_NODE: Final = 5
#: For what no client waits for, such as a start. A busy machine needs much longer than a quiet one.
_SETTLE_TIMEOUT_S: Final = 300.0
_POLL_S: Final = 0.1


class Demo:
    """One run on a cluster whose daemons are not started yet."""

    def __init__(self, cluster: LoopbackCluster, screen: Screen) -> None:
        self._cluster = cluster
        self._screen = screen
        self._result = DemoResult()
        self._committed: dict[bytes, bytes] = {}

    def run(self) -> DemoResult:
        """Run all steps. Raises `CtdbpyError` if the demo cannot go on."""
        self._start()
        self._migrate_record()
        self._commit_on_each_node()
        self._fail_event_script()
        victim = self._kill_leader()
        self._restart(victim)
        return self._result

    def _start(self) -> None:
        self._screen.step(f"Three daemons start on loopback, with their files in {self._cluster.directory}")
        for pnn in NODES:
            self._cluster.start(pnn)
        self._wait_balanced()
        self._screen.log(f"a majority has elected node {self._leader()} as the leader")

    def _migrate_record(self) -> None:
        self._screen.step("A record moves to the node that locks it, as Samba's record of an open file does")
        route = [*NODES, NODES[0]]
        owners = []
        count = 0
        for pnn in route:
            owner, count = self._increment_record(pnn)
            owners.append(owner)
            self._screen.log(f"a client of node {pnn} counts to {count} in '{_RECORD}'; node {owner} owns it")
        self._result.add(
            "a record that changed its owner",
            f"has {count} of {len(route)} changes",
            owners == route and count == len(route),
        )

    def _commit_on_each_node(self) -> None:
        self._screen.step("Transactions commit on all nodes, as for Samba's passwords")
        for pnn in NODES:
            for _ in range(_COMMITS_PER_NODE):
                self._commit(pnn)
            self._screen.log(f"a client of node {pnn} has committed {_COMMITS_PER_NODE} transactions")
        self._check_commits("commits, read on all nodes")

    def _fail_event_script(self) -> None:
        self._screen.step("An event script fails on one node, and its public address moves")
        victim = NODES[-1]
        began_s = time.monotonic()
        self._cluster.fault_file(victim).touch()
        self._screen.log(f"the health check of {SCRIPT} fails on node {victim} from now on")
        self._wait_for_takeover(victim)
        self._result.add_wait("the address of an unhealthy node moved after", time.monotonic() - began_s)
        self._cluster.fault_file(victim).unlink()
        self._screen.log(f"{SCRIPT} succeeds again")
        self._wait_balanced()

    def _kill_leader(self) -> int:
        self._screen.step("The leader is killed right after a commit")
        victim = self._leader()
        self._commit(victim)
        began_s = time.monotonic()
        self._cluster.kill(victim)
        survivor = self._cluster.running[0]
        self._screen.log(f"node {victim} has got SIGKILL; a client of node {survivor} begins a transaction")
        self._commit(survivor)
        self._result.add_wait("a commit after the leader's death waited", time.monotonic() - began_s)
        self._screen.log(f"the transaction has committed, and node {self._leader()} leads")
        self._wait_for_takeover(victim)
        self._check_commits("commits, read on the two other nodes")
        return victim

    def _restart(self, pnn: int) -> None:
        self._screen.step(f"Node {pnn} starts again, and gets the commit that it has missed")
        self._cluster.start(pnn)
        self._wait_balanced()
        self._check_commits("commits, after the killed node's return")

    # -- databases --------------------------------------------------------------------------------

    def _increment_record(self, pnn: int) -> tuple[int, int]:
        """Add one to the volatile record, through this node. Returns its dmaster and its new value."""
        with self._cluster.connect(pnn) as connection:
            database = databases.attach(connection, _VOLATILE_DATABASE, DbFlag(0))
            with (
                closing(databases.open_file(connection, database)) as tdb,
                records.locked(connection, tdb, database, _RECORD.encode()) as record,
            ):
                count = int(record.value or b"0") + 1
                record.store(str(count).encode())
                return record.header.dmaster, count

    def _commit(self, pnn: int) -> None:
        key = f"user{len(self._committed):02}".encode()
        value = f"added through node {pnn}".encode()

        def commit() -> bool:
            with self._cluster.connect(pnn) as connection:
                database = databases.attach(connection, PERSISTENT_DATABASE, DbFlag.PERSISTENT)
                with Transaction(connection, database, limit_s=CLIENT_TIMEOUT_S) as transaction:
                    transaction.store(key, value)
            return True

        self._wait_until(f"node {pnn} commits a transaction", commit, CLIENT_TIMEOUT_S)
        self._committed[key] = value

    def _check_commits(self, label: str) -> None:
        lost: set[bytes] = set()
        total = len(self._committed)
        for pnn in self._cluster.running:
            with self._cluster.connect(pnn) as connection:
                database = databases.attach(connection, PERSISTENT_DATABASE, DbFlag.PERSISTENT)
                with Transaction(connection, database, readonly=True) as transaction:
                    found = transaction.fetch_all()
            missing = {key for key, value in self._committed.items() if found.get(key) != value}
            self._screen.log(f"the copy of node {pnn} has {total - len(missing)} of {total} commits")
            lost |= missing
        self._result.add(label, f"{total}, {len(lost)} lost", not lost)

    # -- nodes and addresses ----------------------------------------------------------------------

    def _leader(self) -> int:
        with self._cluster.connect(self._cluster.running[0]) as connection:
            leader = Cluster(connection).leader(CLIENT_TIMEOUT_S)
        if leader is None:
            raise TimeUp(f"cannot find the leader: none was elected within {CLIENT_TIMEOUT_S:g} s")
        return leader

    def _holders(self) -> dict[str, int]:
        """Return the node of each public address that a running node serves."""
        holders = {}
        for pnn in self._cluster.running:
            with self._cluster.connect(pnn) as connection:
                for each in addresses_of(connection, pnn):
                    if each.pnn == pnn:
                        holders[each.address.host] = pnn
        return holders

    def _wait_balanced(self) -> None:
        def is_balanced() -> bool:
            with self._cluster.connect(NODES[0]) as connection:
                are_healthy = not any(node.flags for node in Cluster(connection).nodes())
            return are_healthy and set(self._holders().values()) == set(NODES)

        self._wait_until("each node is healthy and has an address", is_balanced, _SETTLE_TIMEOUT_S)
        self._screen.log("all nodes are healthy")
        self._show_holders()

    def _wait_for_takeover(self, victim: int) -> None:
        def is_taken_over() -> bool:
            holders = self._holders()
            return len(holders) == len(NODES) and victim not in holders.values()

        self._wait_until(f"another node has the address of node {victim}", is_taken_over, CLIENT_TIMEOUT_S)
        self._show_holders()

    def _show_holders(self) -> None:
        holders = sorted(self._holders().items())
        self._screen.log(", ".join(f"{address} is on node {pnn}" for address, pnn in holders))

    def _wait_until(self, claim: str, probe: Callable[[], bool], timeout_s: float) -> None:
        """Poll until `probe` is true. A daemon that starts or recovers may refuse it meanwhile."""
        reason = ""
        for _ in attempts(_POLL_S, timeout_s):
            self._cluster.check_daemons()
            try:
                if probe():
                    return
                reason = ""
            except ClientError as error:
                reason = f" ({error})"
        raise TimeUp(f"cannot wait longer until {claim}: not so within {timeout_s:g} s{reason}")
