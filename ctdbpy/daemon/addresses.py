# SPDX-License-Identifier: GPL-3.0-or-later
"""Manages this host's public addresses: sends effects to the address helper, and turns replies into inputs.

The daemon's loop never waits for the kernel here. If the helper exits, the daemon restarts it and sends it
the list of held addresses. If the daemon exits for any reason, the helper removes the addresses.
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
import signal
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, Protocol

from ctdbpy.core import effects, inputs
from ctdbpy.core.inputs import HostAddress, Input, LinkState
from ctdbpy.daemon.processes.helper_process import HelperProcess, RestartBackoff
from ctdbpy.host.process.children import Children
from ctdbpy.wire.addresses import Connection, SockAddr

log = logging.getLogger("ctdbpy.daemon")

#: An operation without an answer after this time is reported to the core as failed.
OPERATION_TIMEOUT_S: Final = 10.0

#: Effects that are answered by an `AddressDone`.
_Operation = (
    effects.AddAddress
    | effects.RemoveAddress
    | effects.ProbeInterface
    | effects.HoldRequests
    | effects.WaitForIdleClients
    | effects.HoldReplies
    | effects.DrainConnections
    | effects.SilenceAddresses
    | effects.KeepClients
    | effects.ResetClients
    | effects.ForwardClients
    | effects.ProbePath
)
Effect = effects.AddressEffect


class AddressBackend(Protocol):
    """Executes the core's address effects."""

    def start(self) -> None:
        """Start to report the host's interfaces and addresses."""

    def stop(self) -> None:
        """Stop, and remove all public addresses from the host."""

    def execute(self, effect: Effect) -> None:
        """Start an operation; an `AddressDone` reports its result."""

    def require_lease(self, is_required: bool, grace_us: int) -> None:
        """Hold addresses only while this node has a lease. The guard writes the lease to shared memory."""


