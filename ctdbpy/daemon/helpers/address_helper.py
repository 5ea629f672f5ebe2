# SPDX-License-Identifier: GPL-3.0-or-later
"""The process that holds the node's public addresses on this host, and removes them when the daemon exits.

Started as `python -m ctdbpy.daemon.helpers.address_helper FD [LOCK_FILE]`; FD is one end of a stream socket
pair. A request to the kernel may have to wait while other programs change the network, and the daemon's loop
must not wait for that.

The helper of an earlier daemon may still hold LOCK_FILE. This process begins when that one has ended, because
it would remove the addresses and rules of this one.

This process removes all its addresses as soon as the socket closes. When the lease expires, which a paused
daemon cannot notice, it silences them: they stay assigned, but their packets are dropped until the daemon
resumes them. If this process is paused too, the kernel silences them (`host.ip.dead_man_switch`).

Clients whose connections have ended without a packet are tickled and reset (`host.ip.resets`). For that, a
child of this process can outlive the daemon by about half a minute.

Lines from the daemon                                   answers
owner NAME                                              none: the first line; names this node in nftables
put ID ADDRESS PREFIX INTERFACE                         `done ID`, or `done ID TEXT` with the error
remove ID ADDRESS [INTERFACE]                           the same
probe ID ADDRESS INTERFACE                              the same: add and remove a dummy of this family
hold ADDRESS INTERFACE                                  none: an earlier helper has put this address
hold_requests ID ADDRESS PORT…                          `done ID` when all earlier requests are answered
wait_for_idle ID ADDRESS PORT…                          `done ID` when clients are idle; with TEXT if never
hold_answers ID ADDRESS PORT…                           `done ID` when clients only wait for held answers
release_answers ID ADDRESS                              `done ID` when the clients have got these answers
keep ID ADDRESS VIA                                     `done ID`, perhaps with TEXT (`effects.KeepClients`)
hold_kept ADDRESS VIA [CLIENT]…                         none: an earlier helper has kept these clients
reset_clients ID SINCE|- [ADDRESS/CLIENT[,…]]…          `done ID`, perhaps with TEXT; a word is one group
forward ID [ADDRESS/VIA/CLIENT[,…]/INTERFACE[/…]]…      the same; it ends the first lines to a new helper
probe_path ID ADDRESS VIA CLIENT                        the same
notify_backend ADDRESS SOURCE VIA                       none
announce ADDRESS INTERFACE [SERVER PORT CLIENT PORT]…   none
stop_announcing ADDRESS                                 none
tickle [SERVER PORT CLIENT PORT]…                       none
kill ADDRESS                                            none: end the connections of the address
silence ID                                              `done ID`: no packet passes for any address
resume                                                  none: end the silence
reset_first 0|1                                         none: whether clients are reset before a silence
pause [PID]…                                            none: pause these processes, resume all others
lease GRACE_US|-                                        none: hold addresses only under a lease; `-`: without
                                                        one. The first such line has two descriptors: of the
                                                        memory to which the guard writes the lease, and of the
                                                        eventfd that it signals when the lease became shorter
priority                                                none: take a real-time priority, lock memory

Lines that this process sends by itself:
seen NAME=UP… ADDRESS/PREFIX/NAME…       interfaces and addresses, at the start and soon after each change
disturbed                                the routes, rules or addresses of event scripts may be missing
ended [SERVER PORT CLIENT PORT]…         connections that were killed with their address, before its `done`
kept ADDRESS [CLIENT]…                   the clients that reach this host at that address, after each change
strays ADDRESS                           other clients' packets arrive there, too
duplicate ADDRESS MAC                    another host answers ARP for an address that is held here
duplicate ADDRESS                        that conflict is resolved
silenced                                 the lease has expired, and all addresses are silent
silenced TEXT                            the silent addresses were removed, for this reason
said TEXT                                a warning for the daemon's log
"""

from __future__ import annotations

import mmap
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Final

