# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules that must hold in every run. Each is a checker outside of the code under test.

The cluster calls the checkers when something happens. A checker that finds a broken rule raises `Violation`
with its name.

The promise for records: a change is safe while a member of the newest generation has a copy of it. If the
others continue without a node, its later changes are lost, as if it had died. What it has sent may still
arrive.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from ctdbpy.core.quorum import QuorumRule
from ctdbpy.core.state import FreezeState, Quorum
from ctdbpy.sim.checkers.history import Generation, RecordChange, RunHistory
from ctdbpy.sim.machine.locks import SimClusterLock
from ctdbpy.sim.machine.network import Network
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.workloads.clients import COUNTER, SimClient, number_in
from ctdbpy.sim.workloads.transactions import TXN_KEY
from ctdbpy.wire.arbiter import ArbiterStatus
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag, RecoveryMode, RunState, flag_names
from ctdbpy.wire.records import RecordHeader

#: When a paused host continues, its clients may change records for this long until its databases are frozen.
#: Only time in which the host runs counts.
FREEZE_GRACE_S: Final = 0.05
#: Two machines may answer for the same address for this long. Clients' ARP entries last longer.
DUPLICATE_IP_S: Final = 0.2
#: One bad node may keep the others from serving for this share of the time: a few recoveries of some 50 ms.
DOWNTIME_SHARE: Final = 0.02
#: Larger shares for faults that only show after a recovery has taken seconds.
DOWNTIME_SHARES: Final = {"hung_disk": 0.15, "loses_packets": 0.6}
#: A leader may count on nodes that sent a heartbeat within this time: a node that has died since may have
#: confirmed the lease before. PauseTolerance extends this time as it does the lease.
LIVENESS_WINDOW_S: Final = 0.6
#: A node may process another node's exit report this much later. Its own pauses do not count.
EXIT_REPORT_DELAY_S: Final = 10.0


class Violation(AssertionError):
    """A rule is broken. `checker` is the name of the checker that found it."""

    def __init__(self, checker: Checker, text: str) -> None:
        super().__init__(f"{checker.name}: {text}")
        self.checker = checker.name


class Checker:
    """The base of all checkers: its methods are called when something happens, and accept everything."""

    def __init__(self, history: RunHistory) -> None:
        self.history = history

    @property
    def name(self) -> str:
        """The checker's name in failures and in the table of mutants."""
        return type(self).__name__

    def fail(self, text: str) -> Violation:
        return Violation(self, text)

    def on_change(self, change: RecordChange) -> None:
        """A client has changed a record."""

    def on_new_generation(self, generation: Generation) -> None:
        """A client has changed a record in a new generation for the first time, or its recovery is done."""

    def on_recovered(self, generation: Generation) -> None:
        """The leader reports that the recovery to this generation is done."""

    def on_node_gone(self, node: SimNode) -> None:
        """A node has died or was stopped. Changes that only this node had are lost."""

    def on_joined(self, node: SimNode) -> None:
        """A remote node has begun to serve in the newest generation."""

    def on_shut_out(self, node: SimNode) -> None:
        """The main site begins to reclaim the records of a remote node, without a new generation."""

    def on_transaction_start(self, node: SimNode, value: int) -> None:
        """A client has the lock for a transaction, and has read that this one was the last."""

    def on_commit(self, node: SimNode, value: int) -> None:
        """A client on this node got the answer that its transaction is committed."""

    def on_disk_lost(self, node: SimNode) -> None:
        """A node that is off has got another disk."""

    def on_wipe(self) -> None:
        """A client begins to wipe the persistent database."""

    def on_exit_report(self, node: SimNode, target: SimNode) -> None:
        """The guard of `node` reports that the daemon of `target` has ended."""

    def on_addresses_changed(self, node: SimNode) -> None:
        """The public addresses that a machine answers for have changed."""

    def on_address_removal(self, node: SimNode, address: str) -> None:
        """The daemon of a node has a public address removed from its machine."""

    def on_fence_start(self, node: SimNode, target: SimNode) -> None:
        """A node starts the fence command for another one."""

    def on_vote(self, node: SimNode) -> None:
        """A node has got the arbiter's vote, or its renewal."""

    def on_disk_check(self, node: SimNode) -> None:
        """A node has checked the latency of the shared disk."""

    def on_power_off(self, node: SimNode, target: SimNode) -> None:
        """The power switch turns the machine `target` off, because `node` asked for it."""

    def check_final_state(self) -> None:
        """Called at the end of a run, when everything is repaired and the cluster has converged."""


