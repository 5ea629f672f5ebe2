# SPDX-License-Identifier: GPL-3.0-or-later
"""What SMB clients may count on, whether their node has their address or keeps them as a backend."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.sim.checkers.connections import UNSEEN_S
from ctdbpy.sim.checkers.history import Generation, RunHistory
from ctdbpy.sim.checkers.invariants import Checker
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.machine.services import ServiceFaults
from ctdbpy.sim.smb.clients import Mount
from ctdbpy.sim.smb.hosts import SmbHost
from ctdbpy.sim.smb.network import Host, Socket
from ctdbpy.sim.smb.servers import Samba, Smbd
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.structures import SockAddr

SAMPLE_S: Final = 0.25
#: What the cluster has to put right may take this long after its recovery, and after the address's move. That
#: is time for three announcements, or for two probes.
SETTLE_S: Final = 4.0


@dataclass(slots=True)
class Scene:
    """What the checkers look at."""

    hosts: Sequence[SmbHost]
    mounts: Sequence[Mount]
    samba: Samba
    services: ServiceFaults
    #: The time that a lost carrier may last before clients have to move.
    carrier_wait_s: float
    #: By two pnns: whether packets pass between them. A link outlasts a cut by `PauseTolerance`.
    reaches: Callable[[int, int], bool]
    #: Faults and commands overlap. Lists of connections may be lost then, as in a plain failover.
    is_stormy: bool = False
    #: The connections that have been in the lists of all nodes.
    listed: set[Socket] = field(default_factory=set)


class SmbChecker(Checker):
    """The base of these checkers."""

    def __init__(self, history: RunHistory, scene: Scene) -> None:
        super().__init__(history)
        self.scene = scene
        #: For how many samples in a row each flaw has been found.
        self._ages: dict[Hashable, int] = {}

    def on_connected(self, socket: Socket) -> None:
        """A client has a new connection."""

    def on_answered(self, smbd: Smbd, socket: Socket) -> None:
        """A client gets an answer."""

    def on_refused(self, socket: Socket, host: Host) -> None:
        """A host resets a connection that it does not have."""

    def on_forwarded(self, host: Host) -> None:
        """A host has forwarded a packet."""

    def on_session_ended(self, smbd: Smbd) -> None:
        """An smbd exits, or its client has lost the last connection to it."""

    def sample(self, members: Sequence[SmbHost], holders: Mapping[str, SmbHost]) -> None:
        """Called every SAMPLE_S. Fails if one of `flaws` has lasted too long.

        members: those of the last recovery, if all of them serve and have links to each other; else none.
        holders: by address, the member at which a new client would be served.
        """
        ages = {}
        for key, text, limit_s in self.flaws(members, holders):
            ages[key] = self._ages.get(key, 0) + 1
            if ages[key] * SAMPLE_S > limit_s:
                raise self.fail(f"for {limit_s:g} s, {text}")
        self._ages = ages

    def flaws(
        self, members: Sequence[SmbHost], holders: Mapping[str, SmbHost]
    ) -> Iterator[tuple[Hashable, str, float]]:
        """What is wrong now: a key, a text, and for how long it may be."""
        return iter(())


class OneNodePerClient(SmbChecker):
    """All live connections of one client address to one public address are on one node.

    No node resets a connection that another node serves, unless a node runs an older release. Then the
    abandoned smbd soon ends.
    """

    def on_connected(self, socket: Socket) -> None:
        for host in self.scene.hosts:
            for other in host.sockets.values() if host is not socket.host else ():
                if (other.client, other.address) == (socket.client, socket.address) and self._is_live(other):
                    raise self.fail(f"{socket} is opened beside {other}")

    def on_refused(self, socket: Socket, host: Host) -> None:
        if self._is_live(socket):
            raise self.fail(f"n{host.pnn} resets {socket}")

    def _is_live(self, socket: Socket) -> bool:
        hosts = self.scene.hosts
        host = hosts[socket.host.pnn]
        if any(each.node.withheld_features for each in hosts) or not host.node.is_up or host.is_silent:
            return False
        # A node that is stopped or banned has given its clients up, also before its host has reset them.
        has_left = host.node.node.state.is_inactive or self.history.is_excluded(host.node)
        return socket.is_open_on_server and not has_left

    def flaws(
        self, members: Sequence[SmbHost], holders: Mapping[str, SmbHost]
    ) -> Iterator[tuple[Hashable, str, float]]:
        for host in members:
            for socket in host.sockets.values():
                if not socket.is_open_on_client:
                    yield socket, f"an smbd has {socket}, which its client has lost", SETTLE_S


class NoStaleSmbLocks(SmbChecker):
    """A client whose lock others may have taken gets no further answer: it is reset first.

    That holds only at public addresses: no node silences its fixed address.
    """

    def on_new_generation(self, generation: Generation) -> None:
        for node in self.history.nodes:
            if node.pnn not in generation.members | generation.mapped:
                self.scene.samba.leave_out(node.pnn)

    def on_answered(self, smbd: Smbd, socket: Socket) -> None:
        holder = self.scene.samba.locks.get(smbd.lock)
        if smbd.lock and holder is not smbd and socket.address != socket.host.fixed_address:
            rival = "is free" if holder is None else f"is held on n{holder.node.pnn}"
            raise self.fail(f"{socket} is answered, but its lock {smbd.lock!r} {rival}")


class ServedUnderLease(SmbChecker):
    """A node answers at a public address, and forwards packets, only while its guard has a lease."""

    def on_answered(self, smbd: Smbd, socket: Socket) -> None:
        if socket.address != socket.host.fixed_address:
            self._check(smbd.node, f"answers {socket}")

    def on_forwarded(self, host: Host) -> None:
        self._check(self.history.nodes[host.pnn], "forwards a packet")

    def _check(self, node: SimNode, what: str) -> None:
        until_s = node.guard.hold_until_s
        if until_s is not None and node.world.now_s > until_s:
            raise self.fail(f"n{node.pnn} {what} {node.world.now_s - until_s:.3f} s after its lease")


class NoNeedlessLoss(SmbChecker):
    """A session with an open file ends only for a fault of its own node, or a command that says so.

    So planned moves, the reset of idle clients, the loss of a forwarder and faults of all nodes cost nothing.
    """

    def __init__(self, history: RunHistory, scene: Scene) -> None:
        super().__init__(history, scene)
        #: The pnns and the addresses whose sessions may end.
        self.excused: set[int | str] = set()

    def on_session_ended(self, smbd: Smbd) -> None:
        node = smbd.node
        if smbd.is_dead or not smbd.open_files or self.scene.is_stormy:
            return
        if not node.is_up or node.node.state.is_inactive or self.history.is_excluded(node):
            self.excused.add(node.pnn)
        if self._has_failed_alone(node):
            return
        if self.excused.isdisjoint((node.pnn, *(each.address for each in smbd.sockets))):
            raise self.fail(f"the session of {smbd.sockets[0]} ends with an open file")

    def _has_failed_alone(self, node: SimNode) -> bool:
        """A shared fault has ended so soon that only this node may have seen it."""
        services = self.scene.services
        failed_s = services.failed_s.get(node.pnn, 0.0)
        is_unhealthy = bool(node.node.state.own.flags & NodeFlag.UNHEALTHY)
        return is_unhealthy and any(failed_s <= end_s <= failed_s + UNSEEN_S for end_s in services.ends_s)


class SickBackendLosesClients(SmbChecker):
    """Kept clients leave a node that is disabled, or worse than the node that has their address."""

    def __init__(self, history: RunHistory, scene: Scene) -> None:
        super().__init__(history, scene)
        #: The nodes for which the administrator's last command was a drain.
        self.draining: set[int] = set()

    def flaws(
        self, members: Sequence[SmbHost], holders: Mapping[str, SmbHost]
    ) -> Iterator[tuple[Hashable, str, float]]:
        for host in members:
            for address in host.kept.keys() & holders.keys():
                holder = holders[address].node
                if holder.node.state.own.flags or self._is_degraded(holder):
                    continue
                key, text = (host, address, holder), f"n{host.pnn} keeps clients of {address}"
                flags = host.node.node.state.own.flags
                if not host.has_carrier:
                    yield key, f"{text} without a carrier", SETTLE_S + self.scene.carrier_wait_s
                elif flags & NodeFlag.UNHEALTHY and self._is_degraded(host.node):
                    yield key, f"{text} although it is unhealthy", SETTLE_S
                elif flags & NodeFlag.PERMANENTLY_DISABLED and host.pnn not in self.draining:
                    yield key, f"{text} although it is disabled", SETTLE_S

    def _is_degraded(self, node: SimNode) -> bool:
        return self.scene.services.last_degraded_s(node.pnn) == node.world.now_s


class ClientsWorkAgain(SmbChecker):
    """When a new client would be served at an address, its old clients soon are, as in a plain failover.

    A backend without a carrier counts as a node that has the address without a carrier. If the node that
    has the address cannot forward, its backend can prove that only while the two reach each other. Only then
    can a backend also tell it that a client has been cut off.
    """

    def flaws(
        self, members: Sequence[SmbHost], holders: Mapping[str, SmbHost]
    ) -> Iterator[tuple[Hashable, str, float]]:
        for mount in self.scene.mounts:
            addresses = {mount.address, *(each.address for each in mount.sockets)}
            if not addresses <= holders.keys():
                continue
            paths = [
                (each, holders[one])
                for each in members
                for one in addresses
                if mount.client in each.kept.get(one, ())
            ]
            if any(self._has_to_wait(backend, holder) for backend, holder in paths):
                continue
            if any(self._misses_the_cut(holders[each], mount.client, each) for each in addresses):
                continue
            key = (mount, *(holders[each] for each in sorted(addresses)))
            if mount.is_retransmitting:
                yield key, f"{mount.client} does not reach {mount.address}", SETTLE_S
            for socket in mount.sockets if not self.scene.is_stormy else ():
                if not socket.is_open_on_server and socket in self.scene.listed:
                    yield (socket, key), f"the client of {socket} is not told that it has ended", SETTLE_S

    def _misses_the_cut(self, holder: SmbHost, client: str, address: str) -> bool:
        via = holder.rules.get((client, address))
        backend = next((each for each in self.scene.hosts if each.fixed_address == via), None)
        if backend is None or client in backend.kept.get(address, ()):
            return False
        return not self.scene.reaches(backend.pnn, holder.pnn)

    def _has_to_wait(self, backend: SmbHost, holder: SmbHost) -> bool:
        if not backend.has_carrier:
            return True
        return holder.filters_sources and not self.scene.reaches(backend.pnn, holder.pnn)


class ForwardedAreListed(SmbChecker):
    """All nodes have the kept connections in their tickle lists.

    A node learns of a new connection only when the backend reaches it.
    """

    def flaws(
        self, members: Sequence[SmbHost], holders: Mapping[str, SmbHost]
    ) -> Iterator[tuple[Hashable, str, float]]:
        for host in members:
            for socket in host.sockets.values():
                if socket.address not in holders or socket.registered_s > host.node.world.now_s:
                    continue
                missing = [each.pnn for each in members if not self._lists(each.node, socket)]
                if not missing:
                    self.scene.listed.add(socket)
                elif socket not in self.scene.listed:
                    missing = [pnn for pnn in missing if self.scene.reaches(host.pnn, pnn)]
                if missing and socket.address in host.kept:
                    # TickleUpdateInterval is 2 s in these runs.
                    yield socket, f"nodes {missing} do not list {socket}", SETTLE_S + 2

    def _lists(self, node: SimNode, socket: Socket) -> bool:
        tickles = node.node.components.connections.tickles(SockAddr(socket.address))
        return tickles is None or socket.endpoints in tickles.connections


class NothingStaysKept(SmbChecker):
    """When all clients have logged off or are long idle, no node keeps or forwards any."""

    def leftovers(self) -> list[str]:
        """What the hosts still have, as texts."""
        kept = [f"n{each.pnn} keeps {each.kept}" for each in self.scene.hosts if each.kept]
        return kept + [f"n{each.pnn} forwards {each.rules}" for each in self.scene.hosts if each.rules]

    def check_final_state(self) -> None:
        if leftovers := self.leftovers():
            raise self.fail("; ".join(leftovers))
