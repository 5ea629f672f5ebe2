# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the SMB clients of an address that leaves this node in a planned move.

1. `prepare`: this node tells the next one who its clients are, and sends a probe through that node's rules.
2. `keep`: the address moves to the loopback interface, where only these clients reach it.
3. This node sends its list to all nodes, after each change and every second. The answer of the node that has
   the address confirms that it forwards.

The clients are cut off if nothing confirms that, and whenever an address would have to leave this node. While
no node has the address they wait, because they could not reconnect either.

Source: docs/decisions/042.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from ctdbpy.core.effects import LOOPBACK, LogLevel
from ctdbpy.core.failover import smbd_sessions
from ctdbpy.core.failover.addresses import LocalAddresses
from ctdbpy.core.failover.forwarding.forwarder import Forwarder
from ctdbpy.core.failover.silence import SILENT_MAX_S
from ctdbpy.core.failover.table import AddressEntry, Kept
from ctdbpy.core.inputs import ClientsKept
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import NOBODY, State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.constants import NodeFlag, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.forwarding import SMB_PORT, Forwarding, Forwardings, KeptAddress, KeptClients
from ctdbpy.wire.profiles import FORWARDED_CLIENTS
from ctdbpy.wire.structures import SockAddr

#: The list is repeated at this interval.
CONFIRM_INTERVAL_S: Final = 1.0
#: Clients that no node has confirmed for this long have given up. Until then, a failover may bring them back.
#: Only time in which this node runs counts, because all hosts may have been paused together.
UNCONFIRMED_MAX_S: Final = SILENT_MAX_S
#: If the network sends other clients to this node for this long, forwarding ends.
STRAYS_MAX_S: Final = 10.0
#: After such a gap the network has learned. It is longer than the gaps between a client's first SYNs.
STRAY_GAP_S: Final = 9.0
#: After a failed probe, a failback to that node waits for locks for this long, without another probe.
REFUSAL_S: Final = 300.0
_ANSWER_TIMEOUT_S: Final = 3.0