class NoFalseExitReports(Checker):
    """A guard reports another node's daemon as exited only if it has exited."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By observer and node: for how long the observer had run when that node's daemon last ended.
        self._ended_s: dict[tuple[int, int], float] = {}

    def on_node_gone(self, node: SimNode) -> None:
        self._ended_s |= {(each.pnn, node.pnn): each.runtime_s for each in self.history.nodes}

    def on_exit_report(self, node: SimNode, target: SimNode) -> None:
        since_s = node.runtime_s - EXIT_REPORT_DELAY_S
        if target.is_up and self._ended_s.get((node.pnn, target.pnn), 0.0) < since_s:
            raise self.fail(f"n{node.pnn} believes that the daemon of n{target.pnn} has ended, but it runs")


class OneDmaster(Checker):
    """A record has only one dmaster among the nodes that serve it in the same generation."""

    def on_change(self, change: RecordChange) -> None:
        node, db_id = change.node, change.db_id
        generation = node.node.state.databases[db_id].generation
        for other in self.history.nodes:
            if other is node or not other.is_up or self.history.shut_out & {node.pnn, other.pnn}:
                continue
            database = other.node.state.databases.get(db_id)
            if (
                database is None
                or database.generation != generation
                or database.freeze is not FreezeState.THAWED
            ):
                continue
            header = other.records.tdb(db_id).read_header(change.key)
            if header is not None and header[1] == other.pnn:
                raise self.fail(
                    f"{change.key!r} is owned by n{node.pnn} and n{other.pnn} in generation {generation}"
                )

    def check_final_state(self) -> None:
        nodes = self.history.present
        keys = {(db_id, key) for node in nodes for db_id, key in volatile_keys(node)}
        for db_id, key in sorted(keys):
            owners = [
                node.pnn
                for node in nodes
                if (header := node.records.tdb(db_id).read_header(key)) and header[1] == node.pnn
            ]
            if len(owners) != 1:
                raise self.fail(f"{key!r} has owners {owners}, not one")


class NoLostWrites(Checker):
    """A client's change survives while a member has a copy of it, and a lost change does not come back.

    Keeps the lowest and the highest value that each counter may have. They differ after a node has died:
    changes that only this node had are lost, but those that it had sent may still arrive. The next generation
    decides which survive, and the values become equal again.
    """

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        self.lower_bounds: dict[tuple[int, bytes], int] = {}
        self.upper_bounds: dict[tuple[int, bytes], int] = {}
        self.changes = 0

    def on_change(self, change: RecordChange) -> None:
        key = (change.db_id, change.key)
        self.changes += 1
        if self.history.is_excluded(change.node):
            return
        self.upper_bounds[key] = self.upper_bounds.get(key, 0) + 1
        self.lower_bounds[key] = least = self.lower_bounds.get(key, 0) + 1
        if not least <= change.counter <= self.upper_bounds[key]:
            raise self.fail(
                f"the counter of {change.key!r} is {change.counter} on n{change.node.pnn}, "
                f"{least} to {self.upper_bounds[key]} changes were made"
            )

    def on_new_generation(self, generation: Generation) -> None:
        for db_id in {db_id for db_id, _ in self.lower_bounds}:
            survivors = self.history.survivors(db_id)
            self._limit_to(db_id, survivors)
            for each, most in self.upper_bounds.items():
                if each[0] == db_id:
                    held = (survivors or {each[1]: most}, *self.history.departed)
                    self.upper_bounds[each] = max(counters.get(each[1], 0) for counters in held)

    def on_node_gone(self, node: SimNode) -> None:
        for db_id in {db_id for db_id, _ in self.lower_bounds}:
            self._limit_to(db_id, self._best_copies(node, db_id))

    def on_shut_out(self, node: SimNode) -> None:
        self.on_node_gone(node)

    def check_final_state(self) -> None:
        for (db_id, key), least in self.lower_bounds.items():
            counters = [
                number_in(record)
                for node in self.history.present
                # If all nodes have been restarted, no client may have attached the database again yet.
                if db_id in node.node.state.databases
                if (record := node.records.tdb(db_id).fetch(key)) and len(record) > RecordHeader.SIZE
                if RecordHeader.unpack(record).dmaster == node.pnn
            ]
            most = self.upper_bounds[db_id, key]
            if not least <= max(counters, default=0) <= most:
                raise self.fail(f"{key!r} counts {counters} at rest, {least} to {most} changes were made")

    def _limit_to(self, db_id: int, survivors: Mapping[bytes, int]) -> None:
        for each in self.lower_bounds:
            if each[0] == db_id:
                self.lower_bounds[each] = min(self.lower_bounds[each], survivors.get(each[1], 0))

    def _best_copies(self, without: SimNode, db_id: int) -> dict[bytes, int]:
        """The highest counters on the other nodes, among those whose copies are of the latest generation."""
        found: list[tuple[int, SimNode]] = []
        for node in self.history.nodes:
            database = node.node.state.databases.get(db_id) if node.is_up else None
            if node is without or database is None or node.pnn in self.history.shut_out:
                continue
            if node.node.state.own.is_active and not database.is_invalid:
                found.append((self.history.order_of_copy(node, database.generation), node))
        latest = max((order for order, _ in found), default=-1)
        best: dict[bytes, int] = {}
        for order, node in found:
            if order == latest:
                for key in {key for each, key in self.lower_bounds if each == db_id}:
                    best[key] = max(best.get(key, 0), number_in(node.workers.committed(db_id, key)))
        return best


class RsnRises(Checker):
    """A record's rsn never falls within a generation, and rises when the record moves to another dmaster."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        self._last: dict[tuple[int, bytes], tuple[int, int, int]] = {}
        #: Records that were lost with a remote node. If no other node had data, vacuuming deletes them.
        self._lost: set[tuple[int, bytes]] = set()

    def on_shut_out(self, node: SimNode) -> None:
        self._lost |= {record for record, last in self._last.items() if last[2] == node.pnn}

    def on_change(self, change: RecordChange) -> None:
        if change.node.pnn in self.history.shut_out:
            return
        generation = change.node.node.state.databases[change.db_id].generation
        last = self._last.get((change.db_id, change.key))
        rsn = change.header.rsn
        self._last[change.db_id, change.key] = (generation, rsn, change.node.pnn)
        is_new = change.counter == 1 and (change.db_id, change.key) in self._lost
        self._lost.discard((change.db_id, change.key))
        if last is None or last[0] != generation or is_new:
            return
        if rsn < last[1] or (rsn == last[1] and change.node.pnn != last[2]):
            raise self.fail(
                f"{change.key!r} had rsn {last[1]} on n{last[2]}, now {rsn} on n{change.node.pnn}, "
                f"in generation {generation}"
            )


