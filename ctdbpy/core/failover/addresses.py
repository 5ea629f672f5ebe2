# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's public addresses: taking one, releasing one, dropping all.

To take an address, this node assigns it to an interface, announces it, notifies local clients, and then runs
event scripts. To release one, it notifies local clients, removes the address, ends its connections, and then
runs event scripts. With `scripts_first` the scripts run before the address moves. A node that leaves the
cluster drops all addresses in the same step, without waiting for scripts. A node without a lease first only
blocks their traffic (see `silence`).

The last request for an address wins. Earlier requests that are still in progress fail with `SUPERSEDED`.

Source: docs/reference 7.14; docs/decisions/007.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Any, Final

from ctdbpy.core.deadlines import earliest
from ctdbpy.core.effects import LogLevel, ReadPublicAddresses
from ctdbpy.core.failover.address_operations import AddressOperations
from ctdbpy.core.failover.silence import Silence
from ctdbpy.core.failover.table import AddressTable, Entry
from ctdbpy.core.inputs import PublicAddress, PublicAddressesRead
from ctdbpy.core.procedures import Pending, Procedure, Promise, Runner
from ctdbpy.core.state import NOBODY, State
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag, RunState
from ctdbpy.wire.srvids import SRVID_REBALANCE_NODE, SRVID_RELEASE_IP, SRVID_TAKE_IP
from ctdbpy.wire.structures import Connection

#: The error for a request during a recovery. The leader retries afterwards.
IN_RECOVERY: Final = "this node is in recovery"
#: The status of an error that affects individual addresses. The node can still serve the others.
ADDRESS_REFUSED: Final = -errno.EADDRNOTAVAIL
OTHER_ORDER: Final = "superseded by a newer request for this address"

#: If the host cannot remove a dropped address, this node retries at this interval.
DROP_AGAIN_S: Final = 1.0
#: If the event `takeip` fails, it runs again after this time.
SCRIPTS_AGAIN_S: Final = 10.0
#: If this host cannot assign an address, it leaves the address to other nodes for this time. After each
#: further failure in a row the time doubles, up to BACKOFF_MAX_S.
REFUSED_S: Final = 5.0
REFUSED_MAX_S: Final = 300.0
#: Maximum number of addresses that one log line names.
NAMES_MAX: Final = 20

#: Flags of a node that may serve no address. An int for speed: each step tests it.
_HINDERING: Final = int(NodeFlag.INACTIVE | NodeFlag.DISABLED)

_Event = Callable[..., Promise[Any]]


