# SPDX-License-Identifier: GPL-3.0-or-later
"""The supervisor: the process that runs one tgtd for each address on this node that has targets.

The event script starts it: `python -m ctdbpy.servers.iscsi.supervisor DIRECTORY SOCKET READY_FD`. It watches
the kernel's addresses itself. When an address is removed, its tgtd is killed at once, before any script runs,
and also if no script runs because the daemon was killed. All tgtds stop when the connection to the daemon
closes, or when the supervisor dies.

DIRECTORY holds declared.json (the targets to serve), `keeper` (a file that the running supervisor locks),
`control` (the supervisor's socket), and for each address a `.note` file that its tgtd locks.

The control socket takes one line, and answers with one line of JSON:

load              read declared.json again. An address is interrupted only if more has changed than additions.
                  All addresses on this node are served, even those that were released.
take ADDRESS      serve the address as soon as it is on this node, although it was released
release ADDRESS   stop the address's tgtd, and answer when it has exited. It is served again after `take` or
                  `load`, or when it leaves this node and comes back.
status            every address: phase, reason, failures in a row, process, whether it is on this node, and
                  the process that locks each of its files
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import json
import logging
import os
import socket
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from ctdbpy.client.connection import DEFAULT_SOCKET
from ctdbpy.client.connection import Connection as Client
from ctdbpy.config.services.iscsi_model import IscsiConfig, Target
from ctdbpy.daemon.loop.tasks import Tasks
from ctdbpy.errors import CtdbpyError
from ctdbpy.host.ip import netlink
from ctdbpy.host.ip.announcements import format_address, pack_address
from ctdbpy.host.ip.connections import FAMILY as SOCKET_FAMILY
from ctdbpy.host.ip.connections import list_sockets
from ctdbpy.host.ip.netlink import Netlink
from ctdbpy.host.process.children import Children
from ctdbpy.runtime import log
from ctdbpy.runtime.connections import to_connection
from ctdbpy.servers.facts.portals import WILDCARDS
from ctdbpy.servers.iscsi.portal import Phase, Portal
from ctdbpy.servers.iscsi.stgt import PORT
from ctdbpy.servers.iscsi.supervisor_client import FAILURES_MAX
from ctdbpy.wire import controls, packets
from ctdbpy.wire.addresses import Connection
from ctdbpy.wire.constants import CURRENT_NODE, HEADER_SIZE, ControlFlag
from ctdbpy.wire.controls import Control

_log = logging.getLogger("ctdbpy.servers.iscsi.supervisor")  # `__name__` may be "__main__".

#: The kernel does not report new connections, so the supervisor polls at this interval. It polls faster for
#: FAST_POLL_PERIOD_S after an address has arrived or an initiator has connected: the address may soon move
#: again.
CONNECTIONS_INTERVAL_S: Final = 1.0
CONNECTIONS_INTERVAL_S_MIN: Final = 0.05
FAST_POLL_PERIOD_S: Final = 5.0
#: An address that goes without the event `releaseip` keeps its tgtd for this long. If another program has
#: removed it, the daemon puts it back within a second. The tgtd's locks keep other nodes from its LUNs.
MISSING_ADDRESS_S: Final = 2.0
#: Timeout for connecting to the daemon. Nothing is served until then.
DAEMON_TIMEOUT_S: Final = 10.0
#: If the daemon leaves more than this unread, it hangs. Nothing more is sent to it; connections that it has
#: missed are reported later.
UNREAD_BYTES_MAX: Final = 1 << 18
LINE_BYTES_MAX: Final = 4096


class Supervisor:
    """Runs a portal for each declared address, and tells it whether the address is on this node."""

    def __init__(self, directory: Path, daemon: socket.socket) -> None:
        self._directory = directory
        self._daemon = daemon
        self._children = Children()
        self._tasks = Tasks(_crash)
        self._events = netlink.open_events()
        self._route = Netlink()
        self._portals: dict[str, Portal] = {}
        self._portal_tasks: dict[str, asyncio.Task[None]] = {}
        self._local_addresses: frozenset[str] = frozenset()
        self._released: set[str] = set()
        #: By address that has gone without a release: the timer that ends its tgtd.
        self._missing: dict[str, asyncio.TimerHandle] = {}
        self._daemon_gone = asyncio.Event()
        self._load_lock = asyncio.Lock()
        self._phase_changed = asyncio.Event()
        self._protocol = _DaemonProtocol(self._daemon_gone)
        self._is_failing = False

    async def run(self, on_ready: Callable[[], None]) -> None:
        """Run until the daemon disconnects, then stop all tgtds."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(
            lambda _loop, context: _crash(context["message"], context.get("exception"))
        )
        loop.add_reader(self._events, self._addresses_changed)
        _, daemon = await loop.create_connection(lambda: self._protocol, sock=self._daemon)
        control = self._directory / "control"
        control.unlink(missing_ok=True)
        server = await asyncio.start_unix_server(self._handle_client, control, limit=LINE_BYTES_MAX)
        await self._load()
        self._tasks.spawn("connections", self._watch_connections(daemon))
        on_ready()
        await self._daemon_gone.wait()
        server.close()
        await self._stop_all()

    # -- desired state ----------------------------------------------------------------------------

    async def _load(self) -> None:
        async with self._load_lock:
            text = (self._directory / "declared.json").read_text(encoding="utf-8")
            await self._serve_declared(IscsiConfig.from_json(text).by_address())

    async def _serve_declared(self, declared: Mapping[str, tuple[Target, ...]]) -> None:
        for address, portal in list(self._portals.items()):
            targets = declared.get(address, ())
            if not portal.extend(targets) and targets != portal.targets:
                await self._close(address)
        for address, targets in declared.items():
            if address not in self._portals:
                portal = Portal(self._directory, address, targets, self._children, self._on_phase_change)
                self._portals[address] = portal
                self._portal_tasks[address] = self._tasks.spawn(address, portal.run())
        self._reconcile()

    async def _close(self, address: str) -> None:
        portal = self._portals.pop(address)
        portal.set_enabled(False)
        await portal.wait_stopped()
        self._portal_tasks.pop(address).cancel()

    def _addresses_changed(self) -> None:
        netlink.drain(self._events)
        self._reconcile()

    def _reconcile(self) -> None:
        """Read which addresses are on this node, and have their portals serve them."""
        assigned = netlink.addresses(self._route)
        found = (format_address(each.address) for each in assigned if each.metric != netlink.KEPT_METRIC)
        present = frozenset((*found, *WILDCARDS))
        for address in self._local_addresses - present - self._released:
            loop = asyncio.get_running_loop()
            self._missing[address] = loop.call_later(MISSING_ADDRESS_S, self._give_up, address)
        for address in self._missing.keys() & present:
            self._missing.pop(address).cancel()
        self._local_addresses = present
        self._released &= present
        for address, portal in self._portals.items():
            if address not in self._missing:
                portal.set_enabled(address in present and address not in self._released)

    def _give_up(self, address: str) -> None:
        """Wait no longer for an address to come back."""
        if timer := self._missing.pop(address, None):
            timer.cancel()
        self._reconcile()

    async def _stop_all(self) -> None:
        asyncio.get_running_loop().remove_reader(self._events)
        for timer in self._missing.values():
            timer.cancel()
        for portal in self._portals.values():
            portal.set_enabled(False)
        await self._children.terminate_all(grace_s=0.0)

    # -- control requests --------------------------------------------------------------------------

    async def _handle_client(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError, ValueError):
            line = (await reader.readline()).decode(errors="replace").strip()
            reply = await self._handle_request(line)
            writer.write(json.dumps(reply).encode() + b"\n")
            await writer.drain()
        writer.close()

    async def _handle_request(self, line: str) -> dict[str, Any]:
        verb, _, address = line.partition(" ")
        match verb:
            case "load":
                self._released.clear()
                await self._load()
            case "take":
                self._released.discard(address)
                self._reconcile()
            case "release":
                if address in self._portals:
                    if address in self._local_addresses:
                        self._released.add(address)
                    self._give_up(address)
                    await self._portals[address].wait_stopped()
            case "restart":
                # Its next tgtd starts when this one has exited, and takes the locks again.
                if portal := self._portals.get(address):
                    portal.set_enabled(False)
                    self._reconcile()
            case "status":
                return {address: self._status(portal) for address, portal in self._portals.items()}
            case _:
                return {"error": f"cannot do '{verb}': unknown request"}
        return {}

    def _status(self, portal: Portal) -> dict[str, Any]:
        return {
            "phase": portal.phase,
            "reason": portal.reason,
            "failures": portal.failures,
            "failure": portal.failure,
            "standing": portal.address in self._local_addresses,
            "pid": portal.pid,
            "lockers": portal.lockers,
            "served": portal.served,
            "left_out": portal.left_out,
            "sizes": portal.sizes,
        }

    def _on_phase_change(self) -> None:
        """Look for connections soon. Report a crash loop at once."""
        self._phase_changed.set()
        is_failing = any(
            portal.is_enabled and portal.failures >= FAILURES_MAX for portal in self._portals.values()
        )
        if is_failing and not self._is_failing and not self._protocol.is_backlogged:
            self._protocol.request_check()
        self._is_failing = is_failing

    # -- connections: the next node of an address tickles their initiators -------------------------

    async def _watch_connections(self, daemon: _DaemonProtocol) -> None:
        sockets = Netlink(SOCKET_FAMILY)
        known: set[Connection] = set()
        before: set[str] = set()
        fast_until_s = 0.0
        while True:
            serving = {address for address, portal in self._portals.items() if portal.phase is Phase.SERVING}
            now_s = time.monotonic()
            if serving - before:
                fast_until_s = now_s + FAST_POLL_PERIOD_S
            before = serving
            if not daemon.is_backlogged:
                refused = daemon.pop_refused()
                known -= refused
                current = _connections(sockets, serving) if serving else set()
                if current - known - refused:
                    fast_until_s = now_s + FAST_POLL_PERIOD_S
                for each in current - known:
                    daemon.report_opened(each)
                for each in known - current:
                    if each.dst.host in self._local_addresses:
                        daemon.report_closed(each)
                    else:
                        daemon.report_moved(each)
                known = current
            interval_s = CONNECTIONS_INTERVAL_S_MIN if now_s < fast_until_s else CONNECTIONS_INTERVAL_S
            self._phase_changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(interval_s if serving or known else None):
                    await self._phase_changed.wait()


