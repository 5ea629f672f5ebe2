# SPDX-License-Identifier: GPL-3.0-or-later
"""The event socket: `ctdb event` and `ctdb scriptstatus` use it to run event scripts and to ask for results.

Source: wire.events; event/event_cmd.c of 4.17 for results.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from functools import partial

from ctdbpy.daemon.events.runner import EventRequest, EventRunner, LastEventRun
from ctdbpy.errors import ProtocolError
from ctdbpy.host.scripts import ScriptResult
from ctdbpy.host.unix_socket import peer_credentials
from ctdbpy.wire import events as wire
from ctdbpy.wire.events import Command, EventStatus, Reply, Request, ScriptStatus
from ctdbpy.wire.nodes import Timeval

#: Real requests are far smaller. A client that announces a larger one is disconnected.
REQUEST_BYTES_MAX = 64 * 1024


class EventSocket:
    """Serves the event protocol's clients on a listening socket."""

    def __init__(self, listener: socket.socket, runner: EventRunner, log: Callable[[str], None]) -> None:
        self._listener = listener
        self._runner = runner
        self._log = log
        self._server: asyncio.Server | None = None
        self._clients: set[_Client] = set()

    async def start(self) -> None:
        loop = asyncio.get_running_loop()
        new_client = partial(_Client, self._runner, self._log, self._clients)
        self._server = await loop.create_unix_server(new_client, sock=self._listener)

    def stop(self) -> None:
        """Stop accepting clients, and disconnect the current ones."""
        if self._server is not None:
            self._server.close()
        for client in tuple(self._clients):
            client.close()


class _Client(asyncio.Protocol):
    """One client's connection. Its requests run at the same time, unless their events wait for each other."""

    def __init__(self, runner: EventRunner, log: Callable[[str], None], clients: set[_Client]) -> None:
        self._runner = runner
        self._log = log
        self._clients = clients
        self._transport: asyncio.Transport | None = None
        self._received = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        credentials = peer_credentials(transport.get_extra_info("socket"))
        if not credentials.is_trusted():
            self._log(f"refused a client of the event socket: {credentials} is neither root nor our own user")
            transport.abort()
            return
        self._transport = transport
        self._clients.add(self)

    def connection_lost(self, _error: Exception | None) -> None:
        self._transport = None
        self._clients.discard(self)

    def close(self) -> None:
        """Close the connection after the answers so far have been sent."""
        if self._transport is not None:
            self._transport.close()

    def pause_writing(self) -> None:
        """Stop reading requests until the client has read its answers."""
        if self._transport is not None:
            self._transport.pause_reading()

    def resume_writing(self) -> None:
        if self._transport is not None:
            self._transport.resume_reading()

    def data_received(self, data: bytes) -> None:
        self._received += data
        try:
            self._process_requests()
        except ProtocolError as error:
            self._log(f"closed a connection of the event socket: {error}")
            self.close()
            self._received.clear()

    def _process_requests(self) -> None:
        while (length := wire.peek_length(self._received)) is not None:
            if length > REQUEST_BYTES_MAX:
                raise ProtocolError(f"cannot read event request: {length} bytes are too many")
            if length > len(self._received):
                return
            packet = bytes(self._received[:length])
            del self._received[:length]
            self._handle_request(*wire.decode_request(packet))

    def _handle_request(self, reqid: int, request: Request) -> None:
        match request:
            case wire.RunRequest(component, event, args, timeout_s, flags):
                words = tuple(word for word in (args or "").split(" ") if word)
                continue_on_error = bool(flags & wire.RUN_ALL)
                queue_if_busy = bool(flags & wire.RUN_LATER)
                event_request = EventRequest(
                    event, words, float(timeout_s), continue_on_error, component, queue_if_busy
                )
                self._runner.run(
                    event_request, lambda run: self._reply(reqid, Reply(Command.RUN, run.status))
                )
            case wire.StatusRequest(component, event):
                self._reply(reqid, _status(self._runner.last_run(component, event)))
            case wire.ScriptRequest(component, script, action):
                is_enabled = action is wire.ScriptAction.ENABLE
                result = self._runner.enable(component, script, is_enabled=is_enabled)
                self._reply(reqid, Reply(Command.SCRIPT, result))

    def _reply(self, reqid: int, reply: Reply) -> None:
        if self._transport is not None:
            self._transport.write(wire.encode_reply(reqid, reply))


def _status(last: LastEventRun | int) -> Reply:
    if isinstance(last, int):
        return Reply(Command.STATUS, last)
    return Reply(Command.STATUS, 0, event_status(last))


def event_status(last: LastEventRun, *, output_max: int | None = None) -> EventStatus:
    """Convert an event's results to wire format. output_max: keep only the last bytes of each output."""
    return EventStatus(last.summary, tuple(_script_status(result, output_max) for result in last.scripts))


def _script_status(result: ScriptResult, output_max: int | None) -> ScriptStatus:
    raw_output = result.output.partition(b"\0")[0]
    output = raw_output[-output_max if output_max else 0 :].decode("utf-8", "surrogateescape")
    times = (_timeval(result.begin_s), _timeval(result.end_s))
    return ScriptStatus(result.name, *times, result.result, output or None)


def _timeval(time_s: float) -> Timeval:
    return Timeval(*divmod(int(time_s * 1_000_000), 1_000_000))