class OneLeader(Checker):
    """Only one node completes a recovery to a generation, and no other member leads then."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        self._done: dict[int, int] = {}

    def on_recovered(self, generation: Generation) -> None:
        earlier = self._done.setdefault(generation.number, generation.leader)
        if earlier != generation.leader:
            raise self.fail(
                f"generation {generation.number} was completed by n{earlier} and by n{generation.leader}"
            )
        for node in self.history.nodes:
            state = node.node.state if node.is_up and not node.is_blocked else None
            if state is None or node.pnn == generation.leader or node.pnn not in generation.members:
                continue
            if state.is_leader and state.generation == generation.number:
                raise self.fail(
                    f"n{generation.leader} and n{node.pnn} both lead generation {generation.number}"
                )


class LeaderHoldsLock(Checker):
    """If the cluster lock is the quorum, only the node that holds it completes a recovery.

    The only node of a main site may have a lock of its own: no other node can lead.
    """

    def __init__(self, history: RunHistory, lock: SimClusterLock) -> None:
        super().__init__(history)
        self._lock = lock

    def on_recovered(self, generation: Generation) -> None:
        quorum = self.history.nodes[generation.leader].quorum
        is_alone = sum(not node.is_remote for node in self.history.nodes) == 1
        if is_alone and self._lock.has_wrong_lock(generation.leader):
            return
        if quorum is Quorum.LOCK and not self._lock.believes_it_holds(generation.leader):
            raise self.fail(
                f"n{generation.leader} completed generation {generation.number} "
                f"without the cluster lock (its holder: {self._lock.holder})"
            )


class MajorityOnly(Checker):
    """If a majority is the quorum, a leader completes a recovery only while it reaches a majority.

    Stopped nodes count although they are no members. So do nodes that died within the last LIVENESS_WINDOW_S.
    """

    def __init__(self, history: RunHistory, network: Network) -> None:
        super().__init__(history)
        self._network = network

    def on_recovered(self, generation: Generation) -> None:
        leader = self.history.nodes[generation.leader]
        if not leader.node.state.quorum_config.needs_majority:
            return
        since_s = leader.world.now_s - LIVENESS_WINDOW_S - self.history.pause_allowance_s
        live_peers = [
            pnn for pnn in leader.peers if self._network.last_received_s(leader.pnn, pnn) >= since_s
        ]
        if not leader.node.state.quorum_config.is_met_by(
            (*self.history.votes_for(leader, since_s), *live_peers)
        ):
            raise self.fail(
                f"n{leader.pnn} completed generation {generation.number} with nodes "
                f"{sorted(generation.members)}, but has lately heard only {live_peers} of {len(leader.peers)}"
            )


class MinorityStops(Checker):
    """If the others continue without a node, that node does not change records any more.

    It must have stopped when their map was made. If the map still names the node, because it left later, it
    must have stopped when the recovery was done.
    """

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By pnn, for nodes that were left behind: the node's incarnation, and by which `runtime_s` it had to
        #: stop.
        self._excluded: dict[int, tuple[int, float]] = {}
        #: By pnn: the node's incarnation and its `runtime_s` at its last change.
        self._changed: dict[int, tuple[int, float]] = {}
        self._number: int | None = None

    def on_new_generation(self, generation: Generation) -> None:
        before, self._number = self._number, generation.number
        for node in self.history.nodes:
            if node.pnn in generation.members or not node.is_up:
                self._excluded.pop(node.pnn, None)
                continue
            known = self._excluded.get(node.pnn)
            # A remote node may have been readmitted without having changed a record since.
            state = node.node.state
            was_in = node.is_remote and state.generation == before and not state.is_recovering
            if (
                known is None
                or known[0] != node.incarnation
                or (was_in and node.pnn not in self.history.shut_out)
            ):
                is_mapped = node.pnn in generation.mapped
                began_s = node.runtime_s if is_mapped else generation.runtime_s.get(node.pnn, node.runtime_s)
                self._excluded[node.pnn] = (node.incarnation, began_s)
            last = self._changed.get(node.pnn)
            if last is not None and last[0] == node.incarnation:
                self._check(node, last[1])

    def on_shut_out(self, node: SimNode) -> None:
        self._excluded[node.pnn] = (node.incarnation, node.runtime_s)

    def on_change(self, change: RecordChange) -> None:
        node = change.node
        number = node.node.state.databases[change.db_id].generation
        newest = self.history.newest
        if newest is not None and number == newest.number and node.pnn not in self.history.shut_out:
            self._excluded.pop(node.pnn, None)
        self._changed[node.pnn] = (node.incarnation, node.runtime_s)
        if self._excluded:
            self._check(node, node.runtime_s)

    def _check(self, node: SimNode, runtime_s: float) -> None:
        left = self._excluded.get(node.pnn)
        if left is not None and left[0] == node.incarnation and runtime_s > left[1] + FREEZE_GRACE_S:
            raise self.fail(
                f"n{node.pnn} still changes records {runtime_s - left[1]:.3f} s of run time after the others "
                f"went on without it"
            )


class DurableTransactions(Checker):
    """Every node has the transactions that TRANS3_COMMIT acknowledged. All persistent databases are equal."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        self.acknowledged = 0

    def on_commit(self, node: SimNode, value: int) -> None:
        if node.quorum is Quorum.LOCK and self.history.is_excluded(node):
            return
        members = self.history.newest.members if self.history.newest else frozenset()
        if node.quorum is Quorum.MAJORITY and not self._is_majority(members, node):
            # Stopped nodes made up the majority, or a node has just died. The others may then continue
            # without the nodes that have this transaction.
            return
        self.acknowledged = max(self.acknowledged, value)

    def on_disk_lost(self, node: SimNode) -> None:
        copies = [each for node in self.history.nodes for each in node.local_disk.databases.values()]
        values = [
            COUNTER.unpack_from(each[TXN_KEY], RecordHeader.SIZE)[0] for each in copies if TXN_KEY in each
        ]
        self.acknowledged = min(self.acknowledged, max(values, default=0))

    def on_wipe(self) -> None:
        self.acknowledged = 0

    def _is_majority(self, members: Collection[int], node: SimNode) -> bool:
        """Whether the members are a majority without stopped nodes. The arbiter's vote for `node` counts."""
        state = node.node.state
        is_by_arbiter = state.arbiter.has_vote and not state.linked - state.sites.remote
        return len(members) * 2 > len(self.history.main) or is_by_arbiter

    def on_recovered(self, generation: Generation) -> None:
        values = [persistent_value(node) for node in self.history.nodes if node.pnn in generation.members]
        leader = self.history.nodes[generation.leader]
        is_by_lock = generation.began_by_lock or leader.quorum is Quorum.LOCK
        if is_by_lock or self.history.may_be_stale or not self._is_majority(generation.members, leader):
            # With a cluster lock, or if stopped nodes make up the majority, members may have missed
            # transactions.
            self.acknowledged = min(self.acknowledged, max(values, default=0))
        if values and min(values) < self.acknowledged:
            raise self.fail(
                f"transaction {self.acknowledged} was acknowledged; after generation {generation.number} "
                f"its members have {values}"
            )

    def check_final_state(self) -> None:
        contents = {node.pnn: persistent_content(node) for node in self.history.present}
        first = next(iter(contents.values()))
        for pnn, content in contents.items():
            if content != first:
                raise self.fail(f"the persistent database of n{pnn} has {content}, another node {first}")
        value = persistent_value(self.history.present[0])
        if value < self.acknowledged:
            raise self.fail(f"transaction {self.acknowledged} was acknowledged, {value} is the last at rest")


