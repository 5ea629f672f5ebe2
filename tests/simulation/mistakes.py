# SPDX-License-Identifier: GPL-3.0-or-later
"""Deliberate mistakes in the code: each function puts one in place of the right code."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from ctdbpy.core.components import Components
from ctdbpy.core.effects import JobKind, StartJob, UpdateGuard
from ctdbpy.core.events import script_faults
from ctdbpy.core.failover import health_comparison
from ctdbpy.core.failover import takeover_run as run_of_addresses
from ctdbpy.core.failover.addresses import LocalAddresses
from ctdbpy.core.failover.allocation.tables import Assignment
from ctdbpy.core.failover.health_comparison import HealthComparison
from ctdbpy.core.failover.silence import AddressSilence
from ctdbpy.core.fencing import fencing
from ctdbpy.core.fencing.disk_heartbeat import DiskHeartbeatProtocol, Event, SelfFenceConfirmed
from ctdbpy.core.fencing.fencing import Fencing
from ctdbpy.core.fencing.shared_disk import SharedDisk
from ctdbpy.core.fencing.watchdogs import Watchdogs
from ctdbpy.core.inputs import Fenced, PeerState
from ctdbpy.core.leader.monitor import ClusterMonitor
from ctdbpy.core.membership.election.cluster_lock import ClusterLock
from ctdbpy.core.membership.election.lock_consistency import LockConsistency
from ctdbpy.core.membership.election.state_machine import Election
from ctdbpy.core.membership.flags import Flags
from ctdbpy.core.membership.flap_damping import FlapDamping
from ctdbpy.core.membership.graceful_leave import GracefulLeave
from ctdbpy.core.membership.lease import NodeLease
from ctdbpy.core.membership.links import PeerLinks
from ctdbpy.core.messaging.process_checks import ProcessChecks
from ctdbpy.core.messaging.requests import OK, ControlReply
from ctdbpy.core.model.facts import LockFacts, Membership
from ctdbpy.core.model.policies import Policy
from ctdbpy.core.node import Node
from ctdbpy.core.quorum import QuorumConfig
from ctdbpy.core.records.commits import Commits
from ctdbpy.core.records.freezes import Freezes
from ctdbpy.core.records.serving import EarlyServing
from ctdbpy.core.records.vacuum import Vacuum
from ctdbpy.core.recovery import run as recovery
from ctdbpy.core.recovery.continuity import Continuity
from ctdbpy.core.recovery.control_round import ControlRound
from ctdbpy.core.recovery.joint_quorum import JointQuorum
from ctdbpy.core.recovery.rebuild import Rebuild
from ctdbpy.core.recovery.run import Recovery
from ctdbpy.core.state import Client as CoreClient
from ctdbpy.core.state import Database, State
from ctdbpy.policy.comparison import Faults
from ctdbpy.sim.faults import intruders
from ctdbpy.sim.machine.addresses import SimAddresses
from ctdbpy.sim.machine.guards import SimGuard
from ctdbpy.sim.machine.jobs import MemoryWorkers
from ctdbpy.sim.machine.power import PowerSwitch
from ctdbpy.sim.machine.records import MemoryRecords
from ctdbpy.sim.workloads.clients import CounterClient
from ctdbpy.sim.workloads.pushes import HANDLES
from ctdbpy.store.bulk import pull
from ctdbpy.store.merge import MergeTable
from ctdbpy.store.tdb import Tdb
from ctdbpy.store.workers import job_runner
from ctdbpy.wire import packets
from ctdbpy.wire.constants import INVALID_GENERATION
from ctdbpy.wire.disk_slots import GivenUp, Slot
from ctdbpy.wire.extensions import CheckResult
from ctdbpy.wire.records import RecBuffer, RecordHeader


def without_invariants(patch: pytest.MonkeyPatch) -> None:
    """A node's own asserts would stop many mistakes before their checker could notice them."""
    patch.setattr(Node, "validate_fixed_point", lambda _self: None)
    patch.setattr(Components, "validate", lambda _self: None)


