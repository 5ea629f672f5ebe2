# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs commands in a node that has a kernel of its own, as if they ran on the host around it.

    agent.py serve          in the guest
    agent.py run COMMAND…   on the host: streams, environment, signals and exit status are passed on

The two talk over a cable of their own, which no fault touches. If `run` is killed, the command is killed with
its group. This is a program of its own that imports only the standard library: a guest does not have the lab.
"""

from __future__ import annotations

import json
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress

#: The ends of the cable. The guest's port takes commands, and the host's requests for the power switch.
HOST, GUEST = ("169.254.0.1", 7000), ("169.254.0.2", 7000)
POWER_SOCKET = "/power/switch"
_BOOT_TIMEOUT_S = 180.0
_CHUNK_BYTES = 1 << 16
#: A frame has its channel and the length of its data. Channels 0 to 2 are the standard streams.
_HEADER = struct.Struct("!BI")
_COMMAND, _SIGNAL, _STATUS = 3, 4, 5
_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)
_NOT_FOUND = 127


def main() -> int:
    """Do what the command line asks for."""
    if sys.argv[1] == "run":
        return _run(sys.argv[2:])
    os.makedirs(os.path.dirname(POWER_SOCKET), exist_ok=True)
    with suppress(FileNotFoundError):
        os.unlink(POWER_SOCKET)
    power = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    power.bind(POWER_SOCKET)
    power.listen()
    in_background(serve, power, lambda caller: forward(caller, socket.create_connection(HOST)))
    serve(socket.create_server(GUEST, backlog=64), _execute)
    return 0


def serve(listener: socket.socket, handle: Callable[[socket.socket], None]) -> None:
    """Handle each connection in a thread of its own, for ever."""

    def handle_and_close(caller: socket.socket) -> None:
        with caller, suppress(OSError):
            handle(caller)

    while True:
        in_background(handle_and_close, listener.accept()[0])


def forward(caller: socket.socket, server: socket.socket) -> None:
    """Pass one short request on, and its answer back."""
    with server:
        server.send(caller.recv(_CHUNK_BYTES))
        caller.send(server.recv(_CHUNK_BYTES))


def in_background(function: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


# -- on the host ---------------------------------------------------------------------------------------


def _run(argv: list[str]) -> int:
    guest, lock = _connect(), threading.RLock()

    def send(channel: int, data: bytes) -> None:
        with lock, suppress(OSError):
            _send(guest, channel, data)

    def pass_input() -> None:
        with suppress(OSError):
            while data := os.read(0, _CHUNK_BYTES):
                send(0, data)
        send(0, b"")

    send(_COMMAND, json.dumps([argv, dict(os.environ), os.getcwd()]).encode())
    for each in _SIGNALS:
        signal.signal(each, lambda number, _frame: in_background(send, _SIGNAL, bytes([number])))
    in_background(pass_input)
    code = -signal.SIGKILL
    for channel, data in _frames(guest):
        if channel == _STATUS:
            code = int(data)
            break
        _write(channel, data)
    if code < 0:
        with suppress(OSError):
            signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    return code


def _connect() -> socket.socket:
    deadline_s = time.monotonic() + _BOOT_TIMEOUT_S
    while True:
        try:
            guest = socket.create_connection(GUEST, timeout=1)
        except OSError as error:
            if time.monotonic() > deadline_s:
                sys.exit(f"the node's kernel has not booted: {error}; see its /var/log/console")
            time.sleep(0.1)
        else:
            guest.settimeout(None)
            guest.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return guest


# -- in the guest --------------------------------------------------------------------------------------


def _execute(host: socket.socket) -> None:
    host.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    frames, pipe = _frames(host), subprocess.PIPE
    argv, environment, directory = json.loads(next(frames)[1])
    try:
        child = subprocess.Popen(
            argv, stdin=pipe, stdout=pipe, stderr=pipe, env=environment, cwd=directory, start_new_session=True
        )
    except OSError as error:
        _send(host, 2, f"{error}\n".encode())
        _send(host, _STATUS, b"%d" % _NOT_FOUND)
        return
    assert child.stdout and child.stderr, "both are pipes"
    pidfd = os.pidfd_open(child.pid)  # noqa: TID251 (a guest runs Debian's Python)
    with child.stdout, child.stderr, open(pidfd, "rb") as end:
        in_background(_obey, frames, child)
        outputs = {child.stdout.fileno(): 1, child.stderr.fileno(): 2}
        while (ready := select.select([*outputs, end.fileno()], [], [])[0]) != [end.fileno()]:
            _pass_output(ready, outputs, host)
        with suppress(OSError):
            _send(host, _STATUS, b"%d" % child.wait())
        # A daemon that the command has left behind must not get SIGPIPE.
        while outputs:
            _pass_output(select.select(outputs, [], [])[0], outputs, None)


def _pass_output(ready: list[int], outputs: dict[int, int], host: socket.socket | None) -> None:
    for descriptor in outputs.keys() & ready:
        if not (data := os.read(descriptor, _CHUNK_BYTES)):
            del outputs[descriptor]
        elif host:
            with suppress(OSError):
                _send(host, outputs[descriptor], data)


def _obey(frames: Iterator[tuple[int, bytes]], child: subprocess.Popen[bytes]) -> None:
    assert child.stdin, "it is a pipe"
    with child.stdin:
        for channel, data in frames:
            if channel == _SIGNAL:
                child.send_signal(data[0])
            elif data:
                _write(child.stdin.fileno(), data)
            else:
                child.stdin.close()
    if child.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)


# -- frames --------------------------------------------------------------------------------------------


def _send(peer: socket.socket, channel: int, data: bytes) -> None:
    peer.sendall(_HEADER.pack(channel, len(data)) + data)


def _frames(peer: socket.socket) -> Iterator[tuple[int, bytes]]:
    with suppress(OSError), peer.makefile("rb") as stream:
        while len(header := stream.read(_HEADER.size)) == _HEADER.size:
            channel, size = _HEADER.unpack(header)
            yield channel, stream.read(size)


def _write(descriptor: int, data: bytes) -> None:
    with suppress(BrokenPipeError):
        while data:
            data = data[os.write(descriptor, data) :]


if __name__ == "__main__":
    sys.exit(main())
