# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader's monitoring loop. It corrects flags, and starts fencing and recoveries.

The leader polls all nodes each RecoverInterval, and immediately when its own state changes.

Source: docs/reference 7.9.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.fencing.fencing import Fencing
from ctdbpy.core.leader import recovery_triggers
from ctdbpy.core.leader.missing_nodes import waits_for_missing
from ctdbpy.core.leader.reachability import Reachability, reconnect_wait_s
from ctdbpy.core.leader.recovery_triggers import ClusterView, NodeView
from ctdbpy.core.leader.serving_alone import ServingAlone
from ctdbpy.core.membership.flap_damping import FlapDamping
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.model.node_history import SELF_REPORTED
from ctdbpy.core.model.roles import Term
from ctdbpy.core.procedures import Procedure, Promise, Runner
from ctdbpy.core.records.rosters import data_statuses, up_to_date
from ctdbpy.core.recovery.control_round import RecoveryError
from ctdbpy.core.recovery.generations import latest
from ctdbpy.core.recovery.joint_quorum import JointQuorum
from ctdbpy.core.recovery.run import Recovery
from ctdbpy.core.sites.remote_nodes import RemoteNodes
from ctdbpy.core.state import NOBODY, Peer, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import INVALID_GENERATION, Capability, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_RECOVERY_WANTED
from ctdbpy.wire.structures import NodeFlagChange, NodeMap, VnnMap, reason_text

#: A request to disable recoveries waits this long for the one in progress. Upstream's tools want an answer
#: within 10 s.
DISABLE_WAIT_S: Final = 5.0
#: A node that wants a recovery sends its leader at most this many bytes of the reason.
REASON_BYTES_MAX: Final = 512
#: With quorum = lock: the time that a leader needs to detect a host pause or a lost lock.
PAUSE_DETECTION_S: Final = 0.1
_POLL_CONTROLS = (Control.GET_NODEMAP, Control.GET_RECMODE, Control.GETVNNMAP, Control.GET_CAPABILITIES)