from ctdbpy.daemon.helpers.forwarding import ClientForwarding
from ctdbpy.errors import HostError
from ctdbpy.host.atomics import load_acquire
from ctdbpy.host.ip.addresses import HostAddresses, HostSnapshot
from ctdbpy.host.ip.announcements import INTERVAL_S, REPEATS, Announcer, format_address, pack_address
from ctdbpy.host.ip.connection_drain import ConnectionDrainer
from ctdbpy.host.ip.connections import TcpSocket
from ctdbpy.host.ip.dead_man_switch import DeadManSwitch
from ctdbpy.host.ip.duplicate_ip import DuplicateIpDetector
from ctdbpy.host.ip.foreign_changes import ForeignChangeWatch
from ctdbpy.host.ip.forwarding.rules import Route
from ctdbpy.host.ip.resets import SUCCESSOR_FIRST_S, UNSERVED_MAX_S, ConnectionResets, Endpoints
from ctdbpy.host.ip.silence import PausedProcesses, SilencePolicies, TakeoverListener
from ctdbpy.host.ip.table_watch import RulesetEvents
from ctdbpy.host.process.realtime import lock_memory, raise_priority
from ctdbpy.host.process.succession import take_over
from ctdbpy.wire.forwarding import SMB_PORT

READ_BYTES: Final = 1 << 18
#: Changes come in bursts, so they are reported this long after the first one.
REPORT_DELAY_S: Final = 0.01
#: If the daemon reads slowly, or the kernel gives no list, the report is tried again after this time.
REPORT_RETRY_S: Final = 1.0
#: While this many bytes are unsent, log lines are dropped.
UNSENT_BYTES_MAX: Final = 1 << 20
#: At most this many connections are reported in one line.
CONNECTIONS_PER_LINE: Final = 100
#: If the daemon is dead or silent, another node usually has its addresses within this time.
TAKEOVER_DELAY_S: Final = 0.3
#: The longest time for which a process outlives the daemon, to reset clients.
LINGER_MAX_S: Final = UNSERVED_MAX_S + REPEATS * INTERVAL_S
#: The helper of an earlier daemon has this long to remove its addresses. The new daemon removes the rest.
PREDECESSOR_GRACE_S: Final = 2.0
#: With `reset_first`, the silence begins this long before the lease ends, while a RST still passes.
RESET_LEAD_S: Final = 0.03
#: The position of the lease's expiry time in the shared page.
_HOLD_UNTIL_OFFSET: Final = 24
_US_PER_S: Final = 1_000_000
_UNNAMED: Final = "node"
_LOOPBACK: Final = "lo"


class AddressLease:
    """The time until which addresses may be held, as the guard writes it: CLOCK_BOOTTIME in microseconds."""

    def __init__(self) -> None:
        self._page: mmap.mmap | None = None
        self._is_required = False
        self._grace_until_us = 0

    def attach(self, fd: int) -> None:
        """Read the lease from this memory. Takes over the descriptor. Raises OSError."""
        try:
            self._page = mmap.mmap(fd, mmap.PAGESIZE, prot=mmap.PROT_READ)
        finally:
            os.close(fd)

    def require(self, grace_us: int | None) -> None:
        """Require a lease, or none if `grace_us` is None. The guard has `grace_us` to write the first."""
        if grace_us is not None and not self._is_required:
            self._grace_until_us = _now_us() + grace_us
        self._is_required = grace_us is not None

    @property
    def remaining_s(self) -> float | None:
        """Seconds until the lease ends, 0 or less if it has ended; None if there is no limit."""
        until_us = load_acquire(self._page, _HOLD_UNTIL_OFFSET) if self._page is not None else 0
        if until_us == 0 and self._is_required:
            until_us = self._grace_until_us
        return (until_us - _now_us()) / _US_PER_S if until_us else None


