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
from ctdbpy.admin.qualify import agent
from ctdbpy.admin.qualify.protocol import BEAT_S, PROTOCOL

#: A healthy run is never silent for this long, even on a busy host or with a paused terminal.
SILENCE_S: Final = 30.0
#: How long cleaning up may take, because the file system may hang.
CLEAN_LIMIT_S: Final = 20.0
_CHUNK_BYTES: Final = 1 << 16
#: A pipe that is writable takes this much at once.
_PIECE_BYTES: Final = select.PIPE_BUF


class _Over(Exception):
    """The run is over, or was aborted."""


@dataclass(slots=True)
class _Hand:
    """A process that does the work, and the requests that it has not answered."""

    pid: int
    line: socket.socket
    open: list[int] = field(default_factory=list)
    unread: bytes = b""
    kill_id: int | None = None


def main() -> int:
    """Serve until the run is over."""
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(number, _end)
    worker = Worker(sys.stdin.fileno(), sys.stdout.fileno())
    try:
        worker.serve()
    except (_Over, BrokenPipeError):
        pass
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    worker.clean_up()
    return 0


def _end(_number: int, _frame: FrameType | None) -> None:
    raise _Over


class Worker:
    """Passes requests to agents and their answers back."""

    def __init__(self, requests: int, answers: int) -> None:
        self._requests = requests
        self._answers = answers
        self._unread = b""
        self._hands: dict[str, _Hand] = {}
        self._leftovers: list[str] = []
        self._selector = selectors.DefaultSelector()
        self._selector.register(requests, selectors.EVENT_READ, "")

    def serve(self) -> None:
        """Work until the input ends. Raises _RunEnded or BrokenPipeError."""
        self._say({"hello": PROTOCOL, "release": ctdbpy.__version__, "host": socket.gethostname()})
        heard_s = beat_s = time.monotonic()
        while True:
            now_s = time.monotonic()
            if now_s - heard_s > SILENCE_S:
                raise _Over
            if now_s - beat_s >= BEAT_S:
                self._say({"beat": 1})
                beat_s = now_s
            for key, _events in self._selector.select(max(0.0, beat_s + BEAT_S - now_s)):
                if key.data:
                    self._hear(key.data)
                else:
                    heard_s = time.monotonic()
                    self._read_requests()

    def clean_up(self) -> None:
        """Kill all agents, and remove what the run has left behind."""
        for each in self._hands.values():
            with suppress(ProcessLookupError):
                os.kill(each.pid, signal.SIGKILL)
        if not self._leftovers:
            return
        pid = os.fork()
        if pid == 0:
            for path in self._leftovers:
                shutil.rmtree(path, ignore_errors=True)
                with suppress(OSError):
                    os.unlink(path)
            os._exit(0)
        pidfd = os.pidfd_open(pid)
        if not select.select([pidfd], [], [], CLEAN_LIMIT_S)[0]:
            os.kill(pid, signal.SIGKILL)

    # -- requests --------------------------------------------------------------------------------

    def _read_requests(self) -> None:
        data = os.read(self._requests, _CHUNK_BYTES)
        if not data:
            raise _Over
        *lines, self._unread = (self._unread + data).split(b"\n")
        for line in lines:
            self._take(json.loads(line))

    def _take(self, request: Mapping[str, Any]) -> None:
        if "leftover" in request:
            self._leftovers.append(request["leftover"])
        if "cleaned" in request:
            self._leftovers.remove(request["cleaned"])
        if "id" not in request:
            return
        name, number = request["hand"], request["id"]
        found = self._hands.get(name)
        if request["do"] == "kill":
            if found is None:
                self._say({"id": number, "result": None})
                return
            found.kill_id = number
            os.kill(found.pid, signal.SIGKILL)
            return
        if found is None:
            found = self._hands[name] = self._start()
            self._selector.register(found.line, selectors.EVENT_READ, name)
        found.open.append(number)
        with suppress(OSError):  # If the agent has died, its socket closes, and `_hear` reports that.
            found.line.sendall(json.dumps(request).encode() + b"\n")

    def _start(self) -> _Hand:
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
                nothing = os.open(os.devnull, os.O_RDWR)
                for standard in (0, 1, 2):
                    os.dup2(nothing, standard)
                agent.serve(theirs)
                code = 0
            finally:
                os._exit(code)
        theirs.close()
        return _Hand(pid, ours)

    # -- answers ---------------------------------------------------------------------------------

    def _hear(self, name: str) -> None:
        found = self._hands[name]
        try:
            data = found.line.recv(_CHUNK_BYTES)
        except ConnectionError:
            data = b""
        if not data:
            self._selector.unregister(found.line)
            found.line.close()
            del self._hands[name]
            os.waitpid(found.pid, 0)
            for number in found.open:
                self._say({"id": number, "error": "the process was killed", "errno": 0})
            if found.kill_id is not None:
                self._say({"id": found.kill_id, "result": None})
            return
        *lines, found.unread = (found.unread + data).split(b"\n")
        for line in lines:
            answer = json.loads(line)
            found.open.remove(answer["id"])
            self._say(answer)

    def _say(self, answer: Mapping[str, Any]) -> None:
        data = memoryview(json.dumps(answer).encode() + b"\n")
        while data:
            # The reader may vanish without closing the pipe. Then the pipe stays full.
            if not select.select([], [self._answers], [], SILENCE_S)[1]:
                raise _Over
            data = data[os.write(self._answers, data[:_PIECE_BYTES]) :]
