# SPDX-License-Identifier: GPL-3.0-or-later
"""The private network of a simulated cluster: TCP links between nodes, datagrams, and network faults.

A link consists of two one-way connections, as in `net.links.node_links`. It is up while both are open, and a
node that loses one closes both. The bytes of a connection arrive in order. If the network is cut, they are
held back, as TCP does while it retransmits, and after a while the connection breaks. Datagrams are lost. If a
daemon is killed, its kernel resets its connections. A machine without power sends nothing.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.core import inputs
from ctdbpy.sim.machine.base import Machine
from ctdbpy.sim.machine.path_mtu import PathMtus
from ctdbpy.sim.world import World

#: How soon a node tries again to connect.
RETRY_S: Final = 0.1
#: How long bytes and datagrams travel.
DELAY_S: Final = (0.00005, 0.002)
#: A connection breaks if its bytes are not acknowledged for this time (`node_links.USER_TIMEOUT_MS`).
TCP_TIMEOUT_S: Final = 10.0
#: After this time without packets, a TCP keepalive finds a connection whose other end is closed.
KEEPALIVE_S: Final = 3.0
#: How many times a connection can send without an acknowledgement before TCP holds the bytes back.
UNACKNOWLEDGED_MAX: Final = 10
#: The probability of a loss on a flaky path. Lost datagrams never arrive, lost bytes RETRANSMISSION_S later.
LOSS: Final = 0.3
#: How long bytes and datagrams travel on a flaky path.
FLAKY_DELAY_S: Final = (0.001, 0.06)
RETRANSMISSION_S: Final = 0.2
#: The WAN link between two sites: the range of its one-way delay, and its loss rate.
WAN_DELAY_S: Final = (0.1, 0.11)
WAN_LOSS: Final = 0.01
#: How many heartbeats from one node to another an intruder has recorded.
RECORDED_MAX: Final = 30


@dataclass(slots=True, eq=False)
class _Connection:
    """A one-way connection from node `source` to node `target`.

    out_id, in_id: The ids of its ends in the record engines of the two nodes. The incarnations are those of
    the two nodes when it was made. held: Bytes that cannot be sent now.
    """

    source: int
    target: int
    out_id: int
    in_id: int
    source_incarnation: int
    target_incarnation: int
    out_open: bool = True
    in_open: bool = True
    last_arrival_s: float = 0.0
    unacknowledged: int = 0
    held: list[bytes] = field(default_factory=list)
    held_since_s: float = 0.0


class Network:
    """All connections between the nodes, and the faults of the paths between them."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.nodes: dict[int, Machine] = {}
        #: By (node, peer), if the node wants a link to the peer: the node's `incarnation` when it asked.
        self._requested: dict[tuple[int, int], int] = {}
        #: By source, then by target: the last connection, while at least one of its ends may still be open.
        self._connections: dict[int, dict[int, _Connection]] = {}
        #: By (node, peer), if the node's core was told that the link is up: the node's `incarnation` then.
        self._up: dict[tuple[int, int], int] = {}
        #: (source, target): nothing arrives on this path.
        self._cut: set[tuple[int, int]] = set()
        #: Its two parts: where all networks are cut, and where only the one in use is (`second_path`).
        self._severed: set[tuple[int, int]] = set()
        self._dead_routes: set[tuple[int, int]] = set()
        #: (source, target): datagrams do not arrive on this path, but connections work.
        self._blocked: set[tuple[int, int]] = set()
        self._flaky: set[tuple[int, int]] = set()
        self.mtus = PathMtus(world, self)
        #: After a gap, TCP stays silent for as long again.
        self.has_worst_backoff = False
        #: Nodes at the remote site. They are near each other, and far from all others.
        self.remote: frozenset[int] = frozenset()
        #: By (node, peer): until when the node refuses connections to and from the peer.
        self._refused_s: dict[tuple[int, int], float] = {}
        #: By (target, source): when a datagram or a packet of the source last arrived at the target.
        self._last_received_s: dict[tuple[int, int], float] = {}
        self._next_id = 1
        #: By pnn: the bytes that a node has sent on its links, and those that were sent to it.
        self.sent_bytes: Counter[int] = Counter()
        self.received_bytes: Counter[int] = Counter()
        #: By source and target: the last datagrams that arrived. An intruder can read them, too.
        self.recorded: defaultdict[tuple[int, int], deque[bytes]] = defaultdict(
            lambda: deque(maxlen=RECORDED_MAX)
        )

    # -- faults ---------------------------------------------------------------------------

    def cut(self, one: int, other: int, *, both: bool = True) -> None:
        """Cut the path from the first node to the second; with `both`, also the path back."""
        self._world.log(f"cut n{one} {'<->' if both else '->'} n{other}")
        self._severed.add((one, other))
        if both:
            self._severed.add((other, one))
        self._cut |= self._severed

    def block(self, paths: Iterable[tuple[int, int]]) -> None:
        """Drop datagrams from the first to the second node of each pair, as a firewall does.

        Links stay up.
        """
        paths = sorted(paths)
        self._world.log(f"datagrams are blocked: {', '.join(f'n{one} -> n{other}' for one, other in paths)}")
        self._blocked |= set(paths)

    def split(self, side: Iterable[int]) -> None:
        """Cut these nodes off from all others."""
        inside = sorted(side)
        outside = [pnn for pnn in self.nodes if pnn not in inside]
        self._world.log(f"split {inside} | {outside}")
        for one in inside:
            for other in outside:
                self._severed |= {(one, other), (other, one)}
        self._cut |= self._severed

    def set_dead_routes(self, pairs: set[tuple[int, int]]) -> None:
        """From now on, the first node of each pair sends to the second by a network that is cut."""
        before, self._dead_routes, self._cut = self._cut, pairs, self._severed | pairs
        freed = {each for pair in before - self._cut for each in (pair, pair[::-1])}
        for pair in sorted(freed):
            if self._cut.isdisjoint((pair, pair[::-1])) and (connection := self._connection(*pair)):
                self._resume(connection)

    def site_of(self, pnn: int) -> str:
        """The name of a node's site, "" in a cluster at one place."""
        return "" if not self.remote else "branch" if pnn in self.remote else "home"

    def cut_wan(self) -> None:
        self.split(self.remote)

    def reject_wan(self, pnn: int) -> None:
        """A firewall cuts the WAN link, and resets the connections of this node's site alone."""
        self.cut_wan()
        for local in [each for each in self.nodes if not self._crosses_wan(each, pnn)]:
            for peer in [each for each in self.nodes if self._crosses_wan(each, pnn)]:
                self._notice_later(
                    local, peer, self._connection(local, peer) or self._connection(peer, local), "reset"
                )

    def make_flaky(self, one: int, other: int) -> None:
        """Between these two nodes, much is lost or late."""
        self._world.log(f"the path n{one} n{other} is flaky")
        self._flaky |= {(one, other), (other, one)}

    def reset(self, one: int, other: int) -> None:
        """Break the link between two nodes. Both notice it, and can connect again."""
        self._world.log(f"the link n{one} n{other} breaks")
        for local, peer in ((one, other), (other, one)):
            self._notice_later(
                local, peer, self._connection(one, other) or self._connection(other, one), "reset"
            )

    def heal(self) -> None:
        """Repair all paths. TCP sends the bytes that were held back after a while."""
        if not self._cut and not self._flaky and not self._blocked and not self.mtus.limits:
            return
        self._world.log("the network is healed")
        self._severed.clear()
        self._cut = set(self._dead_routes)
        self._flaky.clear()
        self._blocked.clear()
        self.mtus.limits.clear()
        for connection in [each for peers in self._connections.values() for each in peers.values()]:
            self._resume(connection)

    def answers_probe(self, source: int, target: int) -> bool:
        """Whether one TCP handshake succeeds, on a network that has no fault of its own."""
        peer = self.nodes[target]
        if not peer.is_up or peer.is_paused or {(source, target), (target, source)} & self._severed:
            return False
        return (source, target) not in self._flaky or self._world.random.random() < (1 - LOSS) ** 2

    def is_acknowledged(self, source: int, target: int) -> bool:
        """True if the link is up, and TCP has not had to repeat anything on it."""
        sent = self._connection(source, target)
        is_repeating = sent and sent.held and self._world.now_s >= sent.held_since_s + RETRANSMISSION_S
        return self._up.get((source, target)) == self.nodes[source].incarnation and not is_repeating

    def reaches(self, source: int, target: int) -> bool:
        """True if the target's kernel accepts a connection from the source."""
        return self.nodes[target].is_up and not {(source, target), (target, source)} & self._cut

    def linked(self, local: int) -> list[int]:
        """The nodes to which a node has a link."""
        return [pnn for pnn in self.nodes if self._up.get((local, pnn)) == self.nodes[local].incarnation]

    def record_arrival(self, target: int, source: int) -> None:
        """A datagram or a packet from `source` has arrived at `target`."""
        self._last_received_s[target, source] = self._world.now_s

    def last_received_s(self, target: int, source: int) -> float:
        """When a datagram or a packet from `source` last arrived at `target`; 0 if none has."""
        return self._last_received_s.get((target, source), 0.0)

    def node_crashed(self, pnn: int) -> None:
        """A daemon has exited, and its kernel resets its connections.

        Peers behind a cut path do not notice.
        """
        for pair in [pair for pair in self._refused_s if pair[0] == pnn]:
            del self._refused_s[pair]
        for connection in self._connections_of(pnn):
            peer = connection.target if connection.source == pnn else connection.source
            self._close_end(connection, pnn)
            if (pnn, peer) not in self._cut:
                self._notice_later(peer, pnn, connection, "closed by the other side")

    def node_lost_power(self, pnn: int) -> None:
        """A machine has lost its power. Its peers still have their ends of its connections."""
        for connection in self._connections_of(pnn):
            self._close_end(connection, pnn)

    # -- connections --------------------------------------------------------------------------

    def request_link(self, source: int, target: int) -> None:
        """A node wants a link: connect, and try again until it is there."""
        self._requested[source, target] = self.nodes[source].incarnation
        self._refused_s.pop((source, target), None)
        self._try_connect(source, target)

    def drop(self, source: int, target: int, reason: str, *, forget: bool) -> None:
        """A node closes its link to another one. With `forget` it does not connect again."""
        if forget:
            self._requested.pop((source, target), None)
        self._tear_down(source, target, reason)

    def refuse(self, source: int, target: int, reason: str, seconds: float) -> None:
        """A node closes its link and refuses a new one for a while. Bytes already sent still arrive."""
        self.flush(source)
        self._refused_s[source, target] = self._world.now_s + seconds
        sent = self._connection(source, target)
        wait_s = max(0.0, sent.last_arrival_s - self._world.now_s) if sent is not None else 0.0
        incarnation = self.nodes[source].incarnation

        def end() -> None:
            if self.nodes[source].incarnation == incarnation:
                self._tear_down(source, target, reason)

        self.nodes[source].later(wait_s, end)

    def _is_refused(self, one: int, other: int) -> bool:
        now_s = self._world.now_s
        return any(now_s < self._refused_s.get(pair, 0.0) for pair in ((one, other), (other, one)))

    def _try_connect(self, source: int, target: int, *, is_answer: bool = False) -> None:
        node, peer = self.nodes[source], self.nodes[target]
        if self._requested.get((source, target)) != node.incarnation or not node.is_up:
            return
        existing = self._connection(source, target)
        if existing is not None and existing.out_open and existing.source_incarnation == node.incarnation:
            return
        reachable = (source, target) not in self._cut and (target, source) not in self._cut
        answers = (
            peer.is_up and not peer.is_blocked and self._requested.get((target, source)) == peer.incarnation
        )
        reachable = self.mtus.admits(source, target) and reachable
        if reachable and answers and not (self._refused_s and self._is_refused(source, target)):
            self._connect(node, peer, is_answer=is_answer)
            return
        if reachable and peer.is_up and not peer.is_blocked and source not in peer.peers:
            peer.refuse_stranger(node)
        node.later(RETRY_S, lambda: self._try_connect(source, target))

    def _connect(self, node: Machine, peer: Machine, *, is_answer: bool) -> None:
        old = self._connection(node.pnn, peer.pnn)
        if old is not None and old.in_open and old.target_incarnation == peer.incarnation:
            # The peer has not noticed yet that the old connection is gone.
            self._tear_down(peer.pnn, node.pnn, "reconnected")
        reverse = self._connection(peer.pnn, node.pnn)
        is_closing = (
            reverse
            and reverse.target_incarnation == node.incarnation
            and not reverse.in_open
            and self._is_open(reverse, peer.pnn)
        )
        if is_closing and self._crosses_wan(node.pnn, peer.pnn):
            # A new connection cannot overtake the end of the old one, which is still on the WAN link.
            self._tear_down(peer.pnn, node.pnn, "closed by the other side")
        connection = _Connection(
            node.pnn, peer.pnn, self._next_id, self._next_id + 1, node.incarnation, peer.incarnation
        )
        self._next_id += 2
        self._connections.setdefault(node.pnn, {})[peer.pnn] = connection
        node.records.add_link(connection.out_id, peer.pnn, True)
        peer.records.add_link(connection.in_id, node.pnn, False)
        reverse = self._connection(peer.pnn, node.pnn)
        if reverse is None or not (reverse.out_open and reverse.in_open):
            if reverse is not None and self._is_open(reverse, peer.pnn):
                peer.later(KEEPALIVE_S, lambda: self._notice_later(peer.pnn, node.pnn, reverse, "reset"))
            # If an answer has replaced an old connection, the peer has closed its own, and retries later.
            if not is_answer:
                self._try_connect(peer.pnn, node.pnn, is_answer=True)
        elif (reverse.source_incarnation, reverse.target_incarnation) == (peer.incarnation, node.incarnation):
            # Over a WAN link, a handshake takes a round trip.
            wait_s = 2 * self._wan_delay_s(node.pnn, peer.pnn)
            node.later(wait_s, lambda: self._report_link_up(node.pnn, peer.pnn))
            peer.later(wait_s, lambda: self._report_link_up(peer.pnn, node.pnn))

    def _report_link_up(self, local: int, peer: int) -> None:
        node = self.nodes[local]
        out, reverse = self._connection(local, peer), self._connection(peer, local)
        if self._up.get((local, peer)) == node.incarnation or out is None or reverse is None:
            return
        if (out.out_open and out.source_incarnation == node.incarnation) and (
            reverse.in_open and reverse.target_incarnation == node.incarnation
        ):
            self._up[local, peer] = node.incarnation
            self.mtus.link_up(local, peer)
            node.step(inputs.LinkUp(peer))

    def _tear_down(self, local: int, peer: int, reason: str) -> None:
        """A node closes its ends of both connections. The peer notices it unless the path there is cut."""
        node = self.nodes[local]
        ended = False
        for connection in (self._connection(local, peer), self._connection(peer, local)):
            if connection is None or not self._is_open(connection, local):
                continue
            ended = True
            self._close_end(connection, local)
            if (local, peer) not in self._cut:
                self._notice_later(peer, local, connection, "closed by the other side")
        if self._up.pop((local, peer), None) == node.incarnation:
            node.step(inputs.LinkDown(peer, reason))
        if ended:
            node.later(RETRY_S, lambda: self._try_connect(local, peer))

    def _notice_later(self, local: int, peer: int, connection: _Connection | None, reason: str) -> None:
        """A moment later, a node notices that its end of a connection is closed."""
        if connection is None or not self._is_open(connection, local):
            return

        def notice() -> None:
            if self._is_open(connection, local):
                self._tear_down(local, peer, reason)

        self.nodes[local].later(self._world.random.uniform(*DELAY_S) + self._wan_delay_s(local, peer), notice)

    def _crosses_wan(self, one: int, other: int) -> bool:
        return bool(self.remote) and (one in self.remote) is not (other in self.remote)

    def _wan_delay_s(self, source: int, target: int) -> float:
        """How long bytes travel between two sites; 0 within one, where `DELAY_S` is all."""
        return self._world.random.uniform(*WAN_DELAY_S) if self._crosses_wan(source, target) else 0.0

    def _is_open(self, connection: _Connection, local: int) -> bool:
        node = self.nodes[local]
        if connection.source == local:
            return connection.out_open and connection.source_incarnation == node.incarnation and node.is_up
        return connection.in_open and connection.target_incarnation == node.incarnation and node.is_up

    def _close_end(self, connection: _Connection, local: int) -> None:
        node = self.nodes[local]
        if connection.source == local and connection.out_open:
            connection.out_open = False
            if connection.source_incarnation == node.incarnation:
                node.records.close_link(connection.out_id, "ended")
        elif connection.target == local and connection.in_open:
            connection.in_open = False
            if connection.target_incarnation == node.incarnation:
                node.records.close_link(connection.in_id, "ended")

    def _connection(self, source: int, target: int) -> _Connection | None:
        return self._connections.get(source, {}).get(target)

    def _connections_of(self, pnn: int) -> list[_Connection]:
        found = list(self._connections.get(pnn, {}).values())
        found += [peers[pnn] for peers in self._connections.values() if pnn in peers]
        return found

    # -- bytes -----------------------------------------------------------------------------------

    def flush(self, source: int) -> None:
        """Take the bytes that a node's record engine has to send, and send them."""
        node = self.nodes[source]
        for connection in list(self._connections.get(source, {}).values()):
            if not connection.out_open or connection.source_incarnation != node.incarnation:
                continue
            data = node.records.pop_link_output(connection.out_id)
            if data:
                self.sent_bytes[source] += len(data)
                self.received_bytes[connection.target] += len(data)
                self._send(connection, data)

    def _send(self, connection: _Connection, data: bytes) -> None:
        pair = (connection.source, connection.target)
        if self._cut and (pair in self._cut or pair[::-1] in self._cut):
            if pair not in self._cut:
                connection.unacknowledged += 1
            # New bytes must not overtake those that an earlier cut has held back.
            if pair in self._cut or connection.unacknowledged > UNACKNOWLEDGED_MAX or any(connection.held):
                self._hold(connection, data)
                return
            self._hold(connection, b"")
        elif connection.held:
            self._hold(connection, data)
            return
        if self.mtus.limits and len(data) > self.mtus.limits.get(pair, len(data)):
            self._hold(connection, data)
            self.mtus.stalled(*pair)
            return
        self._transmit(connection, data)

    def _transmit(self, connection: _Connection, data: bytes) -> None:
        world, peer = self._world, self.nodes[connection.target]
        if not peer.is_up:
            # The machine has no power, so nothing is acknowledged.
            self._hold(connection, data)
            return
        delay_s = world.random.uniform(*DELAY_S)
        if self._flaky and (connection.source, connection.target) in self._flaky:
            delay_s = world.random.uniform(*FLAKY_DELAY_S)
            while world.random.random() < LOSS:
                delay_s += RETRANSMISSION_S
        if self._crosses_wan(connection.source, connection.target):
            delay_s += self._wan_delay_s(connection.source, connection.target)
            while world.random.random() < WAN_LOSS:
                delay_s += RETRANSMISSION_S + 2 * WAN_DELAY_S[0]
        arrival_s = max(connection.last_arrival_s, world.now_s + delay_s)
        connection.last_arrival_s = arrival_s

        def arrive() -> None:
            if not connection.in_open or connection.target_incarnation != peer.incarnation:
                self._notice_later(
                    connection.source, connection.target, connection, "reset by the other side"
                )
                return
            self.record_arrival(connection.target, connection.source)
            peer.records.feed_link(connection.in_id, data)
            peer.pump()

        peer.later(arrival_s - world.now_s, arrive)

    def _hold(self, connection: _Connection, data: bytes) -> None:
        if not connection.held:
            connection.held_since_s = since_s = self._world.now_s

            def time_out() -> None:
                if connection.held and connection.held_since_s == since_s and connection.out_open:
                    self._tear_down(connection.source, connection.target, "timed out")

            node = self.nodes[connection.source]
            node.later(TCP_TIMEOUT_S + node.node.state.link_allowance_s, time_out)
        connection.held.append(data)

    def _resume(self, connection: _Connection) -> None:
        connection.unacknowledged = 0
        if connection.held:
            waited_s = self._world.now_s - connection.held_since_s
            backoff_s = self._world.random.uniform(0.0, min(waited_s, 2.0))
            self._resend_later(connection, waited_s if self.has_worst_backoff else backoff_s)

    def _resend_later(self, connection: _Connection, seconds: float) -> None:
        def resend() -> None:
            if (connection.source, connection.target) in self._cut:
                return
            held, connection.held = connection.held, []
            data = b"".join(held)
            if data and connection.out_open:
                self._send(connection, data)

        self._world.later(seconds, resend)

    def intrude(self, source: int, target: int, data: bytes) -> None:
        """An intruder that `target` has accepted as `source` sends it packets."""
        connection, peer = self._connection(source, target), self.nodes[target]

        def arrive() -> None:
            if connection is not None and self._is_open(connection, target):
                peer.records.feed_link(connection.in_id, data)
                peer.pump()

        peer.later(0.0, arrive)

    # -- datagrams -------------------------------------------------------------------------------

    def send_datagrams(self, source: int, datagrams: list[tuple[int, bytes]]) -> None:
        """Send datagrams. They arrive a little later, in any order with earlier ones, or are lost."""
        world = self._world
        arriving: list[tuple[int, int, bytes]] = []
        for target, data in datagrams:
            peer = self.nodes[target]
            if (source, target) in self._cut or (source, target) in self._blocked or not peer.is_up:
                continue
            if self._flaky and (source, target) in self._flaky:
                if world.random.random() >= LOSS:
                    self._arrive_later(source, [(target, peer.incarnation, data)], FLAKY_DELAY_S)
            elif self._crosses_wan(source, target):
                if world.random.random() >= WAN_LOSS:
                    self._arrive_later(source, [(target, peer.incarnation, data)], WAN_DELAY_S)
            else:
                arriving.append((target, peer.incarnation, data))
        if arriving:
            self._arrive_later(source, arriving, DELAY_S)

    def forge(self, source: int, target: int, data: bytes) -> None:
        """An intruder sends `target` a datagram with the address of `source`."""
        peer = self.nodes[target]
        if peer.is_up:
            peer.receive_datagram(source, data)

    def _arrive_later(
        self, source: int, datagrams: list[tuple[int, int, bytes]], delay_s: tuple[float, float]
    ) -> None:
        world = self._world

        def arrive() -> None:
            for target, incarnation, data in datagrams:
                self.recorded[source, target].append(data)
                peer = self.nodes[target]
                if peer.incarnation == incarnation and peer.is_up:
                    self.record_arrival(target, source)
                    peer.receive_datagram(source, data)

        world.later(world.random.uniform(*delay_s), arrive)