class AddressServer:
    """Serves one daemon until it exits."""

    def __init__(self, connection: socket.socket) -> None:
        """Raises HostError."""
        connection.setblocking(False)
        self._connection = connection
        self._received = b""
        #: Lines not sent yet. This process must not wait for a daemon that is paused and reads nothing.
        self._unsent = bytearray()
        self._host = HostAddresses(self._log)
        present = chain.from_iterable(self._host.snapshot().addresses.values())
        self._foreign = ForeignChangeWatch(present, self._host.managed)
        self._is_disturbed = False
        #: The interfaces that had no link at the last report.
        self._without_link: set[str] = set()
        self._announcer = Announcer()
        self._resets = ConnectionResets(self._announcer.sender, self._announce_again)
        #: Set while clients of a released address wait for a node to take it.
        self._successors: TakeoverListener | None = None
        #: The connections at the start of a silence. If a server resets one then, its RST is dropped.
        self._silenced_connections: set[Endpoints] | None = None
        self._lease = AddressLease()
        self._dead_man = DeadManSwitch(self._log, _UNNAMED)
        self._policies = SilencePolicies(self._log)
        self._ruleset = RulesetEvents()
        self._duplicates: DuplicateIpDetector | None = None
        with suppress(OSError):  # If raw sockets are not allowed, the announcer reports that.
            self._duplicates = DuplicateIpDetector()
        self._drainer = ConnectionDrainer(_UNNAMED)
        self._forwarding = self._new_forwarding(_UNNAMED)
        self._paused = PausedProcesses()
        #: Set exactly while the addresses are silent.
        self._listener: TakeoverListener | None = None
        self._poll = select.poll()
        self._lease_eventfd = -1
        self._resets_first = False
        #: The addresses that were added here, with their interfaces.
        self._held: dict[bytes, str] = {}
        self._last_report = ""
        self._report_due_s: float | None = 0.0

    def _new_forwarding(self, owner: str) -> ClientForwarding:
        return ClientForwarding(self._host, self._announcer.sender, self._send, self._log, owner)

    def serve(self) -> None:
        """Work until the socket closes, then remove all addresses."""
        poll = self._poll
        poll.register(self._host, select.POLLIN)
        for events in self._ruleset.sockets:
            poll.register(events, select.POLLIN)
        poll.register(self._foreign, select.POLLIN)
        if self._duplicates is not None:
            poll.register(self._duplicates, select.POLLIN)
        try:
            while True:
                if self._lease_eventfd >= 0:
                    poll.register(self._lease_eventfd, select.POLLIN)
                event_mask = select.POLLIN | (select.POLLOUT if self._unsent else 0)
                poll.register(self._connection, event_mask)
                ready = [fd for fd, _events in self._wait(poll, self._wait_ms())]
                if self._lease_eventfd in ready:
                    os.eventfd_read(self._lease_eventfd)
                if self._unsent:
                    self._flush()
                self._check_lease()
                if self._ruleset.drain():
                    self._restore_tables()
                self._poll_drains()
                if self._host.fileno() in ready:
                    self._host.drain_events()
                    self._report_soon()
                if self._foreign.fileno() in ready:
                    self._follow_foreign_changes()
                if self._connection.fileno() in ready and not self._receive():
                    return
                now_s = time.monotonic()
                for error in self._announcer.send_due(now_s):
                    self._log(error)
                self._reset_clients(now_s)
                self._check_duplicates(now_s)
                if self._report_due_s is not None and self._report_due_s <= now_s:
                    self._report_snapshot()
                self._poll_forwarding()
                self._update_packet_filter()
                self._note_silenced_connections()
        finally:
            self._remove_all()
            self._paused.set(())
            self._forwarding.close()
            self._dead_man.close()
            self._finish_resets()

    def _wait(self, poll: select.poll, timeout_ms: float | None) -> list[tuple[int, int]]:
        """Poll, also for the sockets that are open only while clients have to be reset."""
        listening = self._successors.sockets if self._successors is not None else ()
        temporary = [*self._resets.sockets, *listening, *self._forwarding.sockets]
        for each in temporary:
            poll.register(each, select.POLLIN)
        ready = poll.poll(timeout_ms)
        for each in temporary:
            poll.unregister(each)
        return ready

    def _wait_ms(self) -> float | None:
        now_s = time.monotonic()
        probe_due_s = self._duplicates.deadline_s if self._duplicates is not None else None
        deadlines = (
            self._announcer.deadline_s,
            self._resets.deadline_s(self._silent),
            self._report_due_s,
            self._dead_man.deadline_s,
            self._policies.deadline_s,
            self._drainer.deadline_s,
            self._forwarding.deadline_s,
            probe_due_s,
        )
        waits = [due - now_s for due in deadlines if due is not None]
        if (remaining_s := self._until_silence_s) is not None:
            waits.append(remaining_s)
        # Rounded up, because otherwise the loop would spin during the last millisecond.
        return max(0.0, min(waits)) * 1000 + 1 if waits else None

    @property
    def _until_silence_s(self) -> float | None:
        """Seconds until the end of the lease silences addresses; None if it will not."""
        if not self._held or self._listener is not None or (remaining_s := self._lease.remaining_s) is None:
            return None
        return remaining_s - RESET_LEAD_S * self._resets_first

    def _check_lease(self) -> None:
        if (remaining_s := self._until_silence_s) is not None and remaining_s <= 0:
            self._send("silenced")
            self._silence()

    def _silence(self) -> None:
        if self._listener is None:
            if self._resets_first and self._held and self._host.can_destroy:
                self._kill_connections(*self._held)
            self._listener = TakeoverListener()
            for each in self._listener.sockets:
                self._poll.register(each, select.POLLIN)
        for address in self._held:
            self._announcer.stop(address)
        self._update_packet_filter()

    def _resume(self) -> None:
        if self._listener is not None:
            for each in self._listener.sockets:
                self._poll.unregister(each)
            self._listener.close()
            self._listener = None
            self._tickle_lost_connections()
        # The lease may have expired again since the daemon sent its request.
        self._check_lease()
        self._update_packet_filter()

    def _restore_tables(self) -> None:
        self._dead_man.check_rules()
        self._update_packet_filter()
        self._forwarding.check_rules()
        self._poll_forwarding()
        try:
            self._drainer.restore_rules()
        except HostError as error:
            self._log(str(error))

    def _poll_forwarding(self) -> None:
        self._forwarding.poll(self._lease.remaining_s, is_silent=self._listener is not None)

    @property
    def _announced(self) -> dict[bytes, str]:
        """The held addresses that no other host may have: not those with kept clients."""
        if not self._forwarding.kept:
            return self._held
        return {address: name for address, name in self._held.items() if address not in self._forwarding.kept}

    def _update_packet_filter(self) -> None:
        """Renew the packet filter. Remove silent addresses if it fails, or if another host has one."""
        self._policies.update(self._held, is_silent=self._listener is not None)
        if self._listener is None:
            self._dead_man.update(self._held, self._lease.remaining_s)
            return
        self._dead_man.update(self._held, 0.0)
        taken = self._listener.find_takeovers(self._announced, self._own_macs())
        taken += self._forwarding.probes.noticed & self._forwarding.kept.keys()
        if taken:
            reason = f"another host has taken over {format_address(taken[0])}"
        elif self._held and not self._dead_man.is_silent:
            reason = "they cannot be kept silent without nftables"
        else:
            return
        self._send(f"silenced {reason}")
        self._remove_all()
        self._dead_man.update(self._held, 0.0)
        for address in taken:
            self._resets.on_served(time.monotonic(), address)

    def _follow_foreign_changes(self) -> None:
        changes = self._foreign.read()
        for fixed in changes.new_addresses:
            try:
                self._host.yield_to(fixed, self._held)
            except HostError as error:
                self._log(str(error))
        if changes.affects_routes:
            self._is_disturbed = True
            self._report_soon()

    def _announce_on_returned_links(self, snapshot: HostSnapshot) -> None:
        """Switches have forgotten the port, and neighbours may have given the addresses up."""
        returned = self._without_link & {link.name for link in snapshot.links.values() if link.is_up}
        self._without_link = {link.name for link in snapshot.links.values() if not link.is_up}
        for address, interface in self._held.items():
            if interface in returned:
                self._announce(address, interface, ())
                self._resets.retry(time.monotonic(), address)

    def _own_macs(self) -> set[bytes]:
        try:
            return {link.hardware_address for link in self._host.snapshot().links.values()}
        except HostError:
            return set()

    def _check_duplicates(self, now_s: float) -> None:
        """Report when another host starts or stops answering ARP for an address held here."""
        if self._duplicates is None:
            return
        # Another machine may well have an address that is silent here.
        held = self._announced if self._listener is None else {}
        for address, hardware_address in self._duplicates.read(now_s, held):
            self._send(f"duplicate {format_address(address)} {hardware_address}")
        for address in self._duplicates.due_probes(now_s, held):
            try:
                link = self._host.link(self._held[address])
            except HostError:
                continue  # The interface is gone, and the address with it.
            self._announcer.send_arp_probe(address, link)
        for address in self._duplicates.pop_resolved(now_s, held):
            self._send(f"duplicate {format_address(address)}")

    def _remove_all(self) -> None:
        held, self._held = self._held, {}
        # In reverse order: when an interface loses its first address, the kernel rearranges all others.
        for address in reversed(held):
            self._announcer.stop(address)
            try:
                self._host.remove(address)
            except HostError as error:
                self._log(str(error))
        self._policies.update((), is_silent=False)
        # The daemon is dead or paused, so perhaps no other node knows of these clients: tickle them soon.
        self._end_connections(held, TAKEOVER_DELAY_S)
        self._forwarding.forget(held)

    # -- requests of the daemon -----------------------------------------------------------------

    def _receive(self) -> bool:
        """Execute the received requests. Returns False if the daemon is gone."""
        try:
            data, descriptors, _flags, _address = socket.recv_fds(self._connection, READ_BYTES, 2)
        except (BlockingIOError, InterruptedError):
            return True
        except OSError:
            return False
        if descriptors:
            page, self._lease_eventfd = descriptors
            self._lease.attach(page)
        if not data:
            return False
        *lines, self._received = (self._received + data).split(b"\n")
        removed: list[tuple[str, bytes]] = []
        for line in lines:
            verb, *words = os.fsdecode(line).split(" ")
            if verb != "remove":
                self._finish_removals(removed)
            try:
                self._dispatch(verb, words, removed)
            except (ValueError, OSError) as error:
                # Only log it: if this process exited, all public addresses of this host would go with it.
                self._log(f"ignored a line of the daemon that is not valid: {line!r}: {error}")
        self._finish_removals(removed)
        return True

    def _dispatch(self, verb: str, words: list[str], removed: list[tuple[str, bytes]]) -> None:
        match verb, words:
            case "owner", [name]:
                self._dead_man, self._drainer = DeadManSwitch(self._log, name), ConnectionDrainer(name)
                self._forwarding = self._new_forwarding(name)
            case "put", [request_id, address, prefix, interface]:
                self._add(request_id, pack_address(address), int(prefix), interface)
            case "remove", [request_id, address, *interface]:
                self._remove(request_id, pack_address(address), "".join(interface), removed)
            case "probe", [request_id, address, interface]:
                self._probe(request_id, pack_address(address), interface)
            case "hold_requests" | "wait_for_idle" | "hold_answers", [request_id, address, *ports]:
                self._start_drain(verb, request_id, pack_address(address), [int(port) for port in ports])
            case "release_answers", [request_id, address]:
                if not self._drainer.release_answers(request_id, pack_address(address)):
                    self._send(f"done {request_id}")
            case "hold", [address, interface]:
                self._held[pack_address(address)] = interface
            case "keep" | "reset_clients" | "forward" | "probe_path", [request_id, *arguments]:
                self._change_forwarding(verb, request_id, arguments)
            case "hold_kept", [address, via, *clients]:
                self._held[pack_address(address)] = _LOOPBACK
                self._forwarding.adopt(pack_address(address), pack_address(via), map(pack_address, clients))
            case "notify_backend", [_address, _source, _via]:
                self._forwarding.probes.notify(time.monotonic(), *map(pack_address, words))
            case "announce", [address, interface, *endpoints]:
                self._announce(pack_address(address), interface, tuple(_parse_endpoints(endpoints)))
            case "stop_announcing", [address]:
                self._announcer.stop(pack_address(address))
            case "tickle", endpoints:
                self._resets.tickle(time.monotonic(), _parse_endpoints(endpoints))
            case "kill", [address]:
                self._kill_connections(pack_address(address))
            case "silence", [request_id]:
                self._silence()
                self._send(f"done {request_id}")
            case "resume", []:
                self._resume()
            case "reset_first", [is_on]:
                self._resets_first = bool(int(is_on))
            case "pause", pids:
                self._paused.set(map(int, pids))
            case "lease", [grace_us]:
                self._lease.require(None if grace_us == "-" else int(grace_us))
            case "priority", []:
                for outcome in (lock_memory(), raise_priority()):
                    self._log("" if outcome.succeeded else outcome.text)
            case _:
                raise ValueError(f"unknown command, or wrong number of words ({len(words)})")

    def _change_forwarding(self, verb: str, request_id: str, arguments: list[str]) -> None:
        try:
            match verb, arguments:
                case "keep", [address, via]:
                    self._keep(pack_address(address), pack_address(via))
                case "reset_clients", [since, *groups]:
                    self._forwarding.reset(map(_parse_group, groups), None if since == "-" else float(since))
                case "forward", routes:
                    self._forwarding.forward(map(_parse_route, routes))
                    # A takeover may follow at once, and the rules need their lease by then.
                    self._poll_forwarding()
                case "probe_path", [_address, _via, _client]:
                    self._forwarding.probes.probe(time.monotonic(), request_id, *map(pack_address, arguments))
                    return
                case _:
                    raise ValueError(f"wrong number of words ({len(arguments)})")
        except HostError as error:
            self._send(f"done {request_id} {error}")
        else:
            self._send(f"done {request_id}")

    def _keep(self, address: bytes, via: bytes) -> None:
        """Raises HostError."""
        if address not in self._held:
            raise HostError(f"cannot keep the clients of '{format_address(address)}': it has left this host")
        self._last_report = ""
        self._announcer.stop(address)
        was_kept = address in self._forwarding.kept
        self._forwarding.keep(address, via)
        self._held[address] = _LOOPBACK
        self._stop_drain(address)
        if not was_kept:
            clients = self._forwarding.kept[address].clients
            killed = self._host.kill_connections(
                [address], None, lambda each: each.port == SMB_PORT and each.client in clients
            )
            self._report_ended([address], _with_waiting_clients(killed), SUCCESSOR_FIRST_S)

    def _start_drain(self, verb: str, request_id: str, address: bytes, ports: list[int]) -> None:
        if verb == "wait_for_idle" and not self._host.can_destroy:
            # Clients would be reset before the address has left, and connect to this host again.
            self._send(f"done {request_id} this kernel cannot end connections silently")
            return
        steps = {
            "hold_requests": self._drainer.hold_requests,
            "wait_for_idle": self._drainer.wait_for_idle,
            "hold_answers": self._drainer.hold_answers,
        }
        try:
            steps[verb](request_id, address, ports)
        except HostError as error:
            self._log(f"{error}; requests of clients may be lost when their address moves")
            self._send(f"done {request_id}")

    def _poll_drains(self) -> None:
        try:
            for request_id, problem in self._drainer.poll().items():
                self._send(f"done {request_id} {problem}".rstrip())
        except HostError as error:
            self._log(str(error))
            for address in self._drainer.addresses:
                self._stop_drain(address)

    def _stop_drain(self, address: bytes) -> None:
        """Stop holding back answers and requests of this address's clients."""
        try:
            request_id = self._drainer.forget(address)
        except HostError as error:
            self._log(str(error))
            return
        if request_id is not None:
            self._send(f"done {request_id}")

    def _add(self, request_id: str, address: bytes, prefix: int, interface: str) -> None:
        self._stop_drain(address)
        remaining_s = self._lease.remaining_s
        if remaining_s is not None and remaining_s <= 0:
            name = format_address(address)
            self._send(f"done {request_id} cannot put '{name}' on '{interface}': the lease is over")
            return
        # If another program removes the address at once, the next report equals the last, but is news.
        self._last_report = ""
        try:
            self._host.add(address, prefix, interface, self._held)
        except HostError as error:
            self._send(f"done {request_id} {error}")
            if not self._host.has_address(address):
                return
        else:
            self._forwarding.forget([address])
            self._send(f"done {request_id}")
        # Track a partly added address too, so that it is removed with the others.
        self._held[address] = interface

    def _probe(self, request_id: str, address: bytes, interface: str) -> None:
        try:
            self._host.probe(address, interface)
        except HostError as error:
            self._send(f"done {request_id} {error}")
        else:
            self._send(f"done {request_id}")

    def _remove(
        self, request_id: str, address: bytes, interface: str, removed: list[tuple[str, bytes]]
    ) -> None:
        if not interface or self._held.get(address) == interface:
            self._announcer.stop(address)
        if not self._host.can_destroy:
            self._kill_connections(address)
        try:
            is_gone = self._host.remove(address, interface)
        except HostError as error:
            self._send(f"done {request_id} {error}")
            return
        if is_gone:
            self._held.pop(address, None)
            self._stop_drain(address)
            removed.append((request_id, address))
        else:
            self._send(f"done {request_id}")

    def _finish_removals(self, removed: list[tuple[str, bytes]]) -> None:
        """Kill the connections of all removed addresses together, because that scans all sockets."""
        addresses = [address for _request_id, address in removed]
        self._end_connections(addresses, SUCCESSOR_FIRST_S)
        self._forwarding.forget(addresses)
        for request_id, _address in removed:
            self._send(f"done {request_id}")
        removed.clear()

    def _announce(self, address: bytes, interface: str, connections: tuple[Endpoints, ...]) -> None:
        self._resets.tickle(time.monotonic(), connections)
        if self._listener is not None:
            # Announcements would bypass the packet filter and break the silence.
            return
        try:
            link = self._host.link(interface)
        except HostError as error:
            self._log(str(error))
        else:
            self._log(self._announcer.announce(time.monotonic(), address, link))

    def _announce_again(self, address: bytes) -> None:
        if address in self._held:
            with suppress(HostError):
                self._announcer.announce_once(address, self._host.link(self._held[address]))

    def _kill_connections(self, *addresses: bytes) -> list[TcpSocket]:
        try:
            return self._host.kill_connections(addresses, self._announcer.sender)
        except HostError as error:
            self._log(str(error))
            return []

    # -- clients whose connections have ended -------------------------------------------------------

    def _end_connections(self, removed: Collection[bytes], tickle_delay_s: float) -> None:
        """Kill the connections of removed addresses. Clients get no RST until they can connect again."""
        if not removed:
            return
        ended = _with_waiting_clients(self._kill_connections(*removed)) if self._host.can_destroy else set()
        if self._silenced_connections:
            ended |= {each for each in self._silenced_connections if each.server in removed}
            self._silenced_connections -= ended
        self._report_ended(removed, ended, tickle_delay_s)

    def _report_ended(self, removed: Collection[bytes], ended: set[Endpoints], tickle_delay_s: float) -> None:
        self._resets.on_released(time.monotonic(), removed, ended, tickle_delay_s)
        if self._resets.unserved and self._successors is None:
            self._successors = TakeoverListener()
        killed = sorted(ended)
        for first in range(0, len(killed), CONNECTIONS_PER_LINE):
            words = (
                f"{format_address(server)} {port} {format_address(client)} {client_port}"
                for server, port, client, client_port in killed[first : first + CONNECTIONS_PER_LINE]
            )
            self._send(f"ended {' '.join(words)}")

    @property
    def _silent(self) -> Collection[bytes]:
        return self._held if self._listener is not None else ()

    def _note_silenced_connections(self) -> None:
        if self._listener is not None and self._silenced_connections is None:
            self._silenced_connections = self._connections()

    def _tickle_lost_connections(self) -> None:
        """A silence is over. Tickle the clients whose connections have ended in it."""
        before, self._silenced_connections = self._silenced_connections, None
        if before:
            self._resets.tickle(time.monotonic(), before - self._connections())

    def _connections(self) -> set[Endpoints]:
        try:
            return _with_waiting_clients(self._host.list_connections(self._held))
        except HostError as error:
            self._log(str(error))
            return set()

    def _reset_clients(self, now_s: float) -> None:
        if self._successors is not None:
            unserved = set(self._resets.unserved)
            taken = self._successors.find_takeovers(unserved, self._own_macs())
            for address in {*taken, *filter(self._is_on_host, unserved)}:
                self._resets.on_served(now_s, address)
            if not self._resets.unserved:
                self._successors.close()
                self._successors = None
        self._resets.read_answers(self._is_on_host)
        for error in self._resets.send_due(now_s, self._silent):
            self._log(error)

    def _is_on_host(self, address: bytes) -> bool:
        """The helper of a later daemon may have put it, too."""
        if self._host.drain_events():
            self._report_soon()
        with suppress(HostError):
            self._host.snapshot()
        return self._host.has_address(address)

    def _finish_resets(self) -> None:
        """Leave a process behind that resets the remaining clients: no other node may know them.

        After SIGTERM, as when the host shuts down, it does not wait for a node to take their addresses.
        """
        if not self._resets.is_settled(self._is_on_host) and _detach():
            self._connection.close()
            self._linger()

    def _linger(self) -> None:
        signalled, wakeup = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wakeup)
        signal.signal(signal.SIGTERM, lambda _number, _frame: None)
        poll = select.poll()
        poll.register(signalled, select.POLLIN)
        poll.register(self._host, select.POLLIN)
        until_s = time.monotonic() + LINGER_MAX_S
        while not self._resets.is_settled(self._is_on_host) and (now_s := time.monotonic()) < until_s:
            due_s = min(self._resets.deadline_s(()) or now_s, until_s)
            ready = [fd for fd, _events in self._wait(poll, max(0.0, due_s - now_s) * 1000 + 1)]
            now_s = time.monotonic()
            if signalled in ready:
                poll.unregister(signalled)
                self._resets.stop_waiting(now_s)
                until_s = min(until_s, now_s + REPEATS * INTERVAL_S)
            self._host.drain_events()
            self._reset_clients(now_s)

    # -- reports to the daemon --------------------------------------------------------------------

    def _report_soon(self) -> None:
        if self._report_due_s is None:
            self._report_due_s = time.monotonic() + REPORT_DELAY_S

    def _report_snapshot(self) -> None:
        self._report_due_s = None
        if self._unsent:
            # The daemon is slow to read. It gets the newest state later.
            self._report_due_s = time.monotonic() + REPORT_RETRY_S
            return
        try:
            snapshot = self._host.snapshot()
        except HostError as error:
            self._log(str(error))
            self._report_due_s = time.monotonic() + REPORT_RETRY_S
            return
        words = [f"{link.name}={int(link.is_up)}" for link in snapshot.links.values()]
        for address, assigned in snapshot.addresses.items():
            for each in assigned:
                if each.index in snapshot.links:
                    words.append(f"{format_address(address)}/{each.prefix}/{snapshot.links[each.index].name}")
        text = " ".join(words)
        if text != self._last_report:
            self._last_report = text
            self._send(f"seen {text}")
        if self._is_disturbed:
            self._is_disturbed = False
            self._send("disturbed")
        self._announce_on_returned_links(snapshot)
        self._forwarding.check_rules()

    def _log(self, text: str) -> None:
        if text and len(self._unsent) < UNSENT_BYTES_MAX:
            self._send(f"said {text}")

    def _send(self, line: str) -> None:
        self._unsent += os.fsencode(f"{line}\n")
        self._flush()

    def _flush(self) -> None:
        try:
            while self._unsent:
                del self._unsent[: self._connection.send(self._unsent)]
        except (BlockingIOError, InterruptedError):
            pass
        except OSError:
            # The daemon is gone. The next read notices that, and all addresses are removed then.
            self._unsent.clear()


