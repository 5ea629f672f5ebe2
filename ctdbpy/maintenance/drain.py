# SPDX-License-Identifier: GPL-3.0-or-later
"""Take a node out of service without cutting off its clients: move its addresses away, wait, then stop it.

    with Connection() as connection:
        drain(connection, 2, on_progress=lambda progress: print(progress.text))
        resume(connection, 2)

The connection may be to any node of the cluster. First the clients of Samba's witness service are told to
move, and the node is disabled. Its addresses leave, but its SMB clients stay until they have no open file
(see `departure`). When they have gone, and have had time to reconnect, the node is stopped, and a recovery
moves its records to the other nodes. It is no longer disabled then, so `ctdb continue` is enough to bring it
back.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import count
from typing import Final

from ctdbpy.client.connection import Connection, TimeUp, answer_of
from ctdbpy.client.maintenance import find_record
from ctdbpy.client.names import node_texts
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.presence import Unreadable
from ctdbpy.client.quorum import profiles_of
from ctdbpy.diagnosis.checks.findings import Finding
from ctdbpy.diagnosis.health import snapshot, verdict
from ctdbpy.errors import ClientError, InvalidArgument, NeedsForce
from ctdbpy.maintenance import impact, records, witness
from ctdbpy.maintenance.departure import UNKNOWN_COUNT, Departure, GaveUp, new_terms
from ctdbpy.maintenance.holders import HeldFiles
from ctdbpy.wire.addresses import PublicIp, PublicIpList
from ctdbpy.wire.constants import BROADCAST_CONNECTED, ControlFlag, NodeFlag
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.extensions import CheckResult, ServedConnections
from ctdbpy.wire.maintenance import CLIENTS_TIMEOUT_MAX_S, CLIENTS_TIMEOUT_S, DEFAULT_REASON, DrainTerms
from ctdbpy.wire.nodes import BanState, NodeEntry, NodeMap, SrvidMessage
from ctdbpy.wire.profiles import CONFIRMED_COPIES, HEALTH_CHECKS
from ctdbpy.wire.srvids import SRVID_TAKEOVER_RUN, SRVID_TOOL_RANGE

#: Timeout for moving the addresses, and for stopping the node. Both take less than a second unless the
#: cluster is busy.
STEP_TIMEOUT_S: Final = 30.0
#: How long a resumed node has to start its services and pass a health check, if it must.
HEALTH_TIMEOUT_S: Final = 90.0
#: Interval for repeating a request. A daemon loses requests that it forwards before it has links to others.
_RETRY_S: Final = 3.0
#: A client that has moved ends its registration. Samba ends it 5 s after the notice in any case.
_WITNESS_TIMEOUT_S: Final = 10.0
#: Time for clients that have moved to log in and open their files. Samba does not report when they have.
_RECONNECT_S: Final = 2.0
#: The confirmations of a recovery may reach the stopped node after this tool has seen its end.
_CONFIRM_TIMEOUT_S: Final = 3.0
_NAMES_MAX: Final = 5

_serial = count(1)


class NotHealthy(ClientError):
    """A node is resumed, but does not serve yet, or has not passed a health check in time."""


class Step(Enum):
    """The stage of draining or resuming a node."""

    CHECKED = "checked"
    ADDRESSES = "addresses"
    CLIENTS = "clients"
    #: Clients hold the drain up. The text names them, and comes again only when they change.
    WAITING = "waiting"
    STOPPING = "stopping"
    DONE = "done"


@dataclass(frozen=True, slots=True)
class Progress:
    """What has just happened. `left` is the number of addresses or client connections that remain."""

    step: Step
    text: str
    left: int = 0


_Address = IPv4Address | IPv6Address
_OnProgress = Callable[[Progress], None]


def drain(
    connection: Connection,
    pnn: int,
    *,
    clients_limit_s: float = CLIENTS_TIMEOUT_S,
    give_up: bool = False,
    force: bool = False,
    reason: str = "",
    by: str = "",
    until_restart: bool = False,
    on_progress: _OnProgress = lambda _progress: None,
) -> str:
    """Move all addresses away from a node, wait for its clients to leave, and stop it.

    The node stays stopped until `resume`, also after a restart.
    Returns a warning, or "": clients were cut off, or the node may serve again after a restart.

    Args:
        clients_limit_s: How long to wait for clients. Those that are left then are cut off.
        give_up: Do not cut them off. The node serves again instead.
        force: Continue even if no other node can serve some address, or if records would be lost.
        reason: Recorded for all nodes, with the name `by`.
        until_restart: Without a reason, the node serves again when its daemon restarts.

    Raises:
        DrainEnded: The drain has given up (`GaveUp`), or the node was resumed meanwhile.
        ClientError: The node cannot be drained; the text says why. If the first check fails, nothing has
            changed. After a later failure the node stays disabled; it still serves its connected clients.
    """
    if not reason and not until_restart:
        reason = DEFAULT_REASON
    tool = Drain(connection, pnn, on_progress)
    return tool.run(clients_limit_s, force=force, reason=reason, by=by, give_up=give_up)


def check_limit(clients_limit_s: float) -> None:
    """Raises InvalidArgument unless a drain can wait that long. More than a week counts as a week."""
    if not clients_limit_s >= 0:
        raise InvalidArgument(f"cannot wait for {clients_limit_s:g} s: the least is 0")


def resume(
    connection: Connection,
    pnn: int,
    *,
    health_limit_s: float = 0.0,
    on_progress: _OnProgress = lambda _progress: None,
) -> None:
    """Undo a drain, finished or not, or a ban: the node takes part again and serves addresses.

    Raises ClientError, and NotHealthy if the node is resumed but does not serve. With `health_limit_s`, it
    waits that long for a health check.
    """
    Drain(connection, pnn, on_progress).undo(health_limit_s)


class Drain:
    """Drains or resumes one node."""

    def __init__(
        self, connection: Connection, pnn: int, on_progress: _OnProgress = lambda _progress: None
    ) -> None:
        self._connection = connection
        self._cluster = Cluster(connection, limit_s=STEP_TIMEOUT_S)
        self._pnn = pnn
        self._on_progress = on_progress
        #: After `run`: the SMB locks and writers that it has broken.
        self.broken = HeldFiles()

    # -- drain ----------------------------------------------------------------------------------------

    def run(
        self, clients_limit_s: float, *, force: bool, reason: str = "", by: str = "", give_up: bool = False
    ) -> str:
        """Drain the node: all steps in order. Returns a warning, or ""."""
        check_limit(clients_limit_s)
        node = self._node()
        if not force and (manager := impact.describe_manager(self._connection, self._pnn)):
            raise NeedsForce(f"cannot drain node {self._pnn}: {manager}", "if the resource is unmanaged")
        if node.flags & NodeFlag.INACTIVE:
            warning = ""
            if reason:
                warning = self._record(reason, by, None, force=force)
                # A ban would end by itself.
                self._send_control(Control.STOP_NODE)
            self._report(Step.DONE, f"node {self._pnn} is out of service already")
            return warning
        earlier = None
        with suppress(Unreadable):
            earlier = self._recorded_terms(node)
        was_disabled = earlier.was_disabled if earlier else bool(node.flags & NodeFlag.PERMANENTLY_DISABLED)
        limit_s = min(clients_limit_s, CLIENTS_TIMEOUT_MAX_S)
        terms = new_terms(limit_s, gives_up=give_up, was_disabled=was_disabled)
        if earlier:
            # Processes that wait already follow the newest terms. Their host's clock may be ahead.
            set_us = max(terms.set_us, earlier.set_us + 1)
            terms = replace(terms, set_us=set_us, deadline_us=max(terms.deadline_us, set_us))
        return self._run(terms, lambda: self._record(reason, by, terms, force=force), force=force)

    def finish(self, *, force: bool) -> str:
        """Go on with a drain whose command has died, on the terms of its record. Returns a warning, or ""."""
        node = self._node()
        if node.flags & NodeFlag.INACTIVE:
            return ""
        terms = self._recorded_terms(node) or new_terms(CLIENTS_TIMEOUT_S, gives_up=False, was_disabled=True)
        return self._run(terms, lambda: "", force=force)

    def _recorded_terms(self, node: NodeEntry) -> DrainTerms | None:
        """The terms of the drain that is under way. Raises ClientError if the record cannot be read."""
        if not node.flags & NodeFlag.PERMANENTLY_DISABLED:
            return None
        record = find_record(self._connection, node)
        return record.terms if record else None

    def _run(self, terms: DrainTerms, record: Callable[[], str], *, force: bool) -> str:
        if not force:
            self._require_active_majority()
        self._check_takeover_possible(force=force)
        departure = self._new_departure()
        if not self._node().flags & NodeFlag.PERMANENTLY_DISABLED:
            departure.check_kept(terms)
        self._move_witness_clients()
        with records.draining(self._connection, self._pnn, force=force):
            unrecorded = record()
            self._take_out(departure, terms, force=force)
        self._report(Step.DONE, f"node {self._pnn} is stopped, out of service")
        self.broken = departure.broken
        return "; ".join(filter(None, [unrecorded, departure.describe_cuts()]))

    def _new_departure(self) -> Departure:
        report, name = partial(self._report, Step.CLIENTS), partial(self._report, Step.WAITING)
        return Departure(self._connection, self._pnn, report, name)

    def _take_out(self, departure: Departure, terms: DrainTerms, *, force: bool) -> None:
        served = self._connections(UNKNOWN_COUNT)
        departure.begin()
        self._send_control(Control.DRAIN_NODE if departure.can_keep else Control.DISABLE_NODE)
        self._wait_flags(NodeFlag.PERMANENTLY_DISABLED, NodeFlag.PERMANENTLY_DISABLED)
        self._move_addresses(force=force)
        try:
            departure.wait(terms)
            if served is not None and served.count:
                self._let_clients_reconnect()
            departure.check_not_called_off(terms)
        except GaveUp as error:
            then = self._give_up(terms)
            raise GaveUp("; ".join(filter(None, [str(error), then, departure.describe_cuts()]))) from None
        try:
            self._stop(departure, was_disabled=terms.was_disabled, force=force)
        except ClientError as error:
            if cuts := departure.describe_cuts():
                error.args = (f"{error}; {cuts}",)
            raise

    def _give_up(self, terms: DrainTerms) -> str:
        """Put the node back into the state that it had before the drain. Returns that state."""
        if terms.was_disabled:
            self._send_control(Control.DISABLE_NODE)
            records.delete(self._connection, self._pnn)
            return "the node stays disabled"
        self._send_control(Control.ENABLE_NODE)
        self._wait_flags(NodeFlag.PERMANENTLY_DISABLED, NodeFlag(0))
        records.end(self._connection, self._pnn)
        self._reallocate()
        return "the node is in service again"

    def _stop(self, departure: Departure, *, was_disabled: bool, force: bool) -> None:
        """Another process that waits for the same drain may be ahead of this one."""
        self._report(Step.STOPPING, f"node {self._pnn} is being stopped")
        is_fetched = self._is_fetched_after_stop()
        if departure.is_stopped():
            is_fetched = self._are_copies_confirmed() and self._pnn not in node_texts(
                self._connection, "remote"
            )
        else:
            if not is_fetched:
                self._replicate_records(force=force)
            self._send_control(Control.STOP_NODE)
        self._cluster.wait_for_flags(self._pnn, NodeFlag.STOPPED, are_set=True)
        problem = ""
        try:
            # The leader is patient with a stopped node only while that is disabled, too.
            if is_fetched and (problem := self._wait_records()):
                self._report_lost_records(problem, force=force)
        finally:
            if not was_disabled:
                self._enable_stopped_node(has_failed=bool(problem) and not force)
        if active(self._cluster.nodes()):
            self._reallocate()

    def _enable_stopped_node(self, *, has_failed: bool) -> None:
        """`ctdb continue` does not enable the node, so do that now. It stays stopped."""
        try:
            self._send_control(Control.ENABLE_NODE)
        except ClientError:
            # If the node is lost, this error must not hide the one about its records.
            if not has_failed:
                raise

    def _record(self, reason: str, by: str, terms: DrainTerms | None, *, force: bool) -> str:
        """Record the maintenance. A drain without a reason also works where no node can do that.

        Returns a warning, or "".
        """
        try:
            records.begin(self._connection, self._pnn, reason, by, terms)
        except ClientError as error:
            if reason not in ("", DEFAULT_REASON) and not force:
                raise ClientError(f"{error}; drain it without --reason") from error
            self._report(Step.CHECKED, f"alerts may fire: {error}")
            if reason:
                return f"node {self._pnn} may serve again after a restart: {error}"
        return ""

    def _require_active_majority(self) -> None:
        flags = {node.pnn: node.flags for node in self._cluster.nodes() if not node.flags & NodeFlag.DELETED}
        quorum = impact.quorum_of(self._connection.pnn, profiles_of(self._connection))
        if not (text := impact.describe_lone_leader(quorum, flags | {self._pnn: NodeFlag.STOPPED})):
            return
        assert quorum is not None
        for pnn in sorted(quorum.rule.voters & flags.keys()):
            if flags[pnn] & NodeFlag.DISCONNECTED:
                text += f"; node {pnn} is off: start it, or run 'ctdbctl node remove {pnn}' if it is lost"
            elif flags[pnn] & NodeFlag.INACTIVE:
                text += f"; node {pnn} is out of service: run 'ctdbctl node resume {pnn}'"
        raise NeedsForce(f"cannot drain node {self._pnn}: {text}", "to drain it anyway")

    def _check_takeover_possible(self, *, force: bool) -> None:
        """Check that other nodes can serve every address of this node."""
        own_addresses = self._addresses()
        others = [node.pnn for node in self._cluster.nodes() if node.pnn != self._pnn and not node.flags]
        if not others and not force:
            raise NeedsForce(
                f"cannot drain node {self._pnn}: no other node is healthy, so no node would serve clients",
                "to drain it anyway",
            )
        elsewhere = {
            ip.address.host for pnn in others for ip in self._ips(pnn, ControlFlag.PUBLIC_IP_ONLY_AVAILABLE)
        }
        stranded = sorted(own_addresses - elsewhere)
        if stranded and not force:
            raise NeedsForce(
                f"cannot drain node {self._pnn}: no other node can serve {_format_list(stranded)}",
                "to drain it anyway",
            )
        self._report(
            Step.CHECKED, f"node {self._pnn} serves {len(own_addresses)} addresses", len(own_addresses)
        )

    def _move_witness_clients(self) -> None:
        """Let the clients of Samba's witness service change to other nodes, while their connections work."""
        if not witness.is_in_use(self._connection):
            return
        own_addresses = self._addresses()
        others = [ip_address(each) for each in self._served_addresses() - own_addresses]
        notified: set[str] = set()
        try:
            for address in sorted(own_addresses):
                if (target := _nearest(ip_address(address), others)) is not None:
                    notified |= witness.move_clients(address, str(target))
            if notified:
                self._report(
                    Step.CLIENTS,
                    f"{len(notified)} witness clients are told to use other nodes",
                    len(notified),
                )
            deadline_s, last_count = time.monotonic() + _WITNESS_TIMEOUT_S, UNKNOWN_COUNT
            while (
                notified and notified & witness.registrations(own_addresses) and time.monotonic() < deadline_s
            ):
                # The node answers when a client has left, or after a second.
                if (served := self._connections(last_count)) is None or not (last_count := served.count):
                    break
        except ClientError as error:
            self._report(Step.CLIENTS, f"witness clients are not moved first: {error}")

    def _move_addresses(self, *, force: bool) -> None:
        """Ask for takeover runs until the node has no addresses. A run that fails is repeated."""
        moved = self._addresses()
        deadline_s = time.monotonic() + STEP_TIMEOUT_S
        while left := self._addresses():
            if time.monotonic() >= deadline_s:
                raise ClientError(
                    f"cannot drain node {self._pnn}: it still serves {_format_list(sorted(left))} after "
                    f"{STEP_TIMEOUT_S:g} s; it stays disabled. The leader's log says why"
                )
            self._report(Step.ADDRESSES, f"{len(left)} addresses are leaving node {self._pnn}", len(left))
            self._reallocate()
        unserved = sorted(moved - self._served_addresses()) if not force else []
        if unserved:
            raise ClientError(
                f"cannot drain node {self._pnn}: no node serves {_format_list(unserved)} now; "
                "the node stays disabled"
            )
        self._report(Step.ADDRESSES, f"node {self._pnn} serves no addresses any more")

    def _let_clients_reconnect(self) -> None:
        """Delay the recovery. A client that is still reconnecting would wait for the move and for that."""
        deadline_s = time.monotonic() + _RECONNECT_S
        while time.monotonic() < deadline_s:
            # The node answers after a second, unless it has clients that are to be cut off.
            if (served := self._connections(0)) is None or served.count:
                return

    def _is_fetched_after_stop(self) -> bool:
        """True if a recovery follows the node's stop, waits for its records, and confirms them.

        An older leader does not do all that. The stop of a remote node need not cause a recovery.
        """
        lmasters = self._connection.ask(Control.GETVNNMAP, destnode=self._pnn).map
        return self._are_copies_confirmed() and self._pnn in lmasters and len(lmasters) > 1

    def _are_copies_confirmed(self) -> bool:
        profiles = profiles_of(self._connection)
        members = active(self._cluster.nodes())
        return bool(members) and all(
            pnn in profiles and CONFIRMED_COPIES in profiles[pnn].features for pnn in members
        )

    def _wait_records(self) -> str:
        """Wait for the recovery without the stopped node. Returns "" if that has used all its copies.

        Otherwise returns why that is not proven. Only the node knows all its copies, so it keeps the proof.
        """

        def is_recovered() -> bool | None:
            generation = self._cluster.generation()
            leader = self._cluster.leader(0.0)
            vnnmap = None if leader is None else self._connection.try_ask(Control.GETVNNMAP, destnode=leader)
            return (vnnmap and vnnmap.generation == generation and self._pnn not in vnnmap.map) or None

        def is_confirmed() -> bool | None:
            copies = self._connection.try_ask(Control.GET_UNCONFIRMED_COPIES, destnode=self._pnn)
            return (copies is not None and not copies.entries) or None

        try:
            self._cluster.until("the other nodes have its records", is_recovered)
        except ClientError as error:
            return str(error)
        try:
            Cluster(self._connection, limit_s=_CONFIRM_TIMEOUT_S).until("it is confirmed", is_confirmed)
        except ClientError:
            return "no recovery has confirmed that the other nodes have its records"
        return ""

    def _report_lost_records(self, problem: str, *, force: bool) -> None:
        text = (
            f"node {self._pnn} is stopped, but {problem}. Its former clients may have lost their locks, and "
            f"may have to open their files again; see 'ctdbctl why {self._pnn}'"
        )
        if not force:
            raise ClientError(text)
        self._report(Step.STOPPING, text)

    def _replicate_records(self, *, force: bool) -> None:
        """Start a recovery: it copies records whose newest version only this node has to all other nodes."""
        try:
            # Another node would be in recovery mode, and keep clients waiting, until the leader's next poll.
            self._cluster.recover(self._cluster.wait_for_leader())
        except ClientError as error:
            if not force:
                raise NeedsForce(
                    f"cannot drain node {self._pnn}: no other node has its newest records: {error}; "
                    "it stays disabled, without addresses",
                    "if they may be lost",
                ) from error

    # -- resume ---------------------------------------------------------------------------------------

    def undo(self, health_limit_s: float = 0.0) -> None:
        """Unban, continue and enable the node, then let it serve addresses."""
        self._rejoin()
        # A node that was inactive when it was drained learns of that after its next start, and stops itself.
        if self._own_view().flags & NodeFlag.STOPPED:
            self._rejoin()
        if health_limit_s:
            self._wait_healthy(health_limit_s)
            self._reallocate()
        self._report(Step.DONE, f"node {self._pnn} serves {len(self._addresses())} addresses")

    def _rejoin(self) -> None:
        node = self._own_view()
        if node.flags & NodeFlag.BANNED:
            self._connection.ask(Control.SET_BAN_STATE, BanState(self._pnn, 0), destnode=self._pnn)
        if node.flags & NodeFlag.STOPPED:
            self._send_control(Control.CONTINUE_NODE)
        if node.flags & NodeFlag.PERMANENTLY_DISABLED:
            self._send_control(Control.ENABLE_NODE)
        out = NodeFlag.BANNED | NodeFlag.STOPPED | NodeFlag.PERMANENTLY_DISABLED
        self._wait_flags(out, NodeFlag(0))
        self._report(Step.STOPPING, f"node {self._pnn} takes part again")
        self._wait_for_service()
        records.end(self._connection, self._pnn)

    def _wait_for_service(self) -> None:
        """Wait for a takeover run. Raises NotHealthy if there is none, at once if a human has to decide."""
        try:
            self._reallocate(self._check_no_decision_due)
        except TimeUp as error:
            raise self._not_serving(snapshot.find_outage(self._connection) or error) from None

    def _check_no_decision_due(self) -> None:
        if (outage := snapshot.find_outage(self._connection)) and outage.condition.involves(
            *verdict.DATA_WAITS
        ):
            raise self._not_serving(outage)

    def _not_serving(self, why: Finding | TimeUp) -> NotHealthy:
        return NotHealthy(f"node {self._pnn} is resumed, but does not serve yet: {why}")

    def _wait_healthy(self, limit_s: float) -> None:
        self._report(Step.STOPPING, f"node {self._pnn} starts and checks its services")
        try:
            Cluster(self._connection, limit_s=limit_s).until(
                "it is healthy", lambda: self._is_healthy(limit_s) or None
            )
        except TimeUp:
            report = self._connection.try_ask(Control.GET_REASONS, self._pnn, destnode=self._pnn)
            reasons = [each.text for each in report.standing.entries if each.flags] if report else []
            raise NotHealthy(
                f"node {self._pnn} is resumed, but not healthy after {limit_s:g} s: "
                f"{'; '.join(reasons) or 'no health check has ended'}; see 'ctdbctl why {self._pnn}'"
            ) from None

    def _is_healthy(self, limit_s: float) -> bool:
        if self._node().flags or self._own_view().flags:
            return False
        # A stopped node runs no checks, so its flags are from before the maintenance.
        replies = self._connection.controls(Control.CHECK_HEALTH, nodes=[self._pnn], timeout_s=limit_s)
        if (reply := replies.get(self._pnn)) is None:
            return False
        if reply.status != 0:
            profile = profiles_of(self._connection).get(self._pnn)
            return not self._node().flags and (profile is None or HEALTH_CHECKS not in profile.features)
        return answer_of(Control.CHECK_HEALTH, reply) in (CheckResult.GOOD, CheckResult.DELAYED)

    # -- controls ---------------------------------------------------------------------------------------

    def _node(self) -> NodeEntry:
        for node in self._cluster.nodes():
            if node.pnn == self._pnn and not node.flags & NodeFlag.DELETED:
                if node.flags & NodeFlag.DISCONNECTED:
                    raise ClientError(f"cannot reach node {self._pnn}: it is disconnected")
                return node
        raise ClientError(f"there is no node {self._pnn}")

    def _own_view(self) -> NodeEntry:
        """The node as it sees itself. Just after its restart, the others still have its earlier flags."""
        nodemap: NodeMap = self._connection.ask(Control.GET_NODEMAP, destnode=self._node().pnn)
        return nodemap.nodes[self._pnn]

    def _send_control(self, opcode: Control) -> None:
        self._connection.ask(opcode, destnode=self._pnn)

    def _wait_flags(self, mask: NodeFlag, expected: NodeFlag) -> None:
        """Wait until the connected daemon sees these flags on the node."""
        deadline_s = time.monotonic() + STEP_TIMEOUT_S
        while (flags := NodeFlag(self._node().flags) & mask) != expected:
            if time.monotonic() >= deadline_s:
                raise ClientError(f"cannot wait longer for node {self._pnn}: its flags are {flags!r}")
            # A flag change reaches the other daemons by a message. They have it by the end of a takeover run.
            self._reallocate()

    def _ips(self, pnn: int, flags: int = 0) -> tuple[PublicIp, ...]:
        reply = self._connection.control(Control.GET_PUBLIC_IPS, destnode=pnn, flags=flags)
        if reply.status != 0:
            raise ClientError(f"cannot do GET_PUBLIC_IPS: {reply.error or f'status {reply.status}'}")
        ips: PublicIpList = decode_reply(Control.GET_PUBLIC_IPS, reply.data)
        return ips.ips

    def _addresses(self) -> set[str]:
        """The addresses that the node itself reports as served."""
        return {ip.address.host for ip in self._ips(self._pnn) if ip.pnn == self._pnn}

    def _served_addresses(self) -> set[str]:
        """The addresses that healthy nodes report as served."""
        healthy = [node.pnn for node in self._cluster.nodes() if not node.flags]
        return {ip.address.host for pnn in healthy for ip in self._ips(pnn) if ip.pnn == pnn}

    def _connections(self, last_count: int) -> ServedConnections | None:
        served: ServedConnections | None = self._connection.try_ask(
            Control.GET_CONNECTIONS, last_count, destnode=self._pnn
        )
        return served

    def _reallocate(self, before_retry: Callable[[], None] = lambda: None) -> None:
        """Ask the leader for a takeover run, and wait for its end. Raises TimeUp."""
        srvid = SRVID_TOOL_RANGE | (os.getpid() & 0xFFFFFF) << 32 | next(_serial) & 0xFFFFFFFF
        connection = self._connection
        connection.ask(Control.REGISTER_SRVID, srvid=srvid)
        try:
            deadline_s = time.monotonic() + STEP_TIMEOUT_S
            request = SrvidMessage(connection.pnn, srvid).pack()
            while (left_s := deadline_s - time.monotonic()) > 0:
                connection.message(BROADCAST_CONNECTED, SRVID_TAKEOVER_RUN, request)
                # The status in the answer does not matter: callers check the result.
                if connection.message_to(srvid, timeout_s=min(left_s, _RETRY_S)) is not None:
                    return
                before_retry()
            raise TimeUp(
                f"cannot wait longer for a takeover run: none has ended within {STEP_TIMEOUT_S:g} s; "
                f"'ctdbctl status' shows why, and the state of node {self._pnn}"
            )
        finally:
            connection.ask(Control.DEREGISTER_SRVID, srvid=srvid)

    def _report(self, step: Step, text: str, left: int = 0) -> None:
        self._on_progress(Progress(step, text, left))


def _nearest(address: _Address, others: list[_Address]) -> _Address | None:
    """The address with the longest common prefix, which the same clients most likely reach."""
    same_family = [each for each in others if each.version == address.version]
    return min(same_family, key=lambda each: int(each) ^ int(address), default=None)


def _format_list(names: list[str]) -> str:
    more = f" and {len(names) - _NAMES_MAX} more" if len(names) > _NAMES_MAX else ""
    return ", ".join(names[:_NAMES_MAX]) + more