class Addresses:
    """Takes, releases and drops public addresses on this node.

    `run_event(name, *args)` runs event scripts.
    """

    def __init__(self, state: State, runner: Runner, run_event: _Event) -> None:
        self._state = state
        self._runner = runner
        self._run_event = run_event
        self.table = AddressTable(state.pnn, moves_addresses=state.config.moves_addresses)
        self.operations = AddressOperations(state, runner)
        self.silence = Silence(state, self.table, self.operations)
        self._releases: dict[str, Procedure[str]] = {}
        #: By address: the event `takeip` that is still running.
        self._takeips: dict[str, Procedure[str]] = {}
        #: By address: when the event `takeip` runs again, after it was cancelled or has failed.
        self._owed: dict[str, float] = {}
        #: Why this node has to ask for a takeover run, "" if it need not.
        self.run_reason = ""
        self._unsettled_since_s: float | None = None
        self._reads: Pending[PublicAddressesRead] = Pending()

    def begin(self) -> None:
        """Add the addresses that were configured when the daemon started."""
        for each in self._state.config.public_addresses:
            if problem := self.table.add(each):
                self._state.log(LogLevel.ERROR, f"cannot use public address {each.address}: {problem}")

    # -- taking --------------------------------------------------------------------------------------

    def obstacle(self) -> str:
        """Why this node must not take an address now, "" if it may."""
        state = self._state
        if state.runstate is RunState.SHUTDOWN:
            return "this node is shutting down"
        if state.is_inactive:
            return "this node is banned or stopped"
        if state.is_recovering or state.lease.suspended:
            return IN_RECOVERY
        return ""

    async def take(self, entry: Entry) -> str:
        """Take an address.

        Returns "" when it is on its interface, or an error. Scripts may still run then.
        """
        if problem := self.obstacle():
            return problem
        interface = self.table.best_interface(entry)
        if not interface:
            return f"no interface of {entry.address} is up"
        if entry.is_put and not entry.is_releasing:
            if better := self.table.better_interface(entry):
                return await self.update(entry, better)
            if entry.owes_scripts and entry.address not in self._takeips:
                self._tell_scripts(entry)
            return ""
        return await self._take(entry, interface)

    async def _take(self, entry: Entry, interface: str) -> str:
        order_number = self._count_order(entry)
        self.table.occupy(entry, interface)
        entry.is_put = False
        entry.owes_scripts = True
        self._state.log(LogLevel.NOTICE, f"takes {full(entry)} on interface {interface}")
        if scripts_first := self._state.scripts_first:
            self._tell_scripts(entry)
            problem = await self._takeips[entry.address]
            if entry.order_number != order_number:
                return OTHER_ORDER
            if problem:
                self.table.vacate(entry)
                return problem
        # Only these connections were the previous node's. Those added during `assign` are this node's own.
        inherited = tuple(entry.connections)
        entry.orphans.clear()
        error = await self.operations.put(entry)
        if entry.order_number != order_number:
            return OTHER_ORDER
        if error:
            self.drop(entry)
            self._leave_to_others(entry)
            return f"cannot put {full(entry)} on {interface}: {error}"
        entry.is_put = True
        entry.refusals = 0
        self._announce(entry, (*inherited, *entry.orphans))
        if not scripts_first:
            self._tell_scripts(entry)
        return ""

    def _leave_to_others(self, entry: Entry) -> None:
        """This host could not assign an address: leave it to other nodes for a while, then retry."""
        wait_s = min(REFUSED_S * 2**entry.refusals, REFUSED_MAX_S)
        entry.refusals += 1
        entry.refused_until_s = self._state.now_s + wait_s

        async def offer_again() -> None:
            await self._runner.sleep(wait_s)
            self.table.changes += 1

        self._runner.spawn(f"offer {entry.address} again", offer_again())

    def _announce(self, entry: Entry, inherited: tuple[Connection, ...]) -> None:
        """Tell the network, the address's old clients and local clients that this node has the address.

        The old clients get tickles and reconnect, so their old connections are taken off the list.
        """
        self.operations.announce(entry, inherited)
        for connection in inherited:
            entry.connections.pop(connection, None)
        if inherited:
            self.table.unsent_connections.add(entry.address)
        self._tell_programs(SRVID_TAKE_IP, entry)

    async def update(self, entry: Entry, interface: str) -> str:
        """Move an address to another interface of this node. Its connections survive."""
        order_number = self._count_order(entry)
        old = entry.interface
        self.table.occupy(entry, interface)
        self._state.log(LogLevel.NOTICE, f"moves {full(entry)} from interface {old} to {interface}")
        error = await self.operations.put(entry)
        if entry.order_number != order_number:
            return OTHER_ORDER
        if error:
            if old in self.table.interfaces:
                self.table.occupy(entry, old)
            return f"cannot move {full(entry)} to {interface}: {error}"
        self.operations.announce(entry, tuple(entry.connections))
        result = await self._run_event("updateip", old, interface, entry.address, str(entry.prefix))
        return "" if result.is_good else str(result.text)

    def _tell_scripts(self, entry: Entry) -> None:
        """Start the event `takeip`. `wait_for_takeip` waits for its result."""
        args = (entry.interface, entry.address, str(entry.prefix))
        order_number = entry.order_number

        async def tell() -> str:
            result = await self._run_event("takeip", *args)
            if self._takeips.get(entry.address) is procedure:
                del self._takeips[entry.address]
            if entry.order_number == order_number:
                entry.owes_scripts = not result.is_good
            if result.is_good:
                return ""
            if result.was_cancelled:
                # A recovery has begun and cancels events. `reconcile` runs the event again when it is over.
                self._owed[entry.address] = self._state.now_s
                text = f"serves {entry.address}, but {result.text}; it runs again after the recovery"
                self._state.log(LogLevel.NOTICE, text)
            else:
                self._owed[entry.address] = self._state.now_s + SCRIPTS_AGAIN_S
                text = f"serves {entry.address}, but {result.text}; trying again in {SCRIPTS_AGAIN_S:g} s"
                self._state.log(LogLevel.ERROR, text)
            return str(result.text)

        procedure = self._runner.spawn(f"takeip {entry.address}", tell())
        self._takeips[entry.address] = procedure

    async def scripts_problem(self) -> str:
        """Wait until all running `takeip` events have ended. Returns their errors, or ""."""
        problems = [problem for each in list(self._takeips.values()) if (problem := await each)]
        return "; ".join(problems)

    # -- releasing -----------------------------------------------------------------------------------

    async def release(self, entry: Entry, pnn: int) -> str:
        """Release an address that node `pnn` takes next.

        Returns "" when it has left this host, or an error.
        """
        if not entry.is_here and not self.operations.carriers(entry.address):
            self._settle_at(entry, pnn)
            return ""
        under_way = self._releases.get(entry.address)
        if under_way is None or not entry.is_releasing:
            entry.is_releasing = True
            under_way = self._runner.spawn(f"release {entry.address}", self._release(entry, pnn))
            self._releases[entry.address] = under_way
        problem = await under_way
        if not problem:
            self._settle_at(entry, pnn)
        return problem

    @property
    def is_releasing(self) -> bool:
        """True while an address is being released."""
        return not all(each.done for each in self._releases.values())

    async def _release(self, entry: Entry, pnn: int) -> str:
        order_number = self._count_order(entry)
        if pnn != NOBODY:
            self._state.log(LogLevel.NOTICE, f"releases {full(entry)}: node {pnn} takes it over")
        else:
            self._state.log(LogLevel.ERROR, f"releases {full(entry)}: no node will serve it")
        interface = entry.interface
        ports = self._served_ports(entry)
        if ports:
            await self.operations.hold_answers(entry, ports)
            if entry.order_number != order_number:
                return OTHER_ORDER
        self._say_goodbye(entry)
        if ports:
            await self.operations.part(entry)
        scripts_first = self._state.scripts_first
        if scripts_first and interface and entry.order_number == order_number:
            await self._releaseip(entry, interface)
        error = "" if entry.order_number != order_number else await self.operations.remove(entry)
        if entry.order_number != order_number:
            return OTHER_ORDER
        self._releases.pop(entry.address, None)
        entry.is_releasing = False
        if error:
            return f"cannot release {full(entry)}: {error}"
        self.table.vacate(entry)
        entry.is_put = False
        if interface and not scripts_first:
            self._runner.spawn(f"releaseip {entry.address}", self._releaseip(entry, interface))
        return ""

    def _served_ports(self, entry: Entry) -> tuple[int, ...]:
        """The ports on which local servers listen for an address, from the connections they registered.

        These servers close their connections when they get the message RELEASE_IP.
        """
        served = (each for client in self._state.clients.values() for each in client.connections)
        return tuple(sorted({each.dst.port for each in served if each.dst.host == entry.address}))

    def _say_goodbye(self, entry: Entry) -> None:
        self.operations.stop_announcing(entry)
        self._tell_programs(SRVID_RELEASE_IP, entry)

    async def _releaseip(self, entry: Entry, interface: str) -> None:
        """Run the event `releaseip`. The address is released even if a script fails, as with upstream."""
        result = await self._run_event("releaseip", interface, entry.address, str(entry.prefix))
        if not result.is_good:
            self._state.log(LogLevel.ERROR, f"has released {entry.address}, but {result.text}")

    def _settle_at(self, entry: Entry, pnn: int) -> None:
        """If this node does not have the address, record that node `pnn` has it. Forget a deleted address."""
        if entry.is_here:
            return
        if entry.is_leaving and self.table.find(entry.address) is entry:
            self.table.forget(entry)
        self.table.place(entry, NOBODY if pnn == self._state.pnn else pnn)

    def drop_all(self, reason: str) -> None:
        """Release all addresses immediately.

        Event scripts run afterwards, whatever `scripts_first` says.
        """
        here = list(self.table.here.values())
        names = ", ".join(entry.address for entry in here[:NAMES_MAX])
        more = f" and {len(here) - NAMES_MAX} more" if len(here) > NAMES_MAX else ""
        self._state.log(LogLevel.WARNING, f"drops public addresses {names}{more}: {reason}")
        for entry in here:
            self.drop(entry)

    def drop(self, entry: Entry) -> None:
        """Release one address immediately; see `drop_all`."""
        self._count_order(entry)
        self._releases.pop(entry.address, None)
        interface = entry.interface
        gone = self.operations.remove(entry)
        self._say_goodbye(entry)
        entry.is_put = False
        self.table.vacate(entry)
        self._runner.spawn(f"drop {entry.address}", self._finish_drop(entry, interface, gone))
        self._settle_at(entry, NOBODY)

    async def _finish_drop(self, entry: Entry, interface: str, gone: Promise[str]) -> None:
        order_number = entry.order_number
        while (error := await gone) and entry.order_number == order_number:
            self._state.log(LogLevel.ERROR, f"cannot drop {full(entry)}: {error}; trying again")
            await self._runner.sleep(DROP_AGAIN_S)
            if entry.order_number == order_number:
                gone = self.operations.remove(entry)
        await self._releaseip(entry, interface)

    # -- configured addresses ------------------------------------------------------------------------

    def add(self, wanted: PublicAddress) -> str:
        """ADD_PUBLIC_IP: add an address. Returns why it cannot be added, or ""."""
        problem = self.table.add(wanted)
        if not problem:
            self._state.log(LogLevel.NOTICE, f"public address {wanted.address} is added")
        return problem

    def delete(self, entry: Entry) -> None:
        """DEL_PUBLIC_IP: remove an address. If this node has it, the entry stays until the release."""
        if entry.is_here:
            entry.is_leaving = True
            self.run_reason = f"public address {entry.address} was deleted on this node"
        else:
            self.table.forget(entry)
        self._state.log(LogLevel.NOTICE, f"public address {entry.address} is deleted")

    async def reload(self) -> str:
        """RELOAD_PUBLIC_IPS: read the configured addresses again, and apply changes. Returns an error, or "".

        If this host does not have the interface of a new or changed address, nothing is changed.
        """
        read_id, promise = self._reads.new()
        self._state.emit(ReadPublicAddresses(read_id))
        read = await promise
        if read.error:
            return f"cannot reload the public addresses: {read.error}"
        return self.use(read.addresses)

    def use(self, addresses: tuple[PublicAddress, ...]) -> str:
        """Make these the public addresses of this node, as `reload` does. Returns an error, or ""."""
        if strangers := "; ".join(problem for each in addresses if (problem := self.table.stranger(each))):
            return f"cannot reload the public addresses, none is changed: {strangers}"
        listed = {each.address: each for each in addresses}
        for entry in list(self.table.entries.values()):
            wanted = listed.pop(entry.address, None)
            if wanted is None:
                self.delete(entry)
                continue
            entry.is_leaving = False
            if (wanted.prefix, wanted.interfaces) != (entry.prefix, entry.interfaces):
                self.table.change(entry, wanted)
        if listed:
            self._state.send_message(BROADCAST_CONNECTED, SRVID_REBALANCE_NODE, U32.pack(self._state.pnn))
        problems = [problem for each in listed.values() if (problem := self.add(each))]
        return "; ".join(problems)

    def file_read(self, read: PublicAddressesRead) -> None:
        """Handle the result of `ReadPublicAddresses`."""
        self._reads.resolve(read.read_id, read)

    # -- addresses that this node could serve --------------------------------------------------------

    def available(self) -> list[Entry]:
        """The addresses that this node could serve now."""
        return self._possible() if self.is_well else []

    def fallback(self, *, may_take: bool) -> list[Entry]:
        """The addresses that this node keeps, and with `may_take` takes, if no other node can serve them."""
        state = self._state
        if state.runstate is not RunState.RUNNING or state.own.flags & ~NodeFlag.UNHEALTHY:
            return []
        # If an interface is removed or set down, the kernel may have removed its addresses, too.
        kept = [
            entry
            for entry in self.table.here.values()
            if self.table.may_keep(entry)
            and (self.table.can_carry(entry) or self.operations.carriers(entry.address))
        ]
        return kept + [entry for entry in self._possible() if may_take and not entry.is_here]

    def _possible(self) -> list[Entry]:
        return [
            entry
            for entry in self.table.entries.values()
            if self.table.can_carry(entry) and not self._is_left_to_others(entry)
        ]

    def _is_left_to_others(self, entry: Entry) -> bool:
        """True if this host has failed to assign the address, and should not be given it now.

        That is so until `backoff_until_s`, and for as long as another node serves the address.
        """
        if not entry.refusals:
            return False
        return entry.refused_until_s > self._state.now_s or entry.pnn not in (NOBODY, self._state.pnn)

    @property
    def is_well(self) -> bool:
        """True if this node may serve addresses."""
        state = self._state
        hindered = int.__and__(state.own.flags, _HINDERING)
        return state.runstate is RunState.RUNNING and not hindered and not state.lease.suspended

    # -- dropping when this node must not serve ------------------------------------------------------

    def settle(self) -> None:
        """Silence or drop all addresses if this node must not serve. Run `takeip` events that are due."""
        state = self._state
        if not state.config.moves_addresses:
            return
        interfaces = self.table.interfaces.values()
        state.hearing.reaches_clients = not interfaces or any(each.is_up for each in interfaces)
        if self.is_settled:
            self._unsettled_since_s = None
        elif self._unsettled_since_s is None:
            self._unsettled_since_s = state.now_s
        if self.table.here and (reason := self.silence.reason_to_begin()):
            self.silence.begin(reason)
        if self.table.here and (reason := self._reason_to_drop()):
            self.drop_all(reason)
        self.silence.settle()
        if self._owed and not state.is_recovering:
            self._pay_scripts()
        state.holds_addresses = (
            bool(self.table.here) and not self.table.is_silent
        ) or self.operations.are_busy

    def _pay_scripts(self) -> None:
        """Run the event `takeip` again for addresses for which it was cancelled or has failed."""
        for address in [each for each, due_s in self._owed.items() if due_s <= self._state.now_s]:
            del self._owed[address]
            entry = self.table.here.get(address)
            if entry is not None and entry.owes_scripts and entry.is_put and address not in self._takeips:
                self._tell_scripts(entry)

    @property
    def is_settled(self) -> bool:
        """True if this node knows a leader and no recovery is active."""
        return not self._state.is_recovering and self._state.leader != NOBODY

    def _reason_to_drop(self) -> str:
        state = self._state
        if state.runstate is RunState.SHUTDOWN:
            return "this node is shutting down"
        if state.is_inactive:
            return "this node is banned or stopped"
        if reason := self.silence.reason_to_drop():
            return reason
        due_s = self._drop_s
        if due_s is not None and state.now_s >= due_s:
            return f"no recovery has succeeded for {state.tunables.recovery_drop_all_ips} s"
        return ""

    @property
    def _drop_s(self) -> float | None:
        if self._unsettled_since_s is None:
            return None
        return self._unsettled_since_s + self._state.tunables.recovery_drop_all_ips

    @property
    def deadline_s(self) -> float | None:
        """When `reconcile` is due: to drop addresses because no recovery succeeds, or to retry `takeip`."""
        drop_s = self._drop_s if self.table.here else None
        owed = () if self._state.is_recovering else self._owed.values()
        return earliest(drop_s, self.silence.deadline_s, *owed)

    def wake(self, now_s: float) -> None:
        """Call `reconcile`."""
        self.settle()

    def validate(self) -> None:
        """Check the invariants of the table and this node's state."""
        state, table = self._state, self.table
        for entry in table.entries.values():
            assert (entry.pnn == state.pnn) is entry.is_here, entry
            assert not entry.is_put or entry.is_here, entry
            assert entry.is_here is (entry.address in table.here), entry
        for interface in table.interfaces.values():
            carried = sum(entry.interface == interface.name for entry in table.here.values())
            assert interface.references == carried, interface
        if state.config.moves_addresses and table.here:
            assert not state.is_inactive, table.here
            assert table.is_silent or not state.lease.presumed_dead, table.here

    # -- helpers -----------------------------------------------------------------------------------

    def _count_order(self, entry: Entry) -> int:
        entry.order_number += 1
        return entry.order_number

    def _tell_programs(self, srvid: int, entry: Entry) -> None:
        self._state.send_message(self._state.pnn, srvid, entry.address.encode() + b"\0")


def full(entry: Entry) -> str:
    """The address in CIDR notation."""
    return f"{entry.address}/{entry.prefix}"
