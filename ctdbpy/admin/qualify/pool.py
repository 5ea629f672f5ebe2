# SPDX-License-Identifier: GPL-3.0-or-later
"""The pool of workers, one on each node. Tests call actions on agents: processes that a worker forks.

A worker is started by a command, such as ssh with `ctdbctl qualify --worker`. The processes that this module
starts are in sessions of their own, so that Ctrl-C on the terminal does not kill them before the clean-up.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import IO, Any, Final

from ctdbpy.admin.qualify.protocol import BEAT_S, PROTOCOL
from ctdbpy.errors import ClientError

#: How long an answer may take, besides the time that the action needs by itself.
ANSWER_LIMIT_S: Final = 20.0
#: A login may take long, for example if a name server does not answer.
START_LIMIT_S: Final = 90.0
#: A node whose worker has been silent for this long counts as dead.
SILENCE_S: Final = 12.0
#: A killed process still has to close its files, which may take a while if it has locked hundreds.
_KILL_LIMIT_S: Final = 30.0
_REMOVE_LIMIT_S: Final = 120.0
_CLOSE_LIMIT_S: Final = 25.0
_CHUNK_BYTES: Final = 1 << 16
_CLOCK_TRIES: Final = 15


class Refused(ClientError):
    """An action failed on a node. `errno` is 0 if the error has no number."""

    def __init__(self, text: str, number: int) -> None:
        super().__init__(text)
        self.errno = number


class Hung(ClientError):
    """An agent did not answer in time."""


class NodeLost(ClientError):
    """The worker of a node has exited, or sends no heartbeats."""

    def __init__(self, text: str, pnn: int) -> None:
        super().__init__(text)
        self.pnn = pnn


@dataclass(slots=True)
class Asked:
    """A request to an agent, and its answer once it has arrived."""

    hand: Hand
    do: str
    is_answered: bool = False
    result: Any = None
    error: str = ""
    errno: int = 0

    def value(self) -> Any:
        """The result. Raises ActionFailed."""
        assert self.is_answered, "wait for it first"
        if self.error:
            raise Refused(f"{self.hand.node}: '{self.do}' failed: {self.error}", self.errno)
        return self.result


@dataclass(eq=False, slots=True)
class Node:
    """A node with its worker."""

    pnn: int
    process: subprocess.Popen[bytes]
    said: IO[bytes]
    address: str = ""
    release: str = ""
    is_ready: bool = False
    #: Why the node is lost, "" if it is not.
    lost: str = ""
    heard_s: float = field(default_factory=time.monotonic)
    unread: bytes = b""

    def __str__(self) -> str:
        return f"node {self.pnn}"


@dataclass(eq=False, slots=True)
class Hand:
    """A process on a node. Each action waits for the one before it."""

    crew: Crew
    node: Node
    name: str

    def begin(self, do: str, **given: object) -> Asked:
        """Start an action without waiting for its result."""
        return self.crew.ask(self, do, given)

    def ask(self, do: str, *, within_s: float = ANSWER_LIMIT_S, **given: object) -> Any:
        """Run an action and return its result. Raises ActionFailed, ActionTimeout, NodeLost."""
        return self.crew.wait([self.begin(do, **given)], within_s)[0]

    def kill(self) -> Asked:
        """Kill the process with SIGKILL. The answer comes when it is gone."""
        return self.crew.ask(self, "kill", {})


class Crew:
    """All nodes with a worker."""

    def __init__(self) -> None:
        self.nodes: list[Node] = []
        self._open: dict[int, Asked] = {}
        self._hands: list[Hand] = []
        self._last_id = 0
        self._beat_s = 0.0

    # -- lifecycle -------------------------------------------------------------------------------

    def start(self, commands: Mapping[int, tuple[str, Sequence[str]]]) -> dict[int, str]:
        """Start a worker on each node, by pnn: its address, and the command.

        Returns by pnn why a worker did not start. Those nodes do not take part.
        """
        starting: list[Node] = []
        for pnn, (address, argv) in commands.items():
            # The worker's errors and the login's messages go to a file, which never fills up.
            said = tempfile.TemporaryFile()  # noqa: SIM115  # closed by `_forget`
            pipe = subprocess.PIPE
            try:
                process = subprocess.Popen(argv, stdin=pipe, stdout=pipe, stderr=said, start_new_session=True)
            except OSError as error:
                said.close()
                self.nodes = starting
                raise ClientError(f"cannot reach node {pnn}: '{argv[0]}': {error.strerror}") from error
            starting.append(Node(pnn, process, said, address))
        self.nodes = starting
        until_s = time.monotonic() + START_LIMIT_S
        while any(not node.is_ready and not node.lost for node in starting):
            for node in starting:
                if not node.is_ready and not node.lost:
                    node.heard_s = time.monotonic()  # A login may be silent for longer than a worker.
                    if node.heard_s > until_s:
                        node.lost = f"no worker has started there within {START_LIMIT_S:g} s"
            self._turn(0.5)
        failed = {node.pnn: node.lost for node in starting if node.lost}
        self.nodes = [node for node in starting if not node.lost]
        for node in starting:
            if node.lost:
                self._forget(node)
        return failed

    def close(self) -> None:
        """Stop all workers. They remove what `remove` could not."""
        for node in self.nodes:
            assert node.process.stdin is not None
            with suppress(OSError):
                node.process.stdin.close()
        until_s = time.monotonic() + _CLOSE_LIMIT_S
        for node in self.nodes:
            with suppress(subprocess.TimeoutExpired):
                node.process.wait(0.1 if node.lost else max(0.1, until_s - time.monotonic()))
            self._forget(node)
        self.nodes = []

    def remove(self, leftover: str) -> None:
        """Have the first node that can do it remove a path, or nothing for ""."""
        for node in self.alive() if leftover else ():
            try:
                self.hand(node).ask("remove", path=leftover, within_s=_REMOVE_LIMIT_S)
            except Refused as error:
                if error.errno:
                    continue
            except ClientError:
                continue
            for each in self.alive():
                self._send(each, {"cleaned": leftover})
            return

    def _forget(self, node: Node) -> None:
        if node.process.poll() is None:
            node.process.kill()
            node.process.wait()
        for stream in (node.process.stdin, node.process.stdout, node.said):
            if stream is not None:
                with suppress(OSError):
                    stream.close()

    def leave(self, node: Node, why: str) -> None:
        """Continue the run without a node."""
        node.lost = why

    def note_leftover(self, path: str) -> None:
        """Have the workers remove this path if the run is aborted."""
        for node in self.alive():
            self._send(node, {"leftover": path})

    def alive(self) -> list[Node]:
        """The nodes that still take part."""
        return [node for node in self.nodes if not node.lost]

    # -- agents ----------------------------------------------------------------------------------

    def hand(self, node: Node) -> Hand:
        """A new agent on a node. Its process starts with the first request."""
        self._last_id += 1
        hand = Hand(self, node, str(self._last_id))
        self._hands.append(hand)
        return hand

    def dismiss(self) -> list[str]:
        """Kill all agents. Returns the nodes where one does not exit: it hangs in the file system."""
        killed = [hand.kill() for hand in self._hands if not hand.node.lost]
        self._hands = []
        with suppress(Hung, NodeLost):
            self.wait(killed, _KILL_LIMIT_S)
        return sorted({str(each.hand.node) for each in killed if not each.is_answered})

    def ask(self, hand: Hand, do: str, given: Mapping[str, object]) -> Asked:
        """Send a request to an agent."""
        self._last_id += 1
        asked = Asked(hand, do)
        if hand.node.lost:
            raise NodeLost(f"{hand.node} is lost: {hand.node.lost}", hand.node.pnn)
        self._open[self._last_id] = asked
        self._send(hand.node, {"id": self._last_id, "hand": hand.name, "do": do, "with": given})
        return asked

    def wait(self, asked: Iterable[Asked], within_s: float) -> list[Any]:
        """Wait for all answers, and return the results. Raises ActionFailed, ActionTimeout, NodeLost."""
        asked = list(asked)
        until_s = time.monotonic() + within_s
        while waiting := [each for each in asked if not each.is_answered]:
            for each in waiting:
                if each.hand.node.lost:
                    raise NodeLost(f"{each.hand.node} is lost: {each.hand.node.lost}", each.hand.node.pnn)
            left_s = until_s - time.monotonic()
            if left_s <= 0:
                late = waiting[0]
                raise Hung(f"{late.hand.node}: '{late.do}' has not finished after {within_s:.0f} s")
            self._turn(left_s)
        return [each.value() for each in asked]

    def first(self, asked: Sequence[Asked], within_s: float) -> Asked:
        """Wait until one of these is answered. Raises ActionTimeout, NodeLost."""
        until_s = time.monotonic() + within_s
        while True:
            for each in asked:
                if each.is_answered:
                    return each
                if each.hand.node.lost:
                    raise NodeLost(f"{each.hand.node} is lost: {each.hand.node.lost}", each.hand.node.pnn)
            left_s = until_s - time.monotonic()
            if left_s <= 0:
                raise Hung(f"'{asked[0].do}' has not finished on any node after {within_s:.0f} s")
            self._turn(left_s)

    def idle(self, seconds: float) -> None:
        """Only read answers for a while."""
        until_s = time.monotonic() + seconds
        while (left_s := until_s - time.monotonic()) > 0:
            self._turn(left_s)

    # -- I/O -------------------------------------------------------------------------------------

    def _turn(self, limit_s: float) -> None:
        """Read what has arrived, or wait for it. Notice nodes that are silent."""
        now_s = time.monotonic()
        if now_s - self._beat_s >= BEAT_S:
            self._beat_s = now_s
            for node in self.alive():
                self._send(node, {"beat": 1})
        lines = {node.process.stdout.fileno(): node for node in self.alive() if node.process.stdout}
        for ready in select.select(list(lines), [], [], min(limit_s, BEAT_S))[0]:
            self._hear(lines[ready], os.read(ready, _CHUNK_BYTES))
        now_s = time.monotonic()
        for node in self.alive():
            if now_s > node.heard_s + SILENCE_S:
                node.lost = f"it has been silent for {now_s - node.heard_s:.0f} s"

    def _hear(self, node: Node, data: bytes) -> None:
        node.heard_s = time.monotonic()
        if not data:
            node.lost = self._last_words(node)
            return
        *lines, node.unread = (node.unread + data).split(b"\n")
        for line in lines:
            try:
                found = json.loads(line)
            except ValueError:
                continue  # Something that the login prints.
            if not isinstance(found, dict):
                continue
            if "hello" in found:
                node.is_ready, node.release = True, str(found["release"])
                if found["hello"] != PROTOCOL:
                    node.lost = f"its release {node.release} of ctdbctl has other tests; install the same one"
            elif "id" in found and (asked := self._open.pop(found["id"], None)) is not None:
                asked.is_answered, asked.result = True, found.get("result")
                asked.error, asked.errno = found.get("error", ""), found.get("errno", 0)

    def _last_words(self, node: Node) -> str:
        """Why a worker has exited: the last line that it or the login has printed."""
        with suppress(subprocess.TimeoutExpired):
            node.process.wait(1)
        node.said.seek(0)
        lines = [line.strip() for line in node.said.read().decode(errors="replace").splitlines()]
        said = next((line for line in reversed(lines) if line), "")
        return said.removeprefix("ctdbctl: ") or "the connection to its worker broke"

    def _send(self, node: Node, request: Mapping[str, object]) -> None:
        assert node.process.stdin is not None
        try:
            node.process.stdin.write(json.dumps(request).encode() + b"\n")
            node.process.stdin.flush()
        except OSError:
            pass  # Its output ends, too, and `_hear` notes why.


# -- clocks -------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Clock:
    """A node's clock: ahead of this program's by `ahead_s`, known to within `error_s`."""

    ahead_s: float
    error_s: float


def clock_of(hand: Hand, which: str = "clock") -> Clock:
    """Compare a node's monotonic clock, or its `wall_clock`, with that of this program."""
    ours = time.monotonic if which == "clock" else time.time
    best = Clock(0.0, float("inf"))
    for _ in range(_CLOCK_TRIES):
        sent_s = ours()
        theirs_s = hand.ask(which)
        half_s = (ours() - sent_s) / 2
        if half_s < best.error_s:
            best = Clock(theirs_s - sent_s - half_s, half_s)
    return best
