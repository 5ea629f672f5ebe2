# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's public addresses: taking one, releasing one, dropping all.

To take an address, this node assigns it to an interface, announces it, notifies local clients, and then runs
event scripts. To release one, it waits for its clients, removes the address, ends its connections, notifies
local clients, and then runs event scripts. With `scripts_first` the scripts run before the address moves. A
node that is stopped or banned drops all addresses in the same step, without waiting for scripts. A node
without a lease first only blocks their traffic (see `silence`). In a planned move, SMB clients stay on this
node (see `forwarding`).

The last request for an address wins. Earlier requests that are still in progress fail with `SUPERSEDED`.

Source: docs/reference 7.14; docs/decisions/007.
"""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel, ReadPublicAddresses
from ctdbpy.core.failover import smbd_sessions
from ctdbpy.core.failover.address_operations import AddressOperations
from ctdbpy.core.failover.failback import HELD
from ctdbpy.core.failover.relapses import Relapses
from ctdbpy.core.failover.route_repair import RouteRepair
from ctdbpy.core.failover.silence import AddressSilence
from ctdbpy.core.failover.table import AddressEntry, AddressTable
from ctdbpy.core.inputs import PublicAddressEntry, PublicAddressesRead
from ctdbpy.core.procedures import PendingRequests, Procedure, Promise, Runner
from ctdbpy.core.state import NOBODY, State
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag, RunState
from ctdbpy.wire.forwarding import SMB_PORT
from ctdbpy.wire.srvids import SRVID_NFS_REQUESTS_HELD, SRVID_REBALANCE_NODE, SRVID_RELEASE_IP, SRVID_TAKE_IP
from ctdbpy.wire.structures import Connection

#: The error for a request during a recovery. The leader retries afterwards.
IN_RECOVERY: Final = "this node is in recovery"
#: The status of an error that affects individual addresses. The node can still serve the others.
ADDRESS_REFUSED: Final = -errno.EADDRNOTAVAIL
SUPERSEDED: Final = "superseded by a newer request for this address"

#: If the host cannot remove a dropped address, this node retries at this interval.
DROP_RETRY_S: Final = 1.0
#: If the event `takeip` fails, it runs again after this time.
TAKEIP_RETRY_S: Final = 10.0
#: If this host cannot assign an address, it leaves the address to other nodes for this time. After each
#: further failure in a row the time doubles, up to BACKOFF_MAX_S.
BACKOFF_S: Final = 5.0
BACKOFF_MAX_S: Final = 300.0
_DOUBLINGS_MAX: Final = 10
#: Maximum number of addresses that one log line names.
LOGGED_MAX: Final = 20

#: Flags of a node that may serve no address. An int for speed: it is tested after every input.
_BLOCKING_FLAGS: Final = int(NodeFlag.INACTIVE | NodeFlag.DISABLED)

_Exclude = Callable[[], Awaitable[str]]
_IsHeld = Callable[[str], Awaitable[bool]]
_RunEvent = Callable[..., Promise[Any]]


class ClientKeeper(Protocol):
    """Lets the SMB clients of an address stay on this node in a release: `forwarding.backend.Backend`."""

    async def prepare(self, entry: AddressEntry, pnn: int) -> bool: ...

    async def keep(self, entry: AddressEntry, pnn: int) -> str: ...


class LocalAddresses:
    """Takes, releases and drops public addresses on this node.

    `run_event(name, *args)` runs event scripts.
    """

    def __init__(self, state: State, runner: Runner, run_event: _RunEvent) -> None:
        self._state = state
        self._runner = runner
        self._run_event = run_event
        self.table = AddressTable(state.pnn, moves_addresses=state.config.moves_addresses)
        self.operations = AddressOperations(state, runner)
        self.silence = AddressSilence(state, self.table, self.operations)
        self.relapses = Relapses(state, self.table, self.request_rebalance)
        self.route_repair = RouteRepair(state, runner, run_event)
        self._releases: dict[str, Procedure[str]] = {}
        #: By address: the event `takeip` that is still running.
        self._takeips: dict[str, Procedure[str]] = {}
        #: By address: when the event `takeip` runs again, after it was cancelled or has failed.
        self._takeip_retry_s: dict[str, float] = {}
        #: Why this node has to ask for a takeover run, "" if it need not.
        self.takeover_run_reason = ""
        self._unstable_since_s: float | None = None
        self._reads: PendingRequests[PublicAddressesRead] = PendingRequests()

    def load_configured(self) -> None:
        """Add the addresses that were configured when the daemon started."""
        for each in self._state.config.public_addresses:
            if problem := self.table.add(each):
                self._state.log(LogLevel.ERROR, f"cannot use public address {each.address}: {problem}")

    # -- taking --------------------------------------------------------------------------------------

    def why_not_take(self) -> str:
        """Why this node must not take an address now, "" if it may."""
        state = self._state
        if state.runstate is RunState.SHUTDOWN:
            return "this node is shutting down"
        if state.is_inactive:
            return "this node is banned or stopped"
        if state.is_recovering or state.lease.suspended:
            return IN_RECOVERY
        return ""

    async def take_over(self, entry: AddressEntry, exclude: _Exclude | None = None) -> str:
        """Take an address.

        Returns "" when it is on its interface, or an error. Scripts may still run then.
        exclude: unless the leader has seen to it, makes sure that no other node has the address.
        """
        if problem := self.why_not_take():
            return problem
        interface = self.table.best_interface(entry)
        if not interface:
            return f"no interface of {entry.address} is up"
        if entry.is_assigned and not entry.is_releasing:
            if better := self.table.better_interface(entry):
                return await self.change_interface(entry, better)
            if entry.needs_takeip and entry.address not in self._takeips:
                self._start_takeip(entry)
            return ""
        return await self._take_over(entry, interface, exclude)

    async def _take_over(self, entry: AddressEntry, interface: str, exclude: _Exclude | None) -> str:
        request_serial = self._next_serial(entry)
        self.table.set_local(entry, interface)
        entry.is_assigned = False
        entry.needs_takeip = True
        entry.orphans.clear()
        if exclude:
            problem = await exclude() or self.why_not_take()
            if entry.request_serial != request_serial:
                if not entry.is_local:
                    # A run has given it to another node, which may have got this node's release afterwards.
                    self.takeover_run_reason = f"a takeover run has overtaken the move of {entry.address}"
                return SUPERSEDED
            if problem:
                self.table.clear_local(entry)
                self.takeover_run_reason = problem
                return problem
        self._state.log(LogLevel.NOTICE, f"takes {cidr(entry)} on interface {interface}")
        if scripts_first := self._state.scripts_first:
            self._start_takeip(entry)
            problem = await self._takeips[entry.address]
            if entry.request_serial != request_serial:
                return SUPERSEDED
            if problem:
                self.table.clear_local(entry)
                return problem
        # Only these connections were the previous node's. Those added during `assign` are this node's own.
        inherited = entry.own_connections()
        error = await self.operations.assign(entry)
        if entry.request_serial != request_serial:
            return SUPERSEDED
        if error:
            self.give_up(entry, error)
            return f"cannot put {cidr(entry)} on {interface}: {error}"
        entry.is_assigned = True
        entry.error, entry.failures = "", 0
        self.table.set_kept(entry, None)
        self._announce(entry, (*inherited, *entry.orphans))
        if not scripts_first:
            self._start_takeip(entry)
        return ""

    def give_up(self, entry: AddressEntry, error: str) -> None:
        """This host cannot assign an address: drop it, and leave it to other nodes for a while."""
        self.drop(entry)
        wait_s = min(BACKOFF_S * 2 ** min(entry.failures, _DOUBLINGS_MAX), BACKOFF_MAX_S)
        entry.error = error
        entry.failures += 1
        entry.backoff_until_s = self._state.now_s + wait_s

        async def offer_again() -> None:
            await self._runner.sleep(wait_s)
            self.table.changes += 1

        self._runner.spawn(f"offer {entry.address} again", offer_again())

    def _announce(self, entry: AddressEntry, inherited: tuple[Connection, ...]) -> None:
        """Tell the network, the address's old clients and local clients that this node has the address.

        The old clients get tickles and reconnect, so their old connections are taken off the list.
        """
        self.operations.announce(entry, inherited)
        # If a release was superseded, its connections may go on.
        served = set(smbd_sessions.connections_at(self._state, entry.address)) if inherited else set()
        for connection in inherited:
            if connection not in served:
                entry.connections.pop(connection, None)
        # A backend answers this node's list with the connections that it lacks.
        if inherited or entry.forwarded:
            self.table.unsent_connections.add(entry.address)
        self._notify_clients(SRVID_TAKE_IP, entry)

    async def change_interface(self, entry: AddressEntry, interface: str) -> str:
        """Move an address to another interface of this node. Its connections survive."""
        request_serial = self._next_serial(entry)
        old = entry.interface
        self.table.set_local(entry, interface)
        self._state.log(LogLevel.NOTICE, f"moves {cidr(entry)} from interface {old} to {interface}")
        error = await self.operations.assign(entry)
        if entry.request_serial != request_serial:
            return SUPERSEDED
        if error:
            if old in self.table.interfaces:
                self.table.set_local(entry, old)
            return f"cannot move {cidr(entry)} to {interface}: {error}"
        self.operations.announce(entry, entry.own_connections())
        result = await self._run_event("updateip", old, interface, entry.address, str(entry.prefix))
        return "" if result.is_good else str(result.text)

    def _start_takeip(self, entry: AddressEntry) -> None:
        """Start the event `takeip`. `wait_for_takeip` waits for its result."""
        args = (entry.interface, entry.address, str(entry.prefix))
        request_serial = entry.request_serial

        async def run() -> str:
            result = await self._run_event("takeip", *args)
            if self._takeips.get(entry.address) is procedure:
                del self._takeips[entry.address]
            if entry.request_serial == request_serial:
                entry.needs_takeip = not result.is_good
            if result.is_good:
                return ""
            if result.was_cancelled:
                # A recovery has begun and cancels events. `reconcile` runs the event again when it is over.
                self._takeip_retry_s[entry.address] = self._state.now_s
                text = f"serves {entry.address}, but {result.text}; it runs again after the recovery"
                self._state.log(LogLevel.NOTICE, text)
            else:
                self._takeip_retry_s[entry.address] = self._state.now_s + TAKEIP_RETRY_S
                text = f"serves {entry.address}, but {result.text}; trying again in {TAKEIP_RETRY_S:g} s"
                self._state.log(LogLevel.ERROR, text)
            return str(result.text)

        procedure = self._runner.spawn(f"takeip {entry.address}", run())
        self._takeips[entry.address] = procedure

    async def wait_for_takeip(self) -> str:
        """Wait until all running `takeip` events have ended. Returns their errors, or ""."""
        problems = [problem for each in list(self._takeips.values()) if (problem := await each)]
        return "; ".join(problems)

    # -- releasing -----------------------------------------------------------------------------------

    async def release(
        self,
        entry: AddressEntry,
        pnn: int,
        is_held: _IsHeld | None = None,
        keeper: ClientKeeper | None = None,
    ) -> str:
        """Release an address that node `pnn` takes next.

        Returns "" when it has left this host, or an error.
        is_held: is asked while the clients' requests are held back. If it says yes, the error is `HELD`.
        keeper: is given for a planned move. If it keeps the clients, `is_held` is not asked.
        """
        if not entry.is_local and not self._is_on_an_interface(entry):
            self._set_holder(entry, pnn)
            return ""
        pending = self._releases.get(entry.address)
        if pending is None or not entry.is_releasing:
            entry.is_releasing = True
            work = self._release(entry, pnn, is_held, keeper)
            pending = self._runner.spawn(f"release {entry.address}", work)
            self._releases[entry.address] = pending
        problem = await pending
        if problem == HELD and is_held is None:
            # This request has joined a failback, but is no failback itself.
            return await self.release(entry, pnn, keeper=keeper)
        if not problem:
            self._set_holder(entry, pnn)
        return problem

    def _is_on_an_interface(self, entry: AddressEntry) -> bool:
        """The loopback interface does not count while clients are kept, or may just have been."""
        return entry.kept is None and bool(self.operations.interfaces_with(entry.address))

    def cut_kept(self, entry: AddressEntry, reason: str) -> None:
        """End the connections that this node keeps at an address, in the same way as in a release."""
        if entry.kept is None or entry.is_local or entry.is_releasing:
            return
        if count := len(entry.kept.clients):
            text = f"cuts off {count} kept SMB clients of {entry.address}: {reason}"
            self._state.log(LogLevel.WARNING, text)
            self._state.record_event("address", self._state.pnn, text)
        else:
            self._state.log(LogLevel.NOTICE, f"the last kept client of {entry.address} has left")
        entry.is_releasing = True
        work = self._cut_kept(entry, self._next_serial(entry))
        self._releases[entry.address] = self._runner.spawn(f"cut clients of {entry.address}", work)

    async def _cut_kept(self, entry: AddressEntry, request_serial: int) -> str:
        # Only a node that has the address can wake the clients by tickles. Otherwise this one tells them.
        has_holder = entry.kept is not None and not entry.kept.unconfirmed_s and not entry.is_deleted
        problem = await self._end_connections(entry, entry.pnn if has_holder else NOBODY, request_serial)
        if entry.request_serial == request_serial:
            # If the host has failed to remove the address, `address_repair` tries again.
            self._forget_kept(entry)
        return problem

    def _forget_kept(self, entry: AddressEntry) -> None:
        self.table.set_kept(entry, None)
        self._set_holder(entry, entry.pnn)
        # Scripts have left their routes for the clients.
        self.route_repair.request()

    @property
    def is_releasing(self) -> bool:
        """True while an address is being released."""
        return not all(each.done for each in self._releases.values())

    async def wait_for_releases(self) -> None:
        """Wait until the releases that have begun are done, for TakeoverTimeout at most."""

        async def wait() -> None:
            for each in list(self._releases.values()):
                await each

        timeout_s = self._state.tunables.takeover_timeout
        await self._runner.with_timeout(self._runner.spawn("finish releases", wait()), timeout_s, None)

    async def _release(
        self, entry: AddressEntry, pnn: int, is_held: _IsHeld | None, keeper: ClientKeeper | None
    ) -> str:
        request_serial = self._next_serial(entry)
        entry.why_cut = ""
        if pnn != NOBODY:
            self._state.log(LogLevel.NOTICE, f"releases {cidr(entry)}: node {pnn} takes it over")
        elif entry.is_deleted:
            self._state.log(LogLevel.NOTICE, f"releases {cidr(entry)}: it is deleted")
        else:
            self._state.log(LogLevel.ERROR, f"releases {cidr(entry)}: no node will serve it")
        interface = entry.interface
        if keeper is not None and not await keeper.prepare(entry, pnn):
            keeper = None
        if entry.request_serial != request_serial:
            return SUPERSEDED
        # NFS comes first, so that SMB clients do not have to wait for it.
        if self._state.has_nfs:
            self._notify_clients(SRVID_NFS_REQUESTS_HELD, entry)
            await self.operations.hold_requests(entry, (self._state.nfs_port,))
            if entry.request_serial != request_serial:
                return SUPERSEDED
        if keeper is None:
            problem = await self._end_connections(entry, pnn, request_serial, is_held)
        else:
            problem = await self._keep_connections(entry, pnn, request_serial, keeper)
        if problem:
            return problem
        if keeper is None:
            # A takeover that this release has superseded may have found kept clients.
            self.table.set_kept(entry, None)
        self.table.clear_local(entry)
        # Before the next step, which checks whether that node can forward kept clients.
        self._set_holder(entry, pnn)
        entry.is_assigned = False
        if interface and not self._state.scripts_first:
            self._runner.spawn(f"releaseip {entry.address}", self._run_releaseip(entry, interface))
        return ""

    async def _keep_connections(
        self, entry: AddressEntry, pnn: int, request_serial: int, keeper: ClientKeeper
    ) -> str:
        """Take the address off its interface, and keep its SMB clients. Returns "", or why it stays."""
        if ports := tuple(each for each in self._served_ports(entry) if each != SMB_PORT):
            await self.operations.wait_for_idle(entry, ports)
        if self._state.scripts_first and entry.request_serial == request_serial:
            await self._run_releaseip(entry, entry.interface)
        if entry.request_serial != request_serial:
            return SUPERSEDED
        has_failed = await keeper.keep(entry, pnn)
        error = ""
        if has_failed and entry.request_serial == request_serial:
            error = await self.operations.remove(entry)
        if entry.request_serial != request_serial:
            return SUPERSEDED
        if has_failed:
            self.table.set_kept(entry, None)
            self._announce_release(entry)
        self.operations.stop_announcing(entry)
        return self._finish_release(entry, error)

    async def _end_connections(
        self, entry: AddressEntry, pnn: int, request_serial: int, is_held: _IsHeld | None = None
    ) -> str:
        """Remove the address, and end its connections. Returns "", or why it stays."""
        if entry.request_serial != request_serial:
            return SUPERSEDED
        # A client that learns of the move from the next node reconnects at once. One whose server closes the
        # connection here retries after a second. That is better only if it is never idle.
        closes_first = is_held is not None or not await self._wait_for_idle_clients(entry, pnn)
        if entry.request_serial != request_serial:
            return SUPERSEDED
        if closes_first and (problem := await self._close_connections(entry, is_held)):
            return problem
        if self._state.scripts_first and entry.interface and entry.request_serial == request_serial:
            await self._run_releaseip(entry, entry.interface)
        error = "" if entry.request_serial != request_serial else await self.operations.remove(entry)
        if entry.request_serial != request_serial:
            return SUPERSEDED
        if not closes_first:
            self._announce_release(entry)
        return self._finish_release(entry, error)

    def _finish_release(self, entry: AddressEntry, error: str) -> str:
        self._releases.pop(entry.address, None)
        entry.is_releasing = False
        return f"cannot release {cidr(entry)}: {error}" if error else ""

    async def _wait_for_idle_clients(self, entry: AddressEntry, pnn: int) -> bool:
        """Wait for a good moment to remove the address without telling its clients.

        Returns False if a client is never idle, or if no next node would tell it.
        """
        ports = self._served_ports(entry)
        if not ports:
            return True
        return pnn != NOBODY and not await self.operations.wait_for_idle(entry, ports)

    async def _close_connections(self, entry: AddressEntry, is_held: _IsHeld | None) -> str:
        """Give each client its last answer together with the end of its connection.

        Returns "", or why the address stays.
        """
        request_serial = entry.request_serial
        # Also keep new clients out. One could take a lock while the event scripts run.
        await self.operations.hold_replies(entry, tuple(sorted({*self._served_ports(entry), SMB_PORT})))
        must_stay = is_held is not None and await is_held(entry.address)
        if entry.request_serial != request_serial:
            return SUPERSEDED
        if must_stay:
            return await self._cancel_release(entry)
        self._announce_release(entry)
        await self.operations.drain(entry)
        return ""

    async def _cancel_release(self, entry: AddressEntry) -> str:
        """Let the clients of an address go on. Assigning it again ends the hold of their requests."""
        self._state.log(LogLevel.NOTICE, f"keeps {cidr(entry)}: {HELD}")
        self._releases.pop(entry.address, None)
        entry.is_releasing = False
        await self.operations.assign(entry)
        return HELD

    def _served_ports(self, entry: AddressEntry) -> tuple[int, ...]:
        """The ports on which local servers listen for an address, from the connections they registered."""
        served = (each for client in self._state.clients.values() for each in client.connections)
        return tuple(sorted({each.dst.port for each in served if each.dst.host == entry.address}))

    def _announce_release(self, entry: AddressEntry) -> None:
        self.operations.stop_announcing(entry)
        smbd_sessions.shut_down(self._state, entry.address)
        self._notify_clients(SRVID_RELEASE_IP, entry)

    async def _run_releaseip(self, entry: AddressEntry, interface: str) -> None:
        """Run the event `releaseip`. The address is released even if a script fails, as with upstream."""
        result = await self._run_event("releaseip", interface, entry.address, str(entry.prefix))
        if not result.is_good:
            self._state.log(LogLevel.ERROR, f"has released {entry.address}, but {result.text}")

    def _set_holder(self, entry: AddressEntry, pnn: int) -> None:
        """If this node does not have the address, record that node `pnn` has it. Forget a deleted address."""
        if entry.is_local:
            return
        if entry.is_deleted and entry.kept is None and self.table.find(entry.address) is entry:
            self.table.remove(entry)
        self.table.set_holder(entry, NOBODY if pnn == self._state.pnn else pnn)

    def drop_all(self, reason: str) -> None:
        """Release all addresses immediately.

        Event scripts run afterwards, whatever `scripts_first` says.
        """
        here = list((self.table.local | self.table.kept).values())
        names = ", ".join(entry.address for entry in here[:LOGGED_MAX])
        more = f" and {len(here) - LOGGED_MAX} more" if len(here) > LOGGED_MAX else ""
        self._state.log(LogLevel.WARNING, f"drops public addresses {names}{more}: {reason}")
        for entry in here:
            self.drop(entry)

    def drop(self, entry: AddressEntry) -> None:
        """Release one address immediately; see `drop_all`."""
        self._next_serial(entry)
        self._releases.pop(entry.address, None)
        interface = entry.interface
        removal = self.operations.remove(entry)
        self._announce_release(entry)
        entry.is_assigned = False
        self.table.clear_local(entry)
        self._runner.spawn(f"drop {entry.address}", self._finish_drop(entry, interface, removal))
        if entry.kept is not None:
            self._forget_kept(entry)
        else:
            self._set_holder(entry, NOBODY)

    async def _finish_drop(self, entry: AddressEntry, interface: str, removal: Promise[str]) -> None:
        request_serial = entry.request_serial
        while (error := await removal) and entry.request_serial == request_serial:
            self._state.log(LogLevel.ERROR, f"cannot drop {cidr(entry)}: {error}; trying again")
            await self._runner.sleep(DROP_RETRY_S)
            if entry.request_serial == request_serial:
                removal = self.operations.remove(entry)
        if interface:
            await self._run_releaseip(entry, interface)

    # -- configured addresses ------------------------------------------------------------------------

    def add(self, configured: PublicAddressEntry) -> str:
        """ADD_PUBLIC_IP: add an address. Returns why it cannot be added, or ""."""
        problem = self.table.add(configured)
        if not problem:
            self._state.log(LogLevel.NOTICE, f"public address {configured.address} is added")
        return problem

    def delete(self, entry: AddressEntry) -> None:
        """DEL_PUBLIC_IP: remove an address. If this node has it, the entry stays until the release."""
        if entry.is_local:
            entry.is_deleted = True
            self.takeover_run_reason = f"public address {entry.address} was deleted on this node"
        elif entry.kept is not None:
            entry.is_deleted = True
        else:
            self.table.remove(entry)
        self._state.log(LogLevel.NOTICE, f"public address {entry.address} is deleted")

    async def reload(self) -> str:
        """RELOAD_PUBLIC_IPS: read the configured addresses again, and apply changes. Returns an error, or "".

        If this host does not have the interface of a new or changed address, nothing is changed.
        """
        read_id, promise = self._reads.new()
        self._state.emit(ReadPublicAddresses(read_id))
        result = await promise
        if result.error:
            return f"cannot reload the public addresses: {result.error}"
        return self.configure(result.addresses)

    def configure(self, addresses: tuple[PublicAddressEntry, ...]) -> str:
        """Make these the public addresses of this node, as `reload` does. Returns an error, or ""."""
        if conflicts := "; ".join(
            problem for each in addresses if (problem := self.table.check_against_host(each))
        ):
            return f"cannot reload the public addresses, none is changed: {conflicts}"
        listed = {each.address: each for each in addresses}
        for entry in list(self.table.entries.values()):
            configured = listed.pop(entry.address, None)
            if configured is None:
                self.delete(entry)
                continue
            entry.is_deleted = False
            if (configured.prefix, configured.interfaces) != (entry.prefix, entry.interfaces):
                self.table.change(entry, configured)
        if listed:
            self.request_rebalance()
        problems = [problem for each in listed.values() if (problem := self.add(each))]
        return "; ".join(problems)

    def on_file_read(self, result: PublicAddressesRead) -> None:
        """Handle the result of `ReadPublicAddresses`."""
        self._reads.resolve(result.read_id, result)

    # -- addresses that this node could serve --------------------------------------------------------

    def available(self) -> list[AddressEntry]:
        """The addresses that this node could serve now."""
        return self._candidates() if self.may_serve else []

    def last_resort_addresses(self, *, may_take: bool) -> list[AddressEntry]:
        """Addresses to serve if no other node can: those held now, and new ones if `may_take`."""
        state = self._state
        if not self._is_up_to_date or state.own.flags & ~NodeFlag.UNHEALTHY:
            return []
        # An address that has vanished with its link counts, until `address_repair` gives it up.
        kept = [entry for entry in self.table.local.values() if self.table.may_keep(entry)]
        return kept + [entry for entry in self._candidates() if may_take and not entry.is_local]

    def _candidates(self) -> list[AddressEntry]:
        return [
            entry
            for entry in self.table.entries.values()
            if self.table.can_host(entry)
            and not self._is_backing_off(entry)
            and entry.address not in self.relapses.refused
        ]

    def _is_backing_off(self, entry: AddressEntry) -> bool:
        """True if this host has failed to assign the address, and should not be given it now.

        That is so until `backoff_until_s`, and for as long as another node serves the address. A probe of the
        interface ends it (`address_repair`).
        """
        if not entry.error:
            return False
        return entry.backoff_until_s > self._state.now_s or entry.pnn not in (NOBODY, self._state.pnn)

    @property
    def may_serve(self) -> bool:
        """True if this node may serve addresses."""
        state = self._state
        blocked = int.__and__(state.own.flags, _BLOCKING_FLAGS)
        return self._is_up_to_date and not blocked and not state.lease.suspended

    @property
    def _is_up_to_date(self) -> bool:
        return self._state.runstate is RunState.RUNNING and not self._state.is_catching_up

    # -- dropping when this node must not serve ------------------------------------------------------

    def reconcile(self) -> None:
        """Silence or drop all addresses if this node must not serve. Run `takeip` events that are due."""
        state = self._state
        if not state.config.moves_addresses:
            return
        interfaces = self.table.interfaces.values()
        state.liveness.reaches_clients = not interfaces or any(each.is_up for each in interfaces)
        if self.is_stable:
            self._unstable_since_s = None
        elif self._unstable_since_s is None:
            self._unstable_since_s = state.now_s
        if self.table.is_in_use and (reason := self.silence.reason_to_begin()):
            self.silence.begin(reason)
        if self.table.is_in_use and (reason := self._reason_to_drop()):
            self.drop_all(reason)
        smbd_sessions.kill_if_inactive(state)
        if self.table.is_silent:
            smbd_sessions.kill_if_cut_off(state)
        self.silence.reconcile()
        self.relapses.reconcile()
        if self._takeip_retry_s and not state.is_recovering:
            self._retry_takeip()
        state.holds_addresses = (
            self.table.is_in_use and not self.table.is_silent
        ) or self.operations.has_pending

    def _retry_takeip(self) -> None:
        """Run the event `takeip` again for addresses for which it was cancelled or has failed."""
        for address in [each for each, due_s in self._takeip_retry_s.items() if due_s <= self._state.now_s]:
            del self._takeip_retry_s[address]
            entry = self.table.local.get(address)
            if (
                entry is not None
                and entry.needs_takeip
                and entry.is_assigned
                and address not in self._takeips
            ):
                self._start_takeip(entry)

    @property
    def is_stable(self) -> bool:
        """True if this node knows a leader and no recovery is active."""
        return not self._state.is_recovering and self._state.leader != NOBODY

    def _reason_to_drop(self) -> str:
        state = self._state
        if state.runstate is RunState.SHUTDOWN and self.table.is_silent:
            return "this node is shutting down"
        if state.is_inactive:
            return "this node is banned or stopped"
        if reason := self.silence.reason_to_drop():
            return reason
        due_s = self._drop_deadline_s
        if due_s is not None and state.now_s >= due_s:
            return f"no recovery has succeeded for {state.tunables.recovery_drop_all_ips} s"
        return ""

    @property
    def _drop_deadline_s(self) -> float | None:
        if self._unstable_since_s is None:
            return None
        return self._unstable_since_s + self._state.tunables.recovery_drop_all_ips

    @property
    def deadline_s(self) -> float | None:
        """When `reconcile` is due: to drop addresses because no recovery succeeds, or to retry `takeip`."""
        drop_s = self._drop_deadline_s if self.table.is_in_use else None
        retries_s = () if self._state.is_recovering else self._takeip_retry_s.values()
        return earliest(drop_s, self.silence.deadline_s, *retries_s)

    def wake(self, now_s: float) -> None:
        """Call `reconcile`."""
        self.reconcile()

    def validate(self) -> None:
        """Check the invariants of the table and this node's state."""
        state, table = self._state, self.table
        for entry in table.entries.values():
            assert (entry.pnn == state.pnn) is entry.is_local, entry
            assert not entry.is_assigned or entry.is_local, entry
            assert entry.is_local is (entry.address in table.local), entry
            assert (entry.kept is not None) is (entry.address in table.kept), entry
        for interface in table.interfaces.values():
            carried = sum(entry.interface == interface.name for entry in table.local.values())
            assert interface.references == carried, interface
        if state.config.moves_addresses and table.is_in_use:
            assert not state.is_inactive, table.local
            assert table.is_silent or not state.lease.presumed_dead, table.local

    # -- helpers -----------------------------------------------------------------------------------

    def request_run(self, reason: str) -> None:
        """Ask for a takeover run."""
        self.takeover_run_reason = reason

    def request_rebalance(self) -> None:
        """This node can serve more addresses now: ask for a takeover run that may give it its share."""
        self._state.send_message(BROADCAST_CONNECTED, SRVID_REBALANCE_NODE, U32.pack(self._state.pnn))

    def _next_serial(self, entry: AddressEntry) -> int:
        entry.request_serial += 1
        return entry.request_serial

    def _notify_clients(self, srvid: int, entry: AddressEntry) -> None:
        self._state.send_message(self._state.pnn, srvid, entry.address.encode() + b"\0")


def cidr(entry: AddressEntry) -> str:
    """The address in CIDR notation."""
    return f"{entry.address}/{entry.prefix}"