class Backend:
    """Decides whether this node can keep the clients of an address, and for how long it may."""

    def __init__(
        self,
        state: State,
        runner: Runner,
        routing: ControlRouter,
        addresses: LocalAddresses,
        forwarder: Forwarder,
    ) -> None:
        self._state = state
        self._runner = runner
        self._routing = routing
        self._addresses = addresses
        self._table = addresses.table
        self._operations = addresses.operations
        self._forwarder = forwarder
        #: This node is disabled by DRAIN_NODE, so each release is a planned move.
        self.is_draining = False
        #: Why a planned move has last cut SMB clients off, since the last drain began; or "".
        self.problem = ""
        #: By address, while it is being released: the clients that are to be kept.
        self._proposed: dict[str, Kept] = {}
        self._published: tuple[tuple[KeptAddress, ...], tuple[int, ...]] = ((), ())
        self._unanswered: set[int] = set()
        #: By pnn of a linked node: for how many repetitions of the list it has not sent its profile.
        self._without_profile: dict[int, int] = {}
        self._refused_until_s: dict[int, float] = {}
        self._is_repeating = False

    # -- beginning ------------------------------------------------------------------------------------

    def set_draining(self, is_draining: bool) -> None:
        """This node is disabled for a drain, or its flag is set or cleared for another reason."""
        if is_draining and not self.is_draining:
            self.problem = ""
        self.is_draining = is_draining

    def seems_possible(self, entry: AddressEntry, pnn: int) -> bool:
        """True if a planned move to node `pnn` would keep the clients, as far as is known without a probe."""
        is_refused = self._state.now_s < self._refused_until_s.get(pnn, 0.0)
        return not is_refused and not self._find_obstacle(entry, pnn)

    async def prepare(self, entry: AddressEntry, pnn: int) -> bool:
        """True if the address has SMB clients, and node `pnn` has proven that it forwards them."""
        connections = smbd_sessions.connections_at(self._state, entry.address)
        clients = {each.src.host for each in connections if each.dst.port == SMB_PORT}
        clients = {each for each in clients if not self._operations.interfaces_with(each)}
        if not clients or not entry.is_local:
            return False
        request_serial = entry.request_serial
        problem = self._find_obstacle(entry, pnn) or await self._propose(entry, pnn, clients)
        if problem and entry.request_serial == request_serial:
            self._proposed.pop(entry.address, None)
            self._report(entry, problem)
        return not problem

    def _report(self, entry: AddressEntry, problem: str) -> None:
        self.problem = entry.why_cut = problem
        text = f"cannot keep the SMB clients of {entry.address}: {problem}"
        self._state.log(LogLevel.WARNING, text)
        self._state.record_event("address", self._state.pnn, text)

    async def keep(self, entry: AddressEntry, pnn: int) -> str:
        """After `prepare`: take the address off its interface. Returns an error, or ""."""
        kept = self._proposed.pop(entry.address)
        kept.confirmed_s = self._state.now_s
        self._table.set_kept(entry, kept)
        if error := await self._operations.keep(entry):
            self._report(entry, error)
            return error
        text = f"keeps {len(kept.clients)} SMB clients of {entry.address}; node {pnn} forwards their packets"
        self._state.log(LogLevel.NOTICE, text)
        # Clients may have come since the probe. The next node must know them before it announces the address.
        await self._send_list(pnn)
        return ""

    def _find_obstacle(self, entry: AddressEntry, pnn: int) -> str:
        state = self._state
        if not state.config.manages_interfaces or entry.interface in ("", LOOPBACK):
            return "the daemon does not have the address on a network interface"
        if pnn == NOBODY:
            return "no node takes the address"
        if reason := self._why_all_must_leave() or self._why_not_forwarder(pnn):
            return reason
        if pnn in state.linked and pnn not in state.profiles:
            return f"the release of node {pnn} is unknown"
        if not state.has_feature(state.leader, FORWARDED_CLIENTS):
            return "the leader runs an older release"
        if not self._table.may_keep(entry) or not self._table.interfaces[entry.interface].is_up:
            return f"the address cannot stay on interface {entry.interface}"
        if not self._via(entry):
            return f"node {state.pnn} has no fixed address in that network on {entry.interface}"
        return ""

    def _why_not_forwarder(self, pnn: int) -> str:
        state = self._state
        if pnn in state.sites.remote:
            return f"node {pnn} is at a remote site"
        if self._is_older(pnn):
            return f"node {pnn} runs an older release"
        return ""

    def _is_older(self, pnn: int) -> bool:
        """A node sends its profile a moment after each new link. ctdbd sends none."""
        if pnn in self._state.profiles:
            return not self._state.has_feature(pnn, FORWARDED_CLIENTS)
        return self._without_profile.get(pnn, 0) > 1

    def _via(self, entry: AddressEntry) -> str:
        fixed = self._operations.fixed_addresses_near(entry.address, self._table.entries)
        return next((each.address for each in fixed if each.interface == entry.interface), "")

    async def _propose(self, entry: AddressEntry, pnn: int, clients: set[str]) -> str:
        kept = Kept(entry.interface, self._via(entry), entry.request_serial, probed={pnn})
        kept.set_clients(clients)
        self._proposed[entry.address] = kept
        answers = await self._send_list(pnn)
        answer = next((each for each in answers if each.address.host == entry.address), None)
        if answer is None:
            problem = f"node {pnn} does not answer for the address"
        else:
            problem = await self._probe(kept, pnn, answer)
        self._refused_until_s[pnn] = self._state.now_s + REFUSAL_S if problem else 0.0
        return problem

    async def _probe(self, kept: Kept, pnn: int, answer: Forwarding) -> str:
        if answer.error:
            return f"node {pnn} cannot forward: {answer.error}"
        remote = kept.hosts.difference(each.host for each in answer.local_clients)
        if not remote:
            return f"they run on node {pnn}"
        error = await self._operations.probe_path(answer.address.host, answer.via.host, min(remote))
        return f"a probe through node {pnn} has failed: {error}" if error else ""

    # -- what the host reports --------------------------------------------------------------------------

    def on_clients_kept(self, report: ClientsKept) -> None:
        """The clients that reach this node at an address have changed."""
        entry = self._table.kept.get(report.address)
        if entry is not None and entry.kept is not None:
            entry.kept.set_clients(report.clients)
            self._table.changes += 1

    def on_strays(self, address: str) -> None:
        """Packets of other clients have arrived. They are normal until the next node has announced itself."""
        entry = self._table.kept.get(address)
        if entry is None or entry.kept is None or entry.kept.confirmed_by != entry.pnn:
            return
        kept, now_s = entry.kept, self._state.now_s
        if kept.last_stray_s is None or now_s - kept.last_stray_s > STRAY_GAP_S:
            kept.first_stray_s = now_s
        kept.last_stray_s = now_s
        if now_s - kept.first_stray_s >= STRAYS_MAX_S:
            self._cut_early(entry, "the network keeps sending other clients to this node")

    # -- telling the other nodes ------------------------------------------------------------------------

    def describe(self) -> KeptClients:
        """The reply to GET_KEPT_CLIENTS."""
        return KeptClients(self._list(), self.is_draining, self.problem)

    async def find_unreached(self, addresses: set[str]) -> set[str]:
        """Those of the kept addresses whose node does not answer the list now."""
        holders = {each: self._table.kept[each].pnn for each in addresses & self._table.kept.keys()}
        unreached: set[str] = set()
        for pnn in sorted(set(holders.values()) - {NOBODY, self._state.pnn}):
            if not await self._send_list(pnn):
                unreached.update(address for address, holder in holders.items() if holder == pnn)
        return unreached

    def _list(self) -> tuple[KeptAddress, ...]:
        kept = {address: entry.kept for address, entry in self._table.kept.items() if entry.kept is not None}
        return tuple(
            KeptAddress(
                SockAddr(address),
                SockAddr(each.via),
                each.clients,
                has_link=self._has_link(each),
                has_strays=self._has_strays(each),
            )
            for address, each in (self._proposed | kept).items()
        )

    def _has_link(self, kept: Kept) -> bool:
        """Forwarded packets also need the fixed address, which a network manager may remove."""
        return self._table.is_up(kept.interface) and bool(self._operations.interfaces_with(kept.via))

    def _has_strays(self, kept: Kept) -> bool:
        """As of the last confirmation, so that the list does not change without an input."""
        return kept.last_stray_s is not None and kept.confirmed_s - kept.last_stray_s < 2 * CONFIRM_INTERVAL_S

    def _audience(self) -> tuple[int, ...]:
        state = self._state
        linked = sorted(state.linked - state.sites.remote)
        return tuple(pnn for pnn in linked if state.has_feature(pnn, FORWARDED_CLIENTS))

    def _publish(self, pnns: Iterable[int]) -> None:
        for pnn in pnns:
            self._runner.spawn("send the kept clients", self._send_and_confirm(pnn))

    async def _repeat(self) -> None:
        state = self._state
        while self._table.kept:
            await self._runner.sleep(CONFIRM_INTERVAL_S)
            for entry in self._table.kept.values():
                assert entry.kept is not None
                entry.kept.unconfirmed_s += CONFIRM_INTERVAL_S
            unknown = state.linked - state.profiles.keys()
            self._without_profile = {pnn: self._without_profile.get(pnn, 0) + 1 for pnn in unknown}
            self._publish(pnn for pnn in self._audience() if pnn not in self._unanswered)
        self._without_profile, self._is_repeating = {}, False

    async def _send_list(self, pnn: int) -> tuple[Forwarding, ...]:
        request = KeptClients(self._list()).pack()
        self._unanswered.add(pnn)
        reply = await self._routing.call(pnn, Control.FORWARD_CLIENTS, request, timeout_s=_ANSWER_TIMEOUT_S)
        self._unanswered.discard(pnn)
        try:
            return Forwardings.unpack(reply.data).entries
        except ProtocolError:  # A refusal or a timeout has no data.
            return ()

    async def _send_and_confirm(self, pnn: int) -> None:
        for answer in await self._send_list(pnn):
            entry = self._table.kept.get(answer.address.host)
            if entry is not None and entry.kept is not None and answer.is_holder and not entry.is_local:
                self._runner.spawn("confirm kept clients", self._confirm(entry, entry.kept, pnn, answer))

    async def _confirm(self, entry: AddressEntry, kept: Kept, pnn: int, answer: Forwarding) -> None:
        if kept.confirmed_by != pnn:
            kept.confirmed_by, kept.last_stray_s = pnn, None
        kept.confirmed_s, kept.unconfirmed_s = self._state.now_s, 0.0
        can_probe = answer.has_link and self._has_link(kept) and not self._table.is_silent
        if answer.error or (can_probe and pnn not in kept.probed):
            await self._verify_path(entry, kept, pnn, answer)
        if answer.local_clients and entry.kept is kept:
            groups = tuple(((entry.address, each.host),) for each in answer.local_clients)
            await self._operations.reset_clients(groups, idle_since_s=None)

    async def _verify_path(self, entry: AddressEntry, kept: Kept, pnn: int, answer: Forwarding) -> None:
        """A probe also fails if an outage begins, or its client leaves. So only the second failure counts."""
        kept.probed.add(pnn)
        problem = await self._probe(kept, pnn, answer)
        if not problem or entry.kept is not kept:
            return
        if answer.error or pnn in kept.doubted:
            self._cut_early(entry, problem)
        kept.doubted.add(pnn)
        kept.probed.discard(pnn)

    # -- ending -------------------------------------------------------------------------------------------

    def cut(self, address: str, reason: str) -> None:
        """End the kept connections of an address; with "", of all."""
        for entry in list(self._table.kept.values()):
            if not address:
                self._addresses.cut_kept(entry, reason)
            elif address == entry.address:
                self._cut_early(entry, reason)
        if not address and self.is_draining:
            smbd_sessions.shut_down_at_fixed_addresses(self._state)

    def _cut_early(self, entry: AddressEntry, reason: str) -> None:
        """Without `problem`, a drain would think that these clients have left by themselves."""
        if entry.kept is not None and entry.kept.clients and not entry.is_local and not entry.is_releasing:
            self.problem = reason
        self._addresses.cut_kept(entry, reason)

    def reconcile(self) -> None:
        """Cut off the clients that may not stay, and send the list if it has changed."""
        if self.is_draining:
            # An older tool enables a node by changing its flags.
            self.is_draining = bool(self._state.own.flags & NodeFlag.PERMANENTLY_DISABLED)
            if self._state.is_inactive:
                smbd_sessions.include_fixed_addresses(self._state)
        if not (self._table.kept or self._proposed or self._published[0]):
            return
        self._proposed = {
            address: each for address, each in self._proposed.items() if self._is_due(address, each)
        }
        for entry in list(self._table.kept.values()):
            if not entry.is_local and not entry.is_releasing and (reason := self._why_cut(entry)):
                self._cut_early(entry, reason)
        current = self._list(), self._audience()
        if current != self._published:
            self._published = current
            self._forwarder.store(self._state.pnn, current[0])
            self._publish(current[1])
        if self._table.kept and not self._is_repeating:
            self._is_repeating = True
            self._runner.spawn("repeat the kept clients", self._repeat())

    def _is_due(self, address: str, proposed: Kept) -> bool:
        """False if a newer request has superseded the release."""
        entry = self._table.local.get(address)
        return entry is not None and entry.request_serial == proposed.request_serial

    def _why_cut(self, entry: AddressEntry) -> str:
        state, kept = self._state, entry.kept
        assert kept is not None
        if not kept.clients:
            return "the last one has left"
        if reason := self._why_all_must_leave() or self._why_not_forwarder(entry.pnn):
            return reason
        if not self._table.may_keep(replace(entry, interface=kept.interface)):
            return "the address or its interface is taken out of service"
        if kept.unconfirmed_s >= UNCONFIRMED_MAX_S:
            return f"no node has forwarded their packets for {UNCONFIRMED_MAX_S:g} s"
        is_troubled = state.own.flags & NodeFlag.UNHEALTHY or not self._has_link(kept)
        if is_troubled and self._is_older(state.leader):
            return "this node is in trouble, and its leader runs an older release"
        return ""

    def _why_all_must_leave(self) -> str:
        state = self._state
        if not state.tunables.connection_draining:
            return "ConnectionDraining is 0"
        if state.runstate is RunState.SHUTDOWN:
            return "this node is shutting down"
        if state.own.is_remote:
            return "this node is at a remote site"
        if state.own.flags & NodeFlag.PERMANENTLY_DISABLED and not self.is_draining:
            return "this node is disabled"
        return ""