class _DaemonProtocol(asyncio.Protocol):
    """The connection to the daemon. It reports initiators, and when it closes the supervisor exits."""

    def __init__(self, closed: asyncio.Event) -> None:
        self._closed = closed
        self._refused: set[Connection] = set()
        self._pending: dict[int, Connection] = {}
        self._reqid = 0
        self._received = bytearray()
        self._transport: asyncio.WriteTransport | None = None

    @property
    def is_backlogged(self) -> bool:
        """Whether the daemon has left much unread (UNREAD_BYTES_MAX)."""
        return self._transport is None or self._transport.get_write_buffer_size() > UNREAD_BYTES_MAX

    def pop_refused(self) -> set[Connection]:
        """The connections that the daemon has refused since the last call: they have to be reported again.

        It refuses them as long as the address does not belong to this node in its view.
        """
        refused, self._refused = self._refused, set()
        return refused

    def report_opened(self, connection: Connection) -> None:
        """Report a new connection of an initiator."""
        self._reqid += 1
        self._pending[self._reqid] = connection
        self._send(Control.TCP_CLIENT, connection, self._reqid)

    def report_closed(self, connection: Connection) -> None:
        """Report that a connection has closed."""
        # Daemons before 4.18.11 do not know the first control, and act on the second.
        self._send(Control.TCP_CLIENT_DISCONNECTED, connection)
        self._send(Control.TCP_REMOVE, connection)

    def report_moved(self, connection: Connection) -> None:
        """Report that a connection has closed because its address has left.

        A drain then stops waiting for it, but it stays listed: the address's next node has to tickle it.
        """
        self._send(Control.TCP_CLIENT_PASSED, connection)

    def request_check(self) -> None:
        """Ask for a `monitor` event now. Samba's daemon does not know this control."""
        self._send(Control.CHECK_HEALTH, None)

    def _send(self, control: Control, connection: Connection | None, reqid: int = 0) -> None:
        assert self._transport is not None, "callers check is_backlogged first"
        flags = 0 if reqid else ControlFlag.NOREPLY
        data = controls.encode_request(control, connection)
        packet = packets.ReqControl(0, CURRENT_NODE, 0, reqid, control, 0, 0, flags, data)
        self._transport.write(packet.encode(padded=False))

    # -- callbacks of asyncio ----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.WriteTransport)
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._received += data
        while len(self._received) >= HEADER_SIZE:
            length = int.from_bytes(self._received[:4], sys.byteorder)
            if len(self._received) < length:
                return
            reply = packets.decode(bytes(self._received[:length]))
            del self._received[:length]
            connection = self._pending.pop(reply.reqid, None)
            if connection and isinstance(reply, packets.ReplyControl) and reply.status != 0:
                self._refused.add(connection)

    def connection_lost(self, exc: Exception | None) -> None:
        _log.log(log.NOTICE, "the daemon has closed the connection: stopping all tgtds")
        self._closed.set()