class AddressHelper:
    """Runs one helper process. Calls `on_input` from the loop with what the helper reports."""

    def __init__(
        self,
        children: Children,
        lease_fds: tuple[int, int],
        on_input: Callable[[Input], None],
        *,
        realtime: bool,
        endpoint: str = "node",
        lock_file: Path | None = None,
    ) -> None:
        """Prepare a helper, which `start` then starts.

        `lease_fds`: the memory to which the guard writes the lease, and the eventfd that it signals when the
        lease became shorter. The caller keeps and closes both.
        `endpoint`: the node's private address and port, which no other node on this host has.
        `lock_file`: by this file, the helper finds that of an earlier daemon, and takes over from it.
        """
        self._owner = re.sub(r"\W", "_", endpoint)
        self._arguments = [str(lock_file)] if lock_file else []
        self._children = children
        self._lease_fds = lease_fds
        self._on_input = on_input
        self._realtime = realtime
        self._loop = asyncio.get_running_loop()
        self._process: HelperProcess | None = None
        self._restarts = RestartBackoff(self.start)
        self._received = b""
        self._lease = "lease -"
        #: Addresses that the helper has added and not removed, with their interfaces.
        self._held: dict[str, str] = {}
        #: By address: this host's fixed address in its network, and the clients that the helper keeps.
        self._vias: dict[str, str] = {}
        self._kept: dict[str, list[str]] = {}
        self._forwarding = effects.ForwardClients(0, ())
        self._is_silent = False
        #: Processes that are to be paused, and those that the last helper had paused when it ended.
        self._paused = self._left_paused = effects.PauseProcesses(())
        self._resets = effects.ResetBeforeSilence(is_on=False)
        #: Pending operations, oldest first, each with its deadline.
        self._pending: dict[int, tuple[_Operation, float]] = {}
        self._timeout_timer: asyncio.TimerHandle | None = None

    @property
    def pid(self) -> int | None:
        """The helper's process id, None while no helper runs."""
        return self._process.pid if self._process is not None else None

    def start(self) -> None:
        """Start the process. Raises HostError if it cannot be started."""
        self._restarts.mark_started()
        # The helper must outlive the daemon, to remove the addresses. It ignores this signal.
        self._process = HelperProcess(
            self._children,
            "ctdbpy.daemon.helpers.address_helper",
            *self._arguments,
            death_signal=signal.SIGTERM,
        )
        self._received = b""
        self._process.listen(self._on_data, self._on_exit)
        self._process.send_fds(f"owner {self._owner}\n{self._lease}\n".encode(), self._lease_fds)
        if self._realtime:
            self._send("priority")
        for address, interface in self._held.items():
            self._send(f"hold {address} {interface}")
        for address, clients in self._kept.items():
            self._send(" ".join(("hold_kept", address, self._vias[address], *clients)))
        self._send(_format_request(self._forwarding))
        if self._resets.is_on:
            self._send(_format_request(self._resets))
        if self._is_silent:
            self._send(_format_request(effects.SilenceAddresses(0)))
        if self._left_paused.pids or self._paused.pids:
            self._send(_format_request(self._left_paused))
            self._send(_format_request(self._paused))
        for operation, _deadline_s in self._pending.values():
            self._send(_format_request(operation))

    def stop(self) -> None:
        """Close the socket; the helper then removes all addresses that it holds."""
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
            self._timeout_timer = None
        self._restarts.stop()
        self._close()

    def require_lease(self, is_required: bool, grace_us: int) -> None:
        """Set whether addresses need a lease. The guard has `grace_us` from now to write the first one."""
        line = f"lease {grace_us}" if is_required else "lease -"
        if line != self._lease:
            self._lease = line
            self._send(line)

    def execute(self, effect: Effect) -> None:
        """Send the effect to the helper."""
        if isinstance(effect, effects.SilenceAddresses | effects.ResumeAddresses):
            self._is_silent = isinstance(effect, effects.SilenceAddresses)
        elif isinstance(effect, effects.PauseProcesses):
            self._paused = effect
        elif isinstance(effect, effects.ResetBeforeSilence):
            self._resets = effect
        elif isinstance(effect, effects.ForwardClients):
            self._forwarding = effects.ForwardClients(0, effect.rules)
        elif isinstance(effect, effects.KeepClients):
            self._vias[effect.address] = effect.via
        if isinstance(effect, _Operation):
            self._pending[effect.operation_id] = (effect, self._loop.time() + OPERATION_TIMEOUT_S)
            self._arm_timeout()
        self._send(_format_request(effect))

    # -- operations ---------------------------------------------------------------------------

    def _arm_timeout(self) -> None:
        if self._timeout_timer is None and self._pending:
            _operation, deadline_s = next(iter(self._pending.values()))
            self._timeout_timer = self._loop.call_at(deadline_s, self._fail_overdue)

    def _fail_overdue(self) -> None:
        self._timeout_timer = None
        now_s = self._loop.time()
        for operation_id in [
            number for number, (_operation, deadline_s) in self._pending.items() if deadline_s <= now_s
        ]:
            self._complete(
                operation_id,
                f"cannot change the host's addresses: no answer within {OPERATION_TIMEOUT_S:g} s",
            )
        self._arm_timeout()

    def _complete(self, operation_id: int, error: str) -> None:
        pending = self._pending.pop(operation_id, None)
        if pending is None:
            return
        match pending[0]:
            case effects.AddAddress(_, address, _, interface) if not error:
                self._held[address] = interface
                self._kept.pop(address, None)
            case effects.RemoveAddress(_, address, _, interface) if not error:
                if interface in ("", self._held.get(address)):
                    self._held.pop(address, None)
                    self._kept.pop(address, None)
            case _:
                pass
        self._on_input(inputs.AddressDone(operation_id, error))

    def _handle_line(self, line: str) -> None:
        verb, _, rest = line.partition(" ")
        match verb:
            case "done":
                number, _, error = rest.partition(" ")
                self._complete(int(number), error)
            case "ended":
                self._on_input(inputs.ConnectionsEnded(parse_connections(rest)))
            case "kept":
                address, *clients = rest.split()
                self._kept[address] = clients
                self._on_input(inputs.ClientsKept(address, tuple(clients)))
            case "strays":
                self._on_input(inputs.StraysSeen(rest))
            case "silenced":
                self._on_input(inputs.AddressesSilenced(rest))
            case "seen":
                self._on_input(parse_snapshot(rest))
            case "disturbed":
                self._on_input(inputs.RoutesDisturbed())
            case "duplicate":
                address, _, hardware_address = rest.partition(" ")
                self._on_input(inputs.DuplicateIpDetected(address, hardware_address))
            case "said":
                log.warning("addresses: %s", rest)
            case _:
                log.warning("the address helper sent an unknown line: %r", line)

    # -- the process ----------------------------------------------------------------------------

    def _on_exit(self, reason: str) -> None:
        """Restart the helper, the first time immediately: without it, nothing removes the addresses."""
        self._close()
        self._left_paused = self._paused
        wait_s = self._restarts.schedule_restart()
        log.error("the address helper has ended (%s); restarting it in %g s", reason, wait_s)

    def _close(self) -> None:
        if self._process is not None:
            # The helper removes the addresses and exits.
            self._process.close(kill=False)
            self._process = None

    def _send(self, line: str) -> None:
        # Dropping the line is safe: `start` sends the full state to the next helper.
        if self._process is not None:
            self._process.send(os.fsencode(f"{line}\n"))

    def _on_data(self, data: bytes) -> None:
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            self._handle_line(os.fsdecode(line))