def _parse_endpoints(words: list[str]) -> Iterator[Endpoints]:
    for number in range(0, len(words) - 3, 4):
        server, server_port, client, client_port = words[number : number + 4]
        yield Endpoints(pack_address(server), int(server_port), pack_address(client), int(client_port))


def _parse_group(word: str) -> list[tuple[bytes, bytes]]:
    pairs = (each.split("/") for each in word.split(","))
    return [(pack_address(address), pack_address(client)) for address, client in pairs]


def _parse_route(word: str) -> Route:
    address, via, clients, *interfaces = word.split("/")
    packed = frozenset(map(pack_address, clients.split(",")))
    return Route(pack_address(address), pack_address(via), tuple(interfaces), packed)


def _detach() -> bool:
    """Fork. Returns whether this is the process that goes on.

    A daemon that exits waits for its helper, and then kills the helper's process group.
    """
    try:
        pid = os.fork()
    except OSError:
        return True
    # Both processes do this, because either may run first.
    with suppress(OSError):
        os.setpgid(pid, pid)
    if pid == 0:
        # A program that reads the daemon's output must not have to wait for this process.
        with open(os.devnull, "wb") as nothing:
            os.dup2(nothing.fileno(), sys.stdout.fileno())
            os.dup2(nothing.fileno(), sys.stderr.fileno())
    return pid == 0


def _with_waiting_clients(sockets: Iterable[TcpSocket]) -> set[Endpoints]:
    return {
        Endpoints(each.address, each.port, each.client, each.client_port)
        for each in sockets
        if each.client_waits
    }


def _now_us() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000


def main() -> None:
    """Serve the socket; its descriptor is the first argument."""
    # Exit only when the socket closes. A signal to the whole group stops the daemon, which closes it.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    with socket.socket(fileno=int(sys.argv[1])) as connection:
        try:
            if sys.argv[2:] and not take_over(Path(sys.argv[2]), connection, grace_s=PREDECESSOR_GRACE_S):
                return
        except HostError as error:
            connection.sendall(os.fsencode(f"said {error}; the next daemon cannot end this helper\n"))
        try:
            helper = AddressServer(connection)
        except HostError as error:
            connection.sendall(os.fsencode(f"said {error}\n"))
            os._exit(1)
        helper.serve()
        os._exit(0)


if __name__ == "__main__":
    main()