class Converges(Checker):
    """When everything is repaired, all nodes agree on one leader and one generation, and nothing waits."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: The node that has another lock than the others. They have to leave it out.
        self.wrong_lock_pnn: int | None = None

    def convergence_blockers(self) -> list[str]:
        """What keeps the cluster from converging, as texts."""
        blockers = []
        generations, leaders = set(), set()
        for node in self.history.present:
            if not node.is_up or node.is_blocked:
                blockers.append(f"n{node.pnn} is not up")
                continue
            state = node.node.state
            if node.pnn == self.wrong_lock_pnn:
                if state.own.is_active:
                    blockers.append(f"n{node.pnn} has another lock, but is still active")
                continue
            generations.add(state.generation)
            leaders.add(state.leader)
            if state.runstate is not RunState.RUNNING or state.recmode is not RecoveryMode.NORMAL:
                blockers.append(f"n{node.pnn} is {state.runstate.name}, {state.recmode.name}")
            if state.lease.suspended:
                blockers.append(f"n{node.pnn} is suspended: {state.lease.suspended}")
            counted = {node.pnn, *node.peers} - {each.pnn for each in self.history.nodes if each.is_remote}
            if state.quorum_config.rules != (
                QuorumRule.of(node.configured_quorum, tuple(sorted(counted)), node.arbiter),
            ):
                blockers.append(
                    f"n{node.pnn} follows {state.quorum_config.text!r}, but its files ask for another quorum"
                )
            if state.quorum_config.arbiter and not node.is_remote and self.wrong_lock_pnn is None:
                status = state.arbiter.status
                if status is not ArbiterStatus.READY or not state.arbiter.is_member:
                    blockers.append(
                        f"n{node.pnn} is not in the arbiter's roster, or sees it as {status.value}"
                    )
            for peer in state.nodes:
                if peer.flags and peer.pnn != self.wrong_lock_pnn and not peer.flags & NodeFlag.DELETED:
                    blockers.append(f"n{node.pnn} sees node {peer.pnn} with flags {flag_names(peer.flags)}")
            for each in node.public_addresses:
                hosts = [other.pnn for other in self.history.nodes if each.address in other.host.reachable]
                # If this node cannot have the address, another node that can misses it.
                if len(hosts) > 1 or not (hosts or node.host.refuses(each.address)):
                    blockers.append(f"{each.address} is on nodes {hosts}")
            for database in state.databases.values():
                waiting = node.records.queues(database.db_id)
                if waiting["recovery"] or waiting["late"]:
                    blockers.append(f"n{node.pnn} has waiting packets {waiting}")
                if database.freeze is not FreezeState.THAWED:
                    blockers.append(f"{database.name!r} on n{node.pnn} is {database.freeze.value}")
        if len(generations) > 1 or len(leaders) > 1:
            blockers.append(f"generations {sorted(generations)}, leaders {sorted(leaders)}")
        return blockers


class ClientsAnswered(Checker):
    """Every request of a client is answered, at the latest when everything is repaired."""

    def __init__(self, history: RunHistory, programs: list[SimClient]) -> None:
        super().__init__(history)
        self._programs = programs

    def check_final_state(self) -> None:
        waiting = [
            program for program in self._programs if program.is_alive and program.waiting_since_s is not None
        ]
        if waiting:
            first = waiting[0]
            raise self.fail(
                f"{len(waiting)} clients wait for an answer, one on n{first.node.pnn} for "
                f"{first.world.now_s - (first.waiting_since_s or 0.0):.1f} s"
            )


class OthersKeepServing(Checker):
    """One bad node, which flaps or cannot take part, does not keep the others from serving."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        self._sampled_s = 0.0
        self._downtime_s = 0.0
        self._share = DOWNTIME_SHARE

    def sample(self, kind: str, bad: SimNode, seconds: float) -> None:
        """Check whether all nodes but the bad one serve. The result counts for the last `seconds`."""
        self._share = DOWNTIME_SHARES.get(kind, DOWNTIME_SHARE)
        states = [node.node.state for node in self.history.nodes if node is not bad and not node.is_remote]
        self._sampled_s += seconds
        if any(state.is_recovering or state.lease.suspended for state in states):
            self._downtime_s += seconds

    def check_final_state(self) -> None:
        if self._downtime_s > self._share * self._sampled_s:
            raise self.fail(
                f"the other nodes did not serve for {self._downtime_s:.1f} of {self._sampled_s:.0f} s"
            )