class FakeAddresses:
    """Test mode, in which many nodes share one host: every operation succeeds and the host is not changed."""

    def __init__(self, interfaces: Iterable[str], on_input: Callable[[Input], None]) -> None:
        self._links = tuple(LinkState(name, True) for name in sorted(set(interfaces)))
        self._on_input = on_input
        self._loop = asyncio.get_running_loop()
        self._assigned: dict[str, HostAddress] = {}

    def start(self) -> None:
        """Report all interfaces as up and without addresses."""
        self._loop.call_soon(self._report_snapshot)

    def stop(self) -> None:
        """Nothing to remove."""

    def require_lease(self, is_required: bool, grace_us: int) -> None:
        """No lease is needed: the host has none of these addresses."""

    def execute(self, effect: Effect) -> None:
        """Remember or forget an address, and report success."""
        match effect:
            case effects.AddAddress(operation_id, address, prefix, interface):
                self._assigned[address] = HostAddress(address, prefix, interface)
            case effects.RemoveAddress(operation_id, address, _, interface):
                assigned = self._assigned.get(address)
                if assigned is not None and interface in ("", assigned.interface):
                    del self._assigned[address]
            case (
                effects.HoldRequests()
                | effects.WaitForIdleClients()
                | effects.HoldReplies()
                | effects.DrainConnections()
            ):
                operation_id = effect.operation_id
            case effects.SilenceAddresses(operation_id) | effects.ProbeInterface(operation_id):
                pass
            case (
                effects.KeepClients()
                | effects.ResetClients()
                | effects.ForwardClients()
                | effects.ProbePath()
            ):
                failure = inputs.AddressDone(effect.operation_id, "no packets are forwarded in test mode")
                self._loop.call_soon(self._on_input, failure)
                return
            case _:
                return
        self._loop.call_soon(self._on_input, inputs.AddressDone(operation_id))
        self._loop.call_soon(self._report_snapshot)

    def _report_snapshot(self) -> None:
        self._on_input(inputs.InterfacesChanged(self._links, tuple(self._assigned.values())))


def parse_snapshot(text: str) -> inputs.InterfacesChanged:
    """Decode the helper's line `seen`: the host's interfaces and addresses."""
    links: list[LinkState] = []
    addresses: list[HostAddress] = []
    for word in text.split():
        # Interface names never contain a slash, so a word with one is an address.
        if "/" in word:
            address, prefix, interface = word.split("/")
            addresses.append(HostAddress(address, int(prefix), interface))
        else:
            name, _, is_up = word.rpartition("=")
            links.append(LinkState(name, is_up == "1"))
    return inputs.InterfacesChanged(tuple(links), tuple(addresses))


def parse_connections(text: str) -> tuple[Connection, ...]:
    """Decode the helper's line `ended`: connections, each as server, port, client and client's port."""
    words = text.split()
    endpoints = zip(*(words[number::4] for number in range(4)), strict=True)
    return tuple(
        Connection(SockAddr(client, int(client_port)), SockAddr(server, int(port)))
        for server, port, client, client_port in endpoints
    )


def _format_request(effect: Effect) -> str:
    match effect:
        case effects.AddAddress(operation_id, address, prefix, interface):
            return f"put {operation_id} {address} {prefix} {interface}"
        case effects.RemoveAddress(operation_id, address, _, interface):
            return f"remove {operation_id} {address} {interface}".rstrip()
        case effects.ProbeInterface(operation_id, address, interface):
            return f"probe {operation_id} {address} {interface}"
        case effects.HoldRequests(operation_id, address, ports):
            return " ".join(("hold_requests", str(operation_id), address, *map(str, ports)))
        case effects.WaitForIdleClients(operation_id, address, ports):
            return " ".join(("wait_for_idle", str(operation_id), address, *map(str, ports)))
        case effects.HoldReplies(operation_id, address, ports):
            return " ".join(("hold_answers", str(operation_id), address, *map(str, ports)))
        case effects.DrainConnections(operation_id, address):
            return f"release_answers {operation_id} {address}"
        case effects.KeepClients(operation_id, address, via):
            return f"keep {operation_id} {address} {via}"
        case effects.ResetClients(operation_id, groups, idle_since_s):
            since = "-" if idle_since_s is None else str(idle_since_s)
            words = (",".join(map("/".join, each)) for each in groups)
            return " ".join(("reset_clients", str(operation_id), since, *words))
        case effects.ForwardClients(operation_id, rules):
            routes = (
                "/".join((each.address, each.via, ",".join(each.clients), *each.interfaces)) for each in rules
            )
            return " ".join(("forward", str(operation_id), *routes))
        case effects.ProbePath(operation_id, address, via, client):
            return f"probe_path {operation_id} {address} {via} {client}"
        case effects.NotifyBackend(address, source, via):
            return f"notify_backend {address} {source} {via}"
        case effects.AnnounceAddress(address, interface, connections):
            return " ".join(("announce", address, interface, *_format_connections(connections)))
        case effects.StopAnnouncing(address):
            return f"stop_announcing {address}"
        case effects.SilenceAddresses(operation_id):
            return f"silence {operation_id}"
        case effects.ResumeAddresses():
            return "resume"
        case effects.ResetBeforeSilence(is_on):
            return f"reset_first {int(is_on)}"
        case effects.PauseProcesses(pids):
            return " ".join(("pause", *map(str, pids)))
        case effects.SendTickles(connections):
            return " ".join(("tickle", *_format_connections(connections)))


def _format_connections(connections: Iterable[Connection]) -> Iterable[str]:
    for each in connections:
        yield f"{each.dst.host} {each.dst.port} {each.src.host} {each.src.port}"
