# SPDX-License-Identifier: GPL-3.0-or-later
"""The program that `ctdbctl qualify` runs on each node. It starts agents: processes that do the work there.

The worker itself never touches the file system under test, so it answers even while that hangs. It reads
requests from standard input and answers on standard output, with one JSON object on each line:

    -> {"id": 7, "hand": "1", "do": "lock", "with": {"file": "/clusterfs/.ctdbpy-qualify-1/file"}}
    <- {"id": 7, "result": 0.01}     or {"id": 7, "error": "No locks available", "errno": 37}
    -> {"id": 8, "hand": "1", "do": "kill"}                  SIGKILL; answered when the process is gone
    -> {"leftover": "/clusterfs/.ctdbpy-qualify-1"}          to be removed if the run is aborted
    -> {"beat": 1}, <- {"beat": 1}                           once a second in both directions

If the input ends or is silent for HEARTBEAT_TIMEOUT_S, the run was aborted. The worker then kills its agents
and removes what the run has left.
"""

from __future__ import annotations

import json
import os
import select
import selectors
import shutil
import signal
import socket
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from types import FrameType
from typing import Any, Final

import ctdbpy
from ctdbpy import syscalls
from ctdbpy.admin.qualify import agent
from ctdbpy.admin.qualify.protocol import HEARTBEAT_INTERVAL_S, PROTOCOL_VERSION

#: A healthy run is never silent for this long, even on a busy host or with a paused terminal.
HEARTBEAT_TIMEOUT_S: Final = 30.0
#: How long cleaning up may take, because the file system may hang.
CLEANUP_TIMEOUT_S: Final = 20.0
_CHUNK_BYTES: Final = 1 << 16
#: A pipe that is writable takes this much at once.
_WRITE_BYTES_MAX: Final = select.PIPE_BUF


class _RunEnded(Exception):
    """The run is over, or was aborted."""


@dataclass(slots=True)
class _AgentProcess:
    """A process that does the work, and the requests that it has not answered."""

    pid: int
    sock: socket.socket
    pending_ids: list[int] = field(default_factory=list)
    buffer: bytes = b""
    kill_id: int | None = None


def main() -> int:
    """Serve until the run is over."""
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(number, _handle_signal)
    worker = QualifyWorker(sys.stdin.fileno(), sys.stdout.fileno())
    with suppress(_RunEnded, BrokenPipeError):
        worker.serve()
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    worker.clean_up()
    return 0


def _handle_signal(_number: int, _frame: FrameType | None) -> None:
    raise _RunEnded


class QualifyWorker:
    """Passes requests to agents and their answers back."""

    def __init__(self, request_fd: int, reply_fd: int) -> None:
        self._request_fd = request_fd
        self._reply_fd = reply_fd
        self._buffer = b""
        self._agents: dict[str, _AgentProcess] = {}
        self._cleanup_paths: list[str] = []
        self._selector = selectors.DefaultSelector()
        self._selector.register(request_fd, selectors.EVENT_READ, "")

    def serve(self) -> None:
        """Work until the input ends. Raises _RunEnded or BrokenPipeError."""
        self._send({"hello": PROTOCOL_VERSION, "release": ctdbpy.__version__, "host": socket.gethostname()})
        last_received_s = last_heartbeat_s = time.monotonic()
        while True:
            now_s = time.monotonic()
            if now_s - last_received_s > HEARTBEAT_TIMEOUT_S:
                raise _RunEnded
            if now_s - last_heartbeat_s >= HEARTBEAT_INTERVAL_S:
                self._send({"beat": 1})
                last_heartbeat_s = now_s
            for key, _events in self._selector.select(
                max(0.0, last_heartbeat_s + HEARTBEAT_INTERVAL_S - now_s)
            ):
                if key.data:
                    self._forward_replies(key.data)
                else:
                    last_received_s = time.monotonic()
                    self._read_requests()

    def clean_up(self) -> None:
        """Kill all agents, and remove what the run has left behind."""
        for each in self._agents.values():
            with suppress(ProcessLookupError):
                os.kill(each.pid, signal.SIGKILL)
        if not self._cleanup_paths:
            return
        pid = os.fork()
        if pid == 0:
            for path in self._cleanup_paths:
                shutil.rmtree(path, ignore_errors=True)
                with suppress(OSError):
                    os.unlink(path)
            os._exit(0)
        pidfd = syscalls.pidfd_open(pid)
        if not select.select([pidfd], [], [], CLEANUP_TIMEOUT_S)[0]:
            os.kill(pid, signal.SIGKILL)

    # -- requests --------------------------------------------------------------------------------

    def _read_requests(self) -> None:
        data = os.read(self._request_fd, _CHUNK_BYTES)
        if not data:
            raise _RunEnded
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        for line in lines:
            self._handle_request(json.loads(line))

    def _handle_request(self, request: Mapping[str, Any]) -> None:
        if "leftover" in request:
            self._cleanup_paths.append(request["leftover"])
        if "cleaned" in request:
            self._cleanup_paths.remove(request["cleaned"])
        if "id" not in request:
            return
        name, request_id = request["hand"], request["id"]
        process = self._agents.get(name)
        if request["do"] == "kill":
            if process is None:
                self._send({"id": request_id, "result": None})
                return
            process.kill_id = request_id
            os.kill(process.pid, signal.SIGKILL)
            return
        if process is None:
            process = self._agents[name] = self._fork_agent()
            self._selector.register(process.sock, selectors.EVENT_READ, name)
        process.pending_ids.append(request_id)
        # If the agent has died, its socket closes, and `_forward_replies` reports that.
        with suppress(OSError):
            process.sock.sendall(json.dumps(request).encode() + b"\n")

    def _fork_agent(self) -> _AgentProcess:
        ours, theirs = socket.socketpair()
        pid = os.fork()
        if pid == 0:
            code = 1
            try:
                for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
                    signal.signal(number, signal.SIG_DFL)
                ours.close()
                self._selector.close()
                # An agent that hangs must not keep the login session open.
                null_fd = os.open(os.devnull, os.O_RDWR)
                for fd in (0, 1, 2):
                    os.dup2(null_fd, fd)
                agent.serve(theirs)
                code = 0
            finally:
                os._exit(code)
        theirs.close()
        return _AgentProcess(pid, ours)

    # -- answers ---------------------------------------------------------------------------------

    def _forward_replies(self, name: str) -> None:
        process = self._agents[name]
        try:
            data = process.sock.recv(_CHUNK_BYTES)
        except ConnectionError:
            data = b""
        if not data:
            self._selector.unregister(process.sock)
            process.sock.close()
            del self._agents[name]
            os.waitpid(process.pid, 0)
            for request_id in process.pending_ids:
                self._send({"id": request_id, "error": "the process was killed", "errno": 0})
            if process.kill_id is not None:
                self._send({"id": process.kill_id, "result": None})
            return
        *lines, process.buffer = (process.buffer + data).split(b"\n")
        for line in lines:
            answer = json.loads(line)
            process.pending_ids.remove(answer["id"])
            self._send(answer)

    def _send(self, answer: Mapping[str, Any]) -> None:
        data = memoryview(json.dumps(answer).encode() + b"\n")
        while data:
            # The reader may vanish without closing the pipe. Then the pipe stays full.
            if not select.select([], [self._reply_fd], [], HEARTBEAT_TIMEOUT_S)[1]:
                raise _RunEnded
            data = data[os.write(self._reply_fd, data[:_WRITE_BYTES_MAX]) :]