@dataclass(eq=False, repr=False)
class ClusterMonitor:
    """Polls all nodes and starts recoveries, while this node leads."""

    _state: State
    _runner: Runner
    _routing: ControlRouter
    _recovery: Recovery
    _remote: RemoteNodes
    _flap_damping: FlapDamping
    _reachability: Reachability
    _serving_alone: ServingAlone
    _fencing: Fencing
    _joint_quorum: JointQuorum

    def __post_init__(self) -> None:
        self._poll_procedure: Procedure[None] | None = None
        self._term: Term | None = None
        self._last_inputs: object = None
        self._disabled_until_s: float | None = None
        self._next_poll_at_s: float | None = None
        self._recovering = False
        #: By pnn: why other nodes have asked for the next recovery.
        self._peer_reasons: dict[int, str] = {}
        #: Done when the recovery in progress has ended.
        self._recovery_done: Promise[None] = Promise()
        #: This node's last request for a recovery: to which leader, why, and in which generation.
        self._last_request: tuple[int, str, int] = (NOBODY, "", INVALID_GENERATION)

    # -- disabling recoveries ---------------------------------------------------------------------

    async def disable_recoveries(self, seconds: int) -> bool:
        """Disable recoveries for this many seconds; 0 enables them again.

        Returns False if the recovery in progress does not end within DISABLE_WAIT_S.
        """
        if seconds and self._recovering:
            # Recoveries are frequent while nodes flap. Tools would otherwise have to ask repeatedly.
            await self._runner.with_timeout(self._recovery_done, DISABLE_WAIT_S, None)
            if self._recovering:
                return False
        self._disabled_until_s = self._state.now_s + seconds if seconds else None
        self._last_inputs = None
        return True

    @property
    def recoveries_enabled(self) -> bool:
        return self._disabled_until_s is None or self._state.now_s >= self._disabled_until_s

    # -- when to poll -----------------------------------------------------------------------------

    def reconcile(self) -> None:
        """Poll again if this node's state has changed. Stop if this node no longer leads."""
        state = self._state
        term = state.leadership.term if state.is_leader else None
        if term != self._term:
            # Nothing carries over into a new term, even if this node has won it within one step.
            self._term = term
            self._stop()
        if term is None:
            self._forward_recovery_request()
            return
        self._remote.reconcile(is_leader=True)
        inputs = (
            state.recmode,
            state.recovery_reason,
            tuple(node.flags for node in state.nodes),
            tuple(state.liveness.peers.items()),
            state.capabilities,
            state.generation,
            state.runstate,
            state.lock_is_unverified,
            self._remote.reason,
            self._joint_quorum.is_awaited,
        )
        if inputs != self._last_inputs:
            self._last_inputs = inputs
            self._next_poll_at_s = state.now_s
        if self._next_poll_at_s is not None and self._next_poll_at_s <= state.now_s:
            self._start_poll()

    def validate(self) -> None:
        """Assert that a leader always polls or will poll, that no other node does, and that polls recover."""
        state, is_polling = self._state, self._poll_procedure is not None
        assert self._term == (state.leadership.term if state.is_leader else None), self._term
        assert (is_polling or self._next_poll_at_s is not None) is state.is_leader
        assert self._recovering is (self._recovery.phase is not None), self._recovery.phase
        assert is_polling or not self._recovering

    def _stop(self) -> None:
        self._next_poll_at_s = self._last_inputs = None
        self._remote.reconcile(is_leader=False)
        self._reachability.reset()
        self._serving_alone.reset()
        self._joint_quorum.reset()
        if self._poll_procedure is not None:
            self._poll_procedure.cancel()
            self._poll_procedure = None
            self._finish_recovery()

    def _forward_recovery_request(self) -> None:
        """Tell the leader if this node wants a recovery, so that it need not wait for its next poll."""
        state = self._state
        request = (state.leader, state.recovery_reason, state.generation)
        if request == self._last_request:
            return
        self._last_request = request
        leader = state.peer(state.leader)
        if state.recovery_reason and leader is not None and leader.pnn != state.pnn and leader.is_connected:
            state.send_message(
                leader.pnn, SRVID_RECOVERY_WANTED, state.recovery_reason.encode()[:REASON_BYTES_MAX]
            )

    def on_recovery_request(self, pnn: int, reason: bytes) -> None:
        """A node asks for a recovery. Poll now: the poll finds it in recovery mode, and starts one."""
        self._remote.on_recovery_request(pnn)
        self._recovery.on_request(pnn)
        if self._state.is_leader and not self._recovering:
            self._last_inputs = None
            self._peer_reasons[pnn] = reason_text(reason[:REASON_BYTES_MAX].decode(errors="replace"))
        self._state.log(LogLevel.INFO, f"node {pnn} asks for a recovery")

    @property
    def deadline_s(self) -> float | None:
        """When to poll next."""
        return None if self._poll_procedure is not None else self._next_poll_at_s

    def wake(self, now_s: float) -> None:
        """Start a poll if one is due."""
        if self._next_poll_at_s is not None and now_s >= self._next_poll_at_s:
            self._start_poll()

    def _start_poll(self) -> None:
        if self._poll_procedure is None:
            self._next_poll_at_s = None
            self._poll_procedure = self._runner.spawn("look at the cluster", self._poll())

    async def _poll(self) -> None:
        state = self._state
        members, remote = self._node_flags(), self._remote.reason
        next_poll_s = state.now_s + self._interval_s
        if (nodes := await self._collect_views()) is not None:
            next_poll_s = (
                await self._execute(recovery_triggers.next_decision(self._cluster_view(nodes)), nodes)
                + state.now_s
            )
        self._poll_procedure = None
        # If the members changed during this poll, poll again at once.
        is_same = self._node_flags() == members and self._remote.reason in ("", remote)
        self._next_poll_at_s = max(next_poll_s, state.now_s) if is_same else state.now_s

    def _cluster_view(self, nodes: tuple[NodeView, ...]) -> ClusterView:
        state = self._state
        flapping = self._flap_damping.required_waits([node.pnn for node in nodes if node.is_active])
        serving = self._possibly_serving(nodes)
        return ClusterView(
            leader=state.pnn,
            nodes=tuple(
                replace(node, recovery_reason=self._peer_reasons.get(node.pnn, "")) for node in nodes
            ),
            active=frozenset(state.main_active()),
            members=frozenset(state.membership.admitted),
            flapping=tuple(flapping.items()),
            recoveries_enabled=self.recoveries_enabled,
            requested_reason=state.recovery_reason,
            remote_reason=self._remote.reason,
            quorum_reason=self._joint_quorum.recovery_reason() if self.recoveries_enabled else "",
            mesh_wait_s=0.0 if flapping else self._reachability.check(nodes),
            relink_wait_s=reconnect_wait_s(state),
            waits_for_missing=waits_for_missing(state, nodes, serving),
            remotes_are_stopped=self._remote.are_stopped,
            remote_lease_s=self._remote.lease_wait_s(),
            reclaim_reason=self._remote.reclaim_reason(),
            unfenced=self._fencing.lost(serving),
            # Upstream's ctdbd does not report its lock test; only a recovery can verify the lock there.
            lock_is_unverified=state.lock_is_unverified and state.profiles.keys() >= set(state.main_active()),
            may_be_stale=bool(self._recovery.stale.why_wait()),
            knows_members=state.has_majority or bool(state.membership.trusted_generations),
        )

    async def _execute(self, decision: recovery_triggers.Decision, nodes: tuple[NodeView, ...]) -> float:
        """Execute the decision. Returns the seconds until the next poll."""
        is_settled = isinstance(decision, recovery_triggers.Idle | recovery_triggers.Recover)
        if is_settled and await self._serving_alone.update_bans():
            return 0.0
        match decision:
            case recovery_triggers.Idle():
                return self._interval_s
            case recovery_triggers.RetryAfter(seconds):
                return seconds
            case recovery_triggers.BanFlapping(waits):
                await self._flap_damping.ban_nodes(dict(waits))
            case recovery_triggers.StopRemoteNodes(reason):
                await self._remote.stop(reason)
            case recovery_triggers.FenceNodes(pnns):
                await self._fence(pnns)
            case recovery_triggers.ReclaimRecords():
                await self._remote.reclaim()
            case recovery_triggers.Recover(reason, lmasters):
                self._recovering, self._recovery_done = True, Promise()
                self._state.membership.begin_recovery(self._possibly_serving(nodes))
                generations = {node.pnn: node.generation for node in nodes if node.is_active}
                is_done = await self._recovery.run(reason, lmasters, generations)
                self._finish_recovery()
                if is_done or not self._flap_damping.required_waits(self._state.main_active()):
                    return self._interval_s
        return 0.0

    async def _fence(self, lost: tuple[int, ...]) -> None:
        await self._fencing.wait_for_self_fence(lost)
        # Notify the storage driver first, since it may itself fence the nodes.
        await self._recovery.storage.announce(self._fencing.lost(lost))
        state, began_s = self._state, float("-inf")
        while state.policy.lock_is_quorum and state.now_s - began_s >= state.heartbeat_timeout_s:
            # In this mode no lease expiry stops a paused leader. If the leader detects a pause,
            # it steps down, which cancels this procedure. If it is paused during this wait, wait again.
            began_s = state.now_s
            await self._runner.sleep(PAUSE_DETECTION_S)
        if lost := self._fencing.lost(lost):
            await self._fencing.fence(lost)

    @property
    def _interval_s(self) -> float:
        return max(self._state.tunables.recover_interval, 1)

    def _finish_recovery(self) -> None:
        self._peer_reasons.clear()
        self._recovering = False
        self._recovery_done.resolve(None)

    def _node_flags(self) -> tuple[NodeFlag, ...]:
        return tuple(node.flags for node in self._state.nodes)

    # -- what the nodes report ------------------------------------------------------------------------

    async def _collect_views(self) -> tuple[NodeView, ...] | None:
        """Query the main site's nodes. None if one does not answer; link monitoring handles that."""
        state = self._state
        peers = [node for node in state.main_others() if node.is_connected]
        before = {node.pnn: node.flags for node in state.nodes}
        timeout_s = state.tunables.recover_timeout
        answers = {
            node.pnn: [self._routing.call(node.pnn, each, timeout_s=timeout_s) for each in _POLL_CONTROLS]
            for node in peers
        }
        views = [self._own_view()]
        maps: dict[int, NodeMap] = {}
        for node in peers:
            replies = await _await_replies(answers[node.pnn])
            try:
                nodemap, recmode, vnnmap, capabilities = replies
                if not (nodemap.is_good and vnnmap.is_good and capabilities.is_good) or recmode.status < 0:
                    raise ProtocolError(next((each.error for each in replies if each.error), "it refused"))
                maps[node.pnn] = NodeMap.unpack(nodemap.data)
                views.append(
                    _parse_view(node, maps[node.pnn], recmode.status, vnnmap.data, capabilities.data)
                )
            except (ProtocolError, ValueError) as reason:
                state.log(LogLevel.WARNING, f"cannot get the state of node {node.pnn}: {reason}")
                if state.is_recovering:
                    text = f"node {node.pnn} does not report its state: {reason}"
                    self._recovery.step_down.on_failure(RecoveryError(text, node.pnn))
                return None
        if [node.pnn for node in state.nodes] != list(before):
            # The nodes file has been loaded again meanwhile.
            return None
        for view in views[1:]:
            state.nodes[view.pnn].capabilities = view.capabilities
        # Skip a node if its flags have changed since it was asked: its answer is out of date.
        unchanged = [view for view in views if state.nodes[view.pnn].flags == before[view.pnn]]
        self._propagate_flags(unchanged, maps)
        return tuple(views)

    def _own_view(self) -> NodeView:
        state = self._state
        return NodeView(
            state.pnn,
            state.own.flags,
            state.recmode,
            state.generation,
            state.lmasters,
            state.capabilities,
            tuple((node.pnn, node.address) for node in state.nodes),
            frozenset(state.connected()),
        )

    def _possibly_serving(self, views: tuple[NodeView, ...]) -> set[int]:
        """Nodes that might still be serving, according to the newest vnnmap on any node.

        A newly started leader has no map of its own. Older maps do not count: they name nodes
        that were excluded later, and may be off for good reasons. Where a restart has lost the map,
        the stored pending fences remain.
        """
        newest = latest(view.generation for view in views if view.is_active)
        state = self._state
        # A leader that has served without a break also knows the members outside the map: nodes without the
        # LMASTER role.
        serving = (
            set(state.membership.may_serve)
            if state.membership.trusted_generations or state.generation == newest
            else set()
        )
        for view in views:
            if view.is_active and view.generation == newest != INVALID_GENERATION:
                serving.update(view.lmasters)
        if not state.membership.trusted_generations:
            serving |= _reported_unfenced(state)
        return serving

    def _propagate_flags(self, views: list[NodeView], maps: dict[int, NodeMap]) -> None:
        """Adopt the flags that each node reports for itself, and correct the nodes that disagree."""
        state = self._state
        for view in views:
            old = state.nodes[view.pnn].flags
            known = [node.flags for each in maps.values() for node in each.nodes if node.pnn == view.pnn]
            if view.pnn != state.pnn:
                state.set_flags(view.pnn, view.flags, SELF_REPORTED)
            if old != view.flags or any(flags != view.flags for flags in known):
                change = NodeFlagChange(view.pnn, int(view.flags), int(old)).pack()
                for pnn in state.connected():
                    if pnn not in (state.pnn, view.pnn, *state.sites.remote):
                        self._routing.call(pnn, Control.MODIFY_FLAGS, change)


