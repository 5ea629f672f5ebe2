# SPDX-License-Identifier: GPL-3.0-or-later
"""Links to the other nodes, and the keepalives that go over them.

Source: docs/reference 7.2.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core import inputs
from ctdbpy.core.effects import Connect, Disconnect, LogLevel, ReadNodes, SendKeepalive
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.membership.flap_damping import FlapDamping
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import PendingRequests, Promise
from ctdbpy.core.quorum import format_nodes
from ctdbpy.core.state import ALIVE, DEAD, State
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.extensions import FLAGS
from ctdbpy.wire.link_security import LinkStates
from ctdbpy.wire.srvids import SRVID_REMOTE_LOST

#: A link that was refused because of the node's version is retried after this time, or when it restarts.
REFUSED_S: Final = 60.0

_DEATHS: Final = {
    PeerState.SILENT: codes.NODE_SILENT,
    PeerState.STALLED: codes.NODE_STALLED,
    PeerState.GONE: codes.NODE_EXITED,
}
_MTU_HINT: Final = "set the same MTU on the private interfaces of the nodes and on their switch ports"


class PeerLinks:
    """The links to all other nodes. One without any packet for KeepaliveLimit intervals is closed."""

    def __init__(self, state: State, routing: ControlRouter, flap_damping: FlapDamping) -> None:
        self._state = state
        self._flap_damping = flap_damping
        self._routing = routing
        #: When the next keepalives are due.
        self.deadline_s: float | None = None
        self._reads: PendingRequests[inputs.NodesRead] = PendingRequests()
        #: By pnn: number of packets at the last check, and for how many intervals it has not changed.
        self._packet_counts: dict[int, tuple[int, int]] = {}
        #: Nodes that were refused because they run another version.
        self._refused: set[int] = set()

    def begin(self) -> None:
        """Connect to every other node."""
        for node in self._state.others():
            self._state.emit(Connect(node.pnn, node.address))
        self._arm()

    def link_up(self, pnn: int) -> None:
        """The link to a node is up."""
        node = self._state.peer(pnn)
        if node is None or node.flags & NodeFlag.DELETED:
            return
        state = self._state
        state.liveness.was_ever_linked = True
        state.liveness.late.pop(pnn, None)
        state.liveness.powered_off.pop(pnn, None)
        state.liveness.linked_since_s[pnn] = state.now_s
        state.liveness.link_broken_since_s.pop(pnn, None)
        if state.liveness.peers.get(pnn) in DEAD:
            # What the guard saw before is out of date: the node was restarted, or the network was repaired.
            state.liveness.peers[pnn] = PeerState.UNKNOWN
        state.set_flags(pnn, node.flags & ~NodeFlag.DISCONNECTED, codes.LINK_UP())
        state.leaving.discard(pnn)
        self._flap_damping.link_up(pnn)
        self._locate_mtu_fault()
        if (
            node.is_active
            and not state.is_inactive
            and not state.is_recovering
            and pnn in state.membership.admitted
        ):
            # Packets between the two nodes were lost since the last recovery, so another one is needed. If
            # the node only joins, the leader begins one when it is ready, and interrupts no node before.
            state.request_recovery(f"the link to node {pnn} is up again")

    def link_down(self, pnn: int, reason: Condition) -> None:
        """The link to a node broke: fail the controls sent to it, and mark it disconnected and unhealthy."""
        node = self._state.peer(pnn)
        if node is None or node.flags & (NodeFlag.DISCONNECTED | NodeFlag.DELETED):
            return
        was_active = node.is_active
        self._state.liveness.link_broken_since_s[pnn] = self._state.now_s
        self._flap_damping.link_down(pnn)
        flags = node.flags | NodeFlag.DISCONNECTED | NodeFlag.UNHEALTHY
        if pnn in self._state.leaving:
            # It was stopped only for its shutdown (`GracefulLeave`), and will not be after a restart.
            flags &= ~NodeFlag.STOPPED
        is_mtu = pnn in self._state.liveness.mtu_faults
        self._state.set_flags(pnn, flags, self._mtu_condition([pnn]) if is_mtu else reason)
        self._locate_mtu_fault()
        self._packet_counts.pop(pnn, None)
        self._routing.node_gone(pnn)
        if node.is_remote or self._state.own.is_remote:
            self._on_wan_link_down(pnn, reason)
            return
        takes_part = self._state.is_recovering or pnn in self._state.membership.admitted
        if was_active and takes_part and not self._state.is_inactive and not self._is_excluded(pnn):
            # Packets in flight are lost, however quickly the link returns. Calls that wait for them are
            # repeated only in a new generation.
            self._state.request_recovery(f"the link to node {pnn} broke: {reason}")

    def _on_wan_link_down(self, pnn: int, reason: Condition) -> None:
        """A remote member has lost packets. The main site serves on until the leader is ready to recover."""
        state = self._state
        text = f"the link between nodes {state.pnn} and {pnn} broke: {reason}"
        if state.own.is_remote:
            if not state.is_recovering and pnn in state.sites.members | state.membership.admitted:
                state.request_recovery(text)
        elif pnn in state.sites.members and state.is_following:
            state.send_message(state.leader, SRVID_REMOTE_LOST, U32.pack(pnn))

    def _is_excluded(self, pnn: int) -> bool:
        """True if the recovery in progress already continues without this node."""
        state = self._state
        return state.is_recovering and state.membership.map_is_new and pnn not in state.membership.members

    def on_peer_state(self, event: inputs.PeerStateChanged) -> Condition | None:
        """The guard reports a new state of a node. Returns why the link to it has to be closed, or None."""
        state = self._state
        node = state.peer(event.pnn)
        if node is None or event.pnn == state.pnn or node.flags & NodeFlag.DELETED:
            return None
        before = state.liveness.peers.get(event.pnn, PeerState.UNKNOWN)
        state.liveness.peers[event.pnn] = event.state
        if state.liveness.late.pop(event.pnn, None) is not None and before is event.state is PeerState.LIVE:
            state.record_pause(event.pnn, state.now_s - state.liveness.quiet_since_s[event.pnn])
        if event.state is PeerState.SILENT:
            state.liveness.quiet_since_s.setdefault(event.pnn, state.now_s - state.heartbeat_timeout_s)
        else:
            state.liveness.powered_off.pop(event.pnn, None)
        if event.state not in (PeerState.SILENT, PeerState.UNKNOWN):
            state.liveness.quiet_since_s.pop(event.pnn, None)
        is_dead = event.state in DEAD
        if before not in ALIVE and event.state in ALIVE:
            state.liveness.live_since_s[event.pnn] = state.now_s
            if event.pnn in self._refused:
                # It may have been restarted with another version.
                state.emit(Connect(event.pnn, node.address))
        if event.state is not before:
            level = LogLevel.WARNING if is_dead else LogLevel.INFO
            state.log(level, f"node {event.pnn} is {event.state.value}: {event.text}")
        if not is_dead or not node.is_connected:
            return None
        return event.condition or _DEATHS[event.state]()

    def on_heartbeats_blocked(self, event: inputs.HeartbeatsBlocked) -> None:
        """UDP heartbeats of a node are blocked, or arrive again."""
        state = self._state
        blocked = state.liveness.blocked
        condition = partial(codes.HEARTBEATS_BLOCKED, port=event.port, node=state.pnn)
        if event.is_blocked:
            blocked.add(event.pnn)
            state.log(LogLevel.WARNING, condition(peers=[event.pnn]).text)
        elif event.pnn in blocked:
            blocked.discard(event.pnn)
            text = f"UDP port {event.port} is open again between node {event.pnn} and node {state.pnn}"
            state.log(LogLevel.NOTICE, text)
        state.set_warning("heartbeats", condition(peers=blocked) if blocked else None)

    def on_security_changed(self, states: LinkStates) -> None:
        """The TLS state of links has changed. Warn about links that are refused for lack of TLS."""
        state = self._state
        before = dict(state.link_states.refused)
        state.link_states = states
        now = dict(states.refused)
        for pnn in sorted(before.keys() | now.keys()):
            why = now.get(pnn)
            refusal = codes.LINK_REFUSED(peer=pnn, why=why) if why else None
            state.set_warning(f"link with node {pnn}", refusal)

    # -- large packets ------------------------------------------------------------------------------

    def on_mtu_fault(self, event: inputs.MtuFaultChanged) -> None:
        """Large packets between a node and this one are lost, or pass again."""
        state, pnn, faults = self._state, event.pnn, self._state.liveness.mtu_faults
        node = state.peer(pnn)
        if node is None:
            return
        before = self._mtu_condition([pnn]) if pnn in faults else None
        if event.fault is None:
            faults.pop(pnn, None)
        else:
            faults[pnn] = event.fault
        fault = self._mtu_condition([pnn]) if pnn in faults else None
        if fault != before:
            resolved = (
                f"probes no longer show that large packets between nodes {state.pnn} and {pnn} are lost"
            )
            state.log(
                LogLevel.ERROR if fault else LogLevel.NOTICE, f"{fault}; {_MTU_HINT}" if fault else resolved
            )
            if not node.is_connected:
                reason = fault or codes.LINK_BROKEN(error="its link is down")
                state.history.replace_reason(
                    state.wall_us, FLAGS, pnn, NodeFlag.DISCONNECTED, node.flags, reason
                )
            if fault and state.recovery_reason.startswith(broke := f"the link to node {pnn} broke: "):
                # The other node closed the link, and has said why only now.
                state.recovery_reason = broke + fault.text
            state.set_warning("MTU", self._mtu_condition(sorted(faults)) if faults else None)
        self._locate_mtu_fault()

    def _mtu_condition(self, pnns: list[int]) -> Condition:
        faults = [self._state.liveness.mtu_faults[pnn] for pnn in pnns]
        size = min(size for fault in faults for size in (fault.outbound, fault.inbound) if size)
        own = f"node {self._state.pnn}"
        others = format_nodes(pnns)
        if not any(fault.inbound for fault in faults):
            direction = f"from {own} to {others}"
        elif not any(fault.outbound for fault in faults):
            direction = f"from {others} to {own}"
        else:
            direction = f"between {own} and {others}"
        return codes.WRONG_MTU(size=size, direction=direction)

    def _locate_mtu_fault(self) -> None:
        """Decide whether the fault is on this node's side. A node without any link is no better off."""
        state, liveness = self._state, self._state.liveness
        other_side, this_side = 0, 1
        for node in state.main_others() if liveness.mtu_faults else ():
            if node.pnn in liveness.mtu_faults:
                other_side += not liveness.mtu_faults[node.pnn].is_alone
            else:
                this_side += node.is_connected
        liveness.has_wrong_mtu = other_side > this_side

    # -- versions -----------------------------------------------------------------------------------

    def needs_version_check(self, pnn: int) -> bool:
        """True if the node's version was refused before. Its link then counts only after a good keepalive."""
        if pnn not in self._refused:
            return False
        self._send_keepalive(pnn)
        return True

    def on_keepalive(self, keepalive: inputs.KeepaliveArrived) -> str:
        """Check a node's version. Returns why its link is refused, or "".

        A node of another version might answer in unknown ways. Upstream's daemon exits if the other
        node has run longer, so that one wrong packet could stop all daemons. This one refuses the link.
        """
        state = self._state
        major, minor = state.config.version
        if state.tunables.allow_mixed_versions or keepalive.version == major << 16 | minor:
            return ""
        theirs = (
            f"{keepalive.version >> 16}.{keepalive.version & 0xFFFF}"
            if keepalive.version
            else "too old to say so"
        )
        reason = (
            f"its link is refused: its version is {theirs}, ours {major}.{minor}; "
            "run one version on all nodes, or set AllowMixedVersions"
        )
        if keepalive.pnn not in self._refused:
            state.log(LogLevel.ERROR, f"node {keepalive.pnn}: {reason}")
        # The other node gets our version too, and can log the same reason.
        self._send_keepalive(keepalive.pnn)
        state.emit(Disconnect(keepalive.pnn, reason, refused_s=REFUSED_S))
        self._refused.add(keepalive.pnn)
        return reason

    def admit(self, pnn: int) -> bool:
        """True if the node was refused before and has now shown the right version."""
        if pnn not in self._refused:
            return False
        self._refused.remove(pnn)
        return True

    def _send_keepalive(self, pnn: int) -> None:
        state = self._state
        state.emit(SendKeepalive(pnn, int(state.now_s - state.started_s)))

    def read_file(self, *, is_reload: bool = True) -> Promise[inputs.NodesRead]:
        """Ask for the nodes file to be read; the promise gives what is in it."""
        read_id, promise = self._reads.new()
        self._state.emit(ReadNodes(read_id, is_reload))
        return promise

    def on_file_read(self, read: inputs.NodesRead) -> None:
        """The nodes file was read, or could not be: resolve the promise of `read_file`."""
        self._reads.resolve(read.read_id, read)

    def reload(self, read: inputs.NodesRead) -> str:
        """Use a new nodes file: connect to new nodes, disconnect removed ones. Returns an error, or ""."""
        state, nodes = self._state, read.nodes
        numbers = [node.pnn for node in nodes]
        if numbers != list(range(len(nodes))):
            return "its nodes are not numbered from 0 without gaps"
        if any(pnn >= len(nodes) for pnn in state.lmasters):
            return f"node {len(nodes)} is missing, but may still serve; keep its line, with a '#' before it"
        own = nodes[state.pnn] if state.pnn < len(nodes) else None
        if own is None or own.deleted or own.address != state.own.address:
            return f"it does not have this node as number {state.pnn} any more"
        before = {node.pnn: node.address for node in state.others()}
        after = {node.pnn: node.address for node in nodes if not node.deleted and node.pnn != state.pnn}
        for pnn, address in before.items():
            if after.get(pnn) != address:
                self.link_down(pnn, codes.NOTE(text="it was removed from the nodes file"))
                state.emit(Disconnect(pnn, "it was removed from the nodes file", forget=True))
                self._refused.discard(pnn)
                self.on_mtu_fault(inputs.MtuFaultChanged(pnn, None))
        state.rebuild_nodes(nodes, read.quorum or state.configured_rule.quorum, read.arbiter)
        state.has_fence_devices = (
            state.has_fence_devices if read.has_fence_devices is None else read.has_fence_devices
        )
        for pnn, address in after.items():
            if before.get(pnn) != address:
                state.log(LogLevel.NOTICE, f"the nodes file has a new node {pnn} at {address}")
                state.emit(Connect(pnn, address))
        self._arm()
        return ""

    def wake(self, now_s: float) -> None:
        """Send keepalives, and close links on which nothing has arrived for too long."""
        if self.deadline_s is None or now_s < self.deadline_s:
            return
        for node in self._state.others():
            if node.is_connected:
                self._send_keepalive(node.pnn)
                self._check_idle(node.pnn)
        self._arm()

    def _check_idle(self, pnn: int) -> None:
        packets = self._state.records.packets_from(pnn)
        before, silent = self._packet_counts.get(pnn, (-1, 0))
        silent = 0 if packets != before else silent + 1
        self._packet_counts[pnn] = (packets, silent)
        if silent >= max(self._state.tunables.keepalive_limit, 1):
            del self._packet_counts[pnn]
            self._state.emit(Disconnect(pnn, f"no packet in {silent} keepalive intervals"))

    def _arm(self) -> None:
        interval_s = max(self._state.tunables.keepalive_interval, 1)
        self.deadline_s = self._state.now_s + interval_s if self._state.others() else None