def _connections(sockets: Netlink, addresses: set[str]) -> set[Connection]:
    found = list_sockets(sockets, [pack_address(address) for address in addresses], port=PORT)
    return {to_connection(each) for each in found if each.is_established}


def _crash(name: str, error: BaseException | None) -> None:
    """Exit after an unexpected error, which also kills every tgtd.

    The next `monitor` starts a new supervisor.
    """
    _log.error("cannot go on: '%s' failed: %r", name, error, exc_info=error)
    os._exit(1)


def main() -> int:
    """Run the supervisor for the directory on the command line."""
    # Other users must not send requests, or read passwords.
    os.umask(0o077)
    log.start("iscsi")
    directory, daemon_socket, ready = Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])
    lock = os.open(directory / "keeper", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        print("cannot start: another iSCSI supervisor is running", file=sys.stderr)
        return 1
    try:
        client = Client(daemon_socket or DEFAULT_SOCKET, timeout_s=DAEMON_TIMEOUT_S)
    except CtdbpyError as error:
        print(error, file=sys.stderr)
        return 1
    connection = socket.socket(fileno=client.detach_fd())

    def on_ready() -> None:
        os.write(ready, b"ready\n")
        # Not `close`: the descriptor is stderr, whose number no other file may get.
        os.dup2(sys.stdout.fileno(), ready)

    async def supervise() -> None:
        await Supervisor(directory, connection).run(on_ready)

    asyncio.run(supervise())
    # Do not wait for threads that hang in the kernel.
    os._exit(0)