def _reported_unfenced(state: State) -> set[int]:
    """The pending fences of the connected nodes. Those of a node that was left out are outdated."""
    present = data_statuses(state)
    profiles = (state.profiles.get(pnn) for pnn in up_to_date(present) or present)
    words = (word for each in profiles if each for word in each.get("unfenced").split())
    return {int(word) for word in words if word.isdecimal()}


def _parse_view(node: Peer, nodemap: NodeMap, recmode: int, vnnmap: bytes, capabilities: bytes) -> NodeView:
    own = next((each for each in nodemap.nodes if each.pnn == node.pnn), None)
    if own is None:
        raise ProtocolError("it is not in its own node map")
    vnn = VnnMap.unpack(vnnmap)
    return NodeView(
        node.pnn,
        NodeFlag(own.flags & 0x3F & ~NodeFlag.DISCONNECTED),
        RecoveryMode(recmode),
        vnn.generation,
        vnn.map,
        Capability(U32.unpack(capabilities) & Capability.DEFAULT),
        tuple((each.pnn, each.address.host) for each in nodemap.nodes),
        frozenset(each.pnn for each in nodemap.nodes if not each.flags & NodeFlag.DISCONNECTED),
    )


async def _await_replies(answers: list[Promise[ControlReply]]) -> list[ControlReply]:
    # A node answers in order. Waiting for its last answer first lets the procedure run once, not for each.
    await answers[-1]
    return [await answer for answer in answers]