class OneHost(Checker):
    """Two machines answer for one public address only for a moment. At rest all nodes know the right one."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By address: since when more than one machine answers for it.
        self._since_s: dict[str, float] = {}

    def on_addresses_changed(self, node: SimNode) -> None:
        now_s = node.world.now_s
        hosts: dict[str, list[int]] = {}
        for each in self.history.nodes:
            for address in each.host.reachable:
                hosts.setdefault(address, []).append(each.pnn)
        duplicates = {address: pnns for address, pnns in hosts.items() if len(pnns) > 1}
        for address, since_s in list(self._since_s.items()):
            if now_s - since_s > DUPLICATE_IP_S:
                raise self.fail(f"for {now_s - since_s:.3f} s two nodes have answered for {address}")
            if address not in duplicates:
                del self._since_s[address]
        for address in duplicates:
            self._since_s.setdefault(address, now_s)

    def check_final_state(self) -> None:
        if self._since_s:
            raise self.fail(f"two nodes answer for {sorted(self._since_s)}")
        for node in self.history.present:
            table = node.node.components.addresses.table
            for address, entry in table.entries.items():
                hosts = [each.pnn for each in self.history.nodes if address in each.host.reachable]
                # `Converges` checks that each address is served if a node can serve it.
                if (hosts or [UNKNOWN_PNN]) != [entry.pnn]:
                    raise self.fail(f"n{node.pnn} has {address} on node {entry.pnn}, but it is on {hosts}")


class NoStaleSessions(Checker):
    """If the others continue without a node, its addresses and sessions are gone before it serves again."""

    def __init__(self, history: RunHistory) -> None:
        super().__init__(history)
        #: By pnn: addresses that its host has had since the others continued without it.
        self._stale: dict[int, set[str]] = {}

    def on_new_generation(self, generation: Generation) -> None:
        for node in self.history.main:
            if node.pnn not in generation.members | generation.mapped and node.quorum is not Quorum.NONE:
                self._stale[node.pnn] = set(node.host.assigned)

    def on_addresses_changed(self, node: SimNode) -> None:
        if stale := self._stale.get(node.pnn):
            stale.intersection_update(node.host.assigned)

    def on_recovered(self, generation: Generation) -> None:
        if self.history.has_old_arbiter and len(generation.members) == 1:
            self._stale.pop(min(generation.members), None)
        for pnn in generation.members:
            if stale := self._stale.pop(pnn, set()) & self.history.nodes[pnn].host.assigned.keys():
                raise self.fail(f"n{pnn} was left out, and serves again with its sessions at {sorted(stale)}")


def volatile_keys(node: SimNode) -> Iterator[tuple[int, bytes]]:
    """The database and key of every record with data in a node's volatile databases."""
    for database in node.node.state.databases.values():
        if database.is_volatile:
            for key, record in node.records.tdb(database.db_id).traverse():
                if len(record) > RecordHeader.SIZE:
                    yield database.db_id, key


def persistent_content(node: SimNode) -> dict[bytes, bytes]:
    """The records of a node's persistent database, without headers."""
    for database in node.node.state.databases.values():
        if database.is_persistent:
            records = node.records.tdb(database.db_id).traverse()
            return {key: bytes(record[RecordHeader.SIZE :]) for key, record in records}
    return {}


def persistent_value(node: SimNode) -> int:
    """The number of the last transaction in a node's persistent database."""
    data = persistent_content(node).get(TXN_KEY, b"")
    return int(COUNTER.unpack(data)[0]) if len(data) == COUNTER.size else 0