class KeepsTheFirstCopy(MergeTable):
    """The first node that is asked provides every record, even if another copy is newer."""

    def add(self, buffer: bytes, pnn: int) -> int:
        known = self.__dict__.setdefault("known", set())
        records = RecBuffer.unpack(buffer)
        fresh = tuple(each for each in records.records if each.key not in known)
        known.update(each.key for each in fresh)
        super().add(RecBuffer(records.db_id, fresh).pack(), pnn)
        return len(records.records)

    def add_local(self, tdb: Tdb, pnn: int, starts: bytes | None = None) -> int:
        return sum(self.add(buffer, pnn) for buffer in pull(tdb, db_id=0))


def merge_keeps_the_first(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(job_runner, "MergeTable", KeepsTheFirstCopy)


def push_stores_nothing(patch: pytest.MonkeyPatch) -> None:
    right = MemoryWorkers._parts

    def parts(self: MemoryWorkers, job: StartJob) -> Iterator[bytes]:
        if job.kind is JobKind.PUSH:
            yield len(RecBuffer.unpack(job.data).records).to_bytes(4, "little")
            return
        yield from right(self, job)

    patch.setattr(MemoryWorkers, "_parts", parts)


def recovery_never_ends(patch: pytest.MonkeyPatch) -> None:
    async def never(_self: Recovery, *_args: object) -> bool:
        return False

    patch.setattr(Recovery, "run", never)


def client_takes_what_is_not_its(patch: pytest.MonkeyPatch) -> None:
    right_try, right_unpack = CounterClient._attempt, RecordHeader.unpack

    def everything_is_mine(self: CounterClient) -> None:
        def unpack(data: bytes, offset: int = 0) -> RecordHeader:
            return replace(right_unpack(data, offset), dmaster=self.node.pnn)

        with patch.context() as inner:
            inner.setattr(RecordHeader, "unpack", staticmethod(unpack))
            right_try(self)

    patch.setattr(CounterClient, "_attempt", everything_is_mine)


def rsn_stays(patch: pytest.MonkeyPatch) -> None:
    right = MemoryRecords.feed_link

    def feed_link(self: MemoryRecords, link_id: int, data: bytes) -> None:
        fed = b""
        while data:
            size = packets.peek_length(data) or len(data)
            packet, data = data[:size], data[size:]
            decoded = packets.decode(packet)
            if isinstance(decoded, packets.ReqDmaster | packets.ReplyDmaster):
                decoded = replace(decoded, rsn=max(decoded.rsn - 2, 0))
                packet = decoded.encode()
            fed += packet
        right(self, link_id, fed)

    patch.setattr(MemoryRecords, "feed_link", feed_link)


def lease_is_ignored(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SimGuard, "lease_expired", lambda _self: False)
    patch.setattr(NodeLease, "suspend", lambda _self, _reason: None)


def minority_may_lead(patch: pytest.MonkeyPatch) -> None:
    right = SimGuard.update

    def tell(self: SimGuard, facts: UpdateGuard) -> None:
        right(self, replace(facts, needed=0))
        self._node.node.state.lease.is_held = True

    patch.setattr(SimGuard, "update", tell)
    patch.setattr(State, "has_majority", True)
    a_winner_needs_no_votes(patch)


def everybody_leads(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Election, "_winner", lambda self: self._state.pnn)
    patch.setattr(Election, "_on_announcement", lambda _self, _source, _data: None)
    a_winner_needs_no_votes(patch)


def a_winner_needs_no_votes(patch: pytest.MonkeyPatch) -> None:
    """A part of other mistakes. Alone it only deposes a live leader, which no checker forbids."""
    patch.setattr(Policy, "is_elected_by", lambda _self, _voters: True)


def generation_is_used_again(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Recovery, "_next_generation", lambda _self, _seen, _copies: 4711)


def lock_is_not_taken(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Policy, "needs_lock", False)
    patch.setattr(ClusterLock, "acquire", lambda _self: None)
    patch.setattr(ClusterLock, "_may_check", False)


def a_local_lock_need_not_be_shown(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LockFacts, "is_verified_shared", True)


def a_stalled_lock_is_trusted(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ClusterLock, "on_stalled", lambda _self, _stall: None)


def calls_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    def set_recovery(self: MemoryRecords, active: bool) -> None:
        if active:
            super(MemoryRecords, self).set_recovery(True)

    patch.setattr(MemoryRecords, "set_recovery", set_recovery)


def calls_wait_for_the_whole_recovery(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(EarlyServing, "_update_engine", lambda _self: None)


def commits_wait_for_the_whole_recovery(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("ctdbpy.core.records.commits.EARLY_COMMITS", "a feature that no node has")


def push_leaves_out_a_node(patch: pytest.MonkeyPatch) -> None:
    def set_push_targets(self: MemoryRecords, pnns: tuple[int, ...], older: tuple[int, ...]) -> None:
        super(MemoryRecords, self).set_push_targets(pnns[1:], older)

    patch.setattr(MemoryRecords, "set_push_targets", set_push_targets)


def recovery_ignores_copies(patch: pytest.MonkeyPatch) -> None:
    """Of the pushers' database, a node brings only the records that it owns into a recovery."""
    freeze = Freezes.freeze

    def drop_copies(self, database, **options):
        if database.name == HANDLES:
            tdb = self._state.records.tdb(database.db_id)
            for key, record in list(tdb.traverse()):
                if RecordHeader.unpack(record).dmaster != self._state.pnn:
                    tdb.delete(key)
        return freeze(self, database, **options)

    patch.setattr(Freezes, "freeze", drop_copies)


def ban_never_ends(patch: pytest.MonkeyPatch) -> None:
    right = Flags.ban
    patch.setattr(Flags, "ban", lambda self, seconds, *rest: right(self, seconds and 0xFFFFFFFF, rest[0]))


def failed_commit_is_acknowledged(patch: pytest.MonkeyPatch) -> None:
    right = Commits.commit

    async def commit(self: Commits, client: CoreClient, database: Database, buffer: bytes) -> ControlReply:
        await right(self, client, database, buffer)
        return OK

    patch.setattr(Commits, "commit", commit)


def stale_copies_count(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Rebuild, "_current_sources", lambda self, _db_id: list(self._nodes))


def unreachable_means_dead(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ProcessChecks, "_is_undecided", lambda _self, _pnn: False)


def answer_is_lost(patch: pytest.MonkeyPatch) -> None:
    """One of two hundred answers never reaches its client."""
    right = MemoryRecords.pop_client_output
    taken = 0

    def take_client(self: MemoryRecords, client_id: int) -> bytes:
        nonlocal taken
        data = right(self, client_id)
        taken += bool(data)
        return b"" if data and taken % 200 == 0 else data

    patch.setattr(MemoryRecords, "pop_client_output", take_client)


def suspended_for_ever(patch: pytest.MonkeyPatch) -> None:
    right = NodeLease.on_recovered
    patch.setattr(NodeLease, "on_recovered", lambda self: self._state.lease.suspended or right(self))


def addresses_outlive_the_lease(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SimAddresses, "_lease_left_s", lambda _self: None)
    patch.setattr(AddressSilence, "reason_to_begin", lambda _self: "")
    patch.setattr(LocalAddresses, "validate", lambda _self: None)


def sessions_outlive_a_recovery_without_their_node(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Continuity, "on_new_map", lambda _self, _generation: None)


def who_is_left_out_keeps_its_lease(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(NodeLease, "revoke_leases_except", lambda _self, _lmasters: 0.0)


def a_refused_address_is_offered_again_at_once(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LocalAddresses, "_is_backing_off", lambda _self, _entry: False)


def addresses_are_never_taken(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(run_of_addresses, "may_take", lambda _transfer, _released: False)


def _one_step_is_not_checked(patch: pytest.MonkeyPatch, skipped: CheckResult) -> None:
    right = HealthComparison._check_until

    async def ask(self, pnns, is_expected, presumed, faulty):
        if presumed is skipped:
            return dict.fromkeys(pnns, health_comparison._Checked(skipped))
        return await right(self, pnns, is_expected, presumed, faulty)

    patch.setattr(HealthComparison, "_check_until", ask)


def an_old_good_result_counts(patch: pytest.MonkeyPatch) -> None:
    _one_step_is_not_checked(patch, CheckResult.GOOD)


def an_old_bad_result_counts(patch: pytest.MonkeyPatch) -> None:
    _one_step_is_not_checked(patch, CheckResult.BAD)


def only_a_faultless_node_is_better(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Faults, "are_fewer_than", lambda _self, _other: False)


def a_check_ends_at_a_known_fault(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(script_faults, "is_every_node_faulty", lambda _state: False)


def unhealthy_nodes_keep_no_address(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Assignment, "keep_unplaced", lambda _self: None)


def nobody_is_fenced(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Fencing, "lost", lambda _self, _serving: ())


def who_is_silent_is_harmless(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(fencing, "_HARMLESS", (*fencing._HARMLESS, PeerState.SILENT))


def nobody_remembers_who_serves(patch: pytest.MonkeyPatch) -> None:
    nobody = property(lambda _self: set(), lambda _self, _serving: None)
    patch.setattr(Membership, "may_serve", nobody)


def fenced_once_is_fenced_for_ever(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Fencing, "_loss_id", lambda _self, _pnn: (0, 0.0))


def an_error_is_taken_for_a_yes(patch: pytest.MonkeyPatch) -> None:
    right = Fencing.on_result
    patch.setattr(Fencing, "on_result", lambda self, fenced: right(self, Fenced(fenced.pnn)))


def who_is_lost_in_a_recovery_is_passed_over(patch: pytest.MonkeyPatch) -> None:
    right = Recovery.run

    async def run(self: Recovery, *args: object) -> bool:
        with pytest.MonkeyPatch.context() as inner:
            inner.setattr(self, "_fencing", Unconcerned())
            return await right(self, *args)  # type: ignore[arg-type]

    patch.setattr(Recovery, "run", run)


class Unconcerned:
    """Reports that no node is ever lost."""

    def lost(self, _serving: set[int]) -> tuple[int, ...]:
        return ()


def a_leader_that_was_paused_fences(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(PowerSwitch, "may_fence", lambda _self, _node, _decided_s: True)


def a_minority_fences(patch: pytest.MonkeyPatch) -> None:
    minority_may_lead(patch)
    a_leader_that_was_paused_fences(patch)


def a_command_is_never_ended(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(PowerSwitch, "stop", lambda _self, _node, _pnn: None)


def a_watchdog_is_always_fed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SimGuard, "may_feed", lambda _self: True)


def a_watchdog_acts_at_once(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Watchdogs, "_time_until_reset", lambda _self, _pnn, _told: 0.0)


def a_lock_is_never_doubted(patch: pytest.MonkeyPatch) -> None:
    async def fence_at_once(self: ClusterMonitor, lost: tuple[int, ...]) -> None:
        await self._fencing.wait_for_self_fence(lost)
        if lost := self._fencing.lost(lost):
            await self._fencing.fence(lost)

    patch.setattr(ClusterLock, "on_paused", lambda _self, _seconds: None)
    patch.setattr(ClusterMonitor, "_fence", fence_at_once)


def each_node_goes_by_its_own_files(patch: pytest.MonkeyPatch) -> None:
    """As the first release did."""

    async def run(_self: JointQuorum, *_args: object) -> None:
        pass

    def by_files(right: Callable[..., None]) -> Callable[..., None]:
        def act(self: State, *args: object) -> None:
            right(self, *args)
            self.set_quorum_config(QuorumConfig(1, self.configured_rule))

        return act

    patch.setattr(JointQuorum, "adopt", run)
    patch.setattr(JointQuorum, "change", run)
    patch.setattr(JointQuorum, "recovery_reason", lambda _self: "")
    patch.setattr(State, "__init__", by_files(State.__init__))
    patch.setattr(State, "rebuild_nodes", by_files(State.rebuild_nodes))


def the_old_rule_is_not_asked(patch: pytest.MonkeyPatch) -> None:
    right = JointQuorum._next_config

    def following(self: JointQuorum, members: list[int]) -> QuorumConfig | None:
        found = right(self, members)
        return (
            found
            if found is None or found.next_rule is None
            else QuorumConfig(found.version, found.next_rule)
        )

    patch.setattr(JointQuorum, "_next_config", following)


def nodes_that_are_away_are_not_waited_for(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(JointQuorum, "_why_blocked", lambda _self, _own, _members: "")


def who_has_no_records_yet_counts(patch: pytest.MonkeyPatch) -> None:
    right = JointQuorum.adopt

    async def adopt(self: JointQuorum, asking: ControlRound) -> None:
        await right(self, asking)
        await self.change(asking, self._state.connected())

    patch.setattr(JointQuorum, "adopt", adopt)


def strangers_are_believed(patch: pytest.MonkeyPatch) -> None:
    """Signatures are not checked. A stranger that reads the network can then say anything."""
    patch.setattr(SimGuard, "_sign", lambda _self, _beats: None)


def any_caller_is_a_node(patch: pytest.MonkeyPatch) -> None:
    """Any host that connects with the address of a node is believed, as in the first release."""
    patch.setattr(intruders, "is_authenticated", lambda _own, _other, _client: True)


def who_shuts_down_just_ends(patch: pytest.MonkeyPatch) -> None:
    async def say(_self: GracefulLeave) -> None:
        pass

    patch.setattr(GracefulLeave, "leave", say)


def another_lock_is_as_good(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LockConsistency, "_distrust", lambda _self, _verdict, _evidence: None)


def a_leader_is_always_right(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LockConsistency, "_is_outvoted", lambda _self: False)


def any_disk_has_the_lock(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ClusterLock, "_record_file_system", lambda _self, _answer: None)


def who_is_left_out_stays_out(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LockConsistency, "_trust", lambda _self: None)


def nobody_waits(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(FlapDamping, "required_waits", lambda _self, _active: {})


def who_spoils_a_recovery_is_asked_again(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(FlapDamping, "on_failed_join", lambda _self, _pnn, _why, _cause: False)
    a_member_with_a_full_disk_is_asked_again(patch)


def a_member_with_a_full_disk_is_asked_again(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(FlapDamping, "on_disk_failure", lambda _self, _pnn, _why: False)


def refused_for_ever(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(PeerLinks, "admit", lambda _self, _pnn: False)


def a_stopped_node_is_not_asked_for_its_copies(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(recovery, "copies_to_merge", lambda _left, _copies, _worth: {})


def a_node_says_that_it_has_given_up(patch: pytest.MonkeyPatch) -> None:
    def answers(self: DiskHeartbeatProtocol) -> list[GivenUp]:
        return [
            GivenUp(pnn, request.number, peer.slot.boot)
            for pnn, peer in self._peers.items()
            for request in peer.slot.requests
            if request.target == self._pnn
        ]

    patch.setattr(DiskHeartbeatProtocol, "_answers", answers)


def an_old_answer_on_the_disk_counts(patch: pytest.MonkeyPatch) -> None:
    right = DiskHeartbeatProtocol._check_peer_slot

    def look_at(self: DiskHeartbeatProtocol, now_s: float, pnn: int, slot: Slot | None) -> list[Event]:
        events = right(self, now_s, pnn, slot)
        if slot is not None and any(answer.asker == self._pnn for answer in slot.answers):
            for number in [number for number, target in self._requests.items() if target == pnn]:
                del self._requests[number]
                events.append(SelfFenceConfirmed(number))
        return events

    patch.setattr(DiskHeartbeatProtocol, "_check_peer_slot", look_at)


def others_always_have_the_disk(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SharedDisk, "_has_better_peer", lambda _self, _own: True)


def a_node_goes_without_ranges(patch: pytest.MonkeyPatch) -> None:
    """As a node of an older release would."""
    _change_set_map(patch, lambda state: state.pnn != 1)


def a_remote_node_goes_without_ranges(patch: pytest.MonkeyPatch) -> None:
    _change_set_map(patch, lambda state: not state.own.is_remote)


def _change_set_map(patch: pytest.MonkeyPatch, may_have_ranges: Callable[[State], bool]) -> None:
    original = State.set_map

    def set_map(self, generation, lmasters, *, has_ranges=False):
        original(self, generation, lmasters, has_ranges=has_ranges and may_have_ranges(self))

    patch.setattr(State, "set_map", set_map)


def ranges_end_early(patch: pytest.MonkeyPatch) -> None:
    """Each vacuum run clears the node's table of ranges."""
    original = Vacuum.wake

    def wake(self, now_s):
        state = self._state
        if not state.is_recovering:
            state.records.set_map(INVALID_GENERATION, state.lmasters, False)
            state.records.set_map(state.generation, state.lmasters, state.has_ranges)
        original(self, now_s)

    patch.setattr(Vacuum, "wake", wake)
