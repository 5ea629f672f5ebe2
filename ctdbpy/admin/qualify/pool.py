# SPDX-License-Identifier: GPL-3.0-or-later
"""The pool of workers, one on each node. Tests call steps on agents: processes that a worker forks.

A worker is `ctdbctl qualify --worker`, in a session that Ctrl-C does not end before the clean-up.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from ctdbpy.admin.qualify.protocol import HEARTBEAT_INTERVAL_S, PROTOCOL_VERSION
from ctdbpy.errors import ClientError
from ctdbpy.system.ssh import Host, Session
from ctdbpy.waiting import readable

#: How long an answer may take, besides the time that the step needs by itself.
REPLY_TIMEOUT_S: Final = 20.0
#: A login may take long, for example if a name server does not answer.
START_TIMEOUT_S: Final = 90.0
#: A node whose worker has been silent for this long counts as dead.
HEARTBEAT_TIMEOUT_S: Final = 12.0
#: A killed process still has to close its files, which may take a while if it has locked hundreds.
_KILL_TIMEOUT_S: Final = 30.0
_REMOVE_TIMEOUT_S: Final = 120.0
_CLOSE_TIMEOUT_S: Final = 25.0
_CLOCK_TRIES: Final = 15


class StepFailed(ClientError):
    """A step failed on a node. `errno` is 0 if the error has no number."""

    def __init__(self, text: str, number: int) -> None:
        super().__init__(text)
        self.errno = number


class StepTimeout(ClientError):
    """An agent did not answer in time."""


class NodeLost(ClientError):
    """The worker of a node has exited, or sends no heartbeats."""


@dataclass(slots=True)
class PendingCall:
    """A request to an agent, and its answer once it has arrived."""

    agent: Agent
    step: str
    is_answered: bool = False
    result: Any = None
    error: str = ""
    errno: int = 0

    def value(self) -> Any:
        """The result. Raises StepFailed."""
        assert self.is_answered, "wait for it first"
        if self.error:
            raise StepFailed(f"{self.agent.node}: '{self.step}' failed: {self.error}", self.errno)
        return self.result


@dataclass(eq=False, slots=True)
class WorkerNode:
    """A node with its worker."""

    pnn: int
    session: Session
    address: str = ""
    is_ready: bool = False
    #: Why the node is lost, "" if it is not.
    lost_reason: str = ""
    last_received_s: float = field(default_factory=time.monotonic)

    def __str__(self) -> str:
        return f"node {self.pnn}"

    def require_alive(self) -> None:
        if self.lost_reason:
            raise NodeLost(f"{self} is lost: {self.lost_reason}")


@dataclass(eq=False, slots=True)
class Agent:
    """A process on a node. Each step waits for the one before it."""

    pool: WorkerPool
    node: WorkerNode
    name: str

    def submit(self, step: str, **args: object) -> PendingCall:
        """Start a step without waiting for its result."""
        return self.pool.submit(self, step, args)

    def call(self, step: str, *, timeout_s: float = REPLY_TIMEOUT_S, **args: object) -> Any:
        """Run a step and return its result. Raises StepFailed, StepTimeout, NodeLost."""
        return self.pool.wait([self.submit(step, **args)], timeout_s)[0]

    def kill(self) -> PendingCall:
        """Kill the process with SIGKILL. The answer comes when it is gone."""
        return self.pool.submit(self, "kill", {})


class WorkerPool:
    """All nodes with a worker."""

    def __init__(self) -> None:
        self.nodes: list[WorkerNode] = []
        self._pending: dict[int, PendingCall] = {}
        self._agents: list[Agent] = []
        self._last_id = 0
        self._last_heartbeat_s = 0.0

    # -- lifecycle -------------------------------------------------------------------------------

    def start(self, hosts: Mapping[int, Host]) -> dict[int, str]:
        """Start a worker on each of these hosts, by pnn.

        Returns by pnn why a worker did not start. Those nodes do not take part.
        """
        for pnn, host in hosts.items():
            self.nodes.append(
                WorkerNode(pnn, Session(host, host.ctdbctl("qualify", "--worker")), host.address)
            )
        deadline_s = time.monotonic() + START_TIMEOUT_S
        while any(not node.is_ready and not node.lost_reason for node in self.nodes):
            for node in self.nodes:
                if not node.is_ready and not node.lost_reason:
                    node.last_received_s = time.monotonic()  # A login may be silent for longer than a worker.
                    if node.last_received_s > deadline_s:
                        node.lost_reason = f"no worker has started there within {START_TIMEOUT_S:g} s"
            self._poll(0.5)
        failed = {node.pnn: node.lost_reason for node in self.nodes if node.lost_reason}
        for node in self.nodes:
            if node.lost_reason:
                node.session.kill()
        self.nodes = self.alive()
        return failed

    def close(self) -> None:
        """Stop all workers. They remove what `remove` could not."""
        for node in self.nodes:
            node.session.close_input()
        deadline_s = time.monotonic() + _CLOSE_TIMEOUT_S
        for node in self.nodes:
            node.session.wait(0.1 if node.lost_reason else max(0.1, deadline_s - time.monotonic()))
            node.session.kill()
        self.nodes = []

    def remove(self, path: str) -> None:
        """Have the first node that can do it remove a path, or nothing for ""."""
        for node in self.alive() if path else ():
            try:
                self.new_agent(node).call("remove", path=path, timeout_s=_REMOVE_TIMEOUT_S)
            except StepFailed as error:
                if error.errno:
                    continue
            except ClientError:
                continue
            for each in self.alive():
                self._send(each, {"cleaned": path})
            return

    def exclude(self, node: WorkerNode, why: str) -> None:
        """Continue the run without a node."""
        node.lost_reason = why

    def register_cleanup(self, path: str) -> None:
        """Have the workers remove this path if the run is aborted."""
        for node in self.alive():
            self._send(node, {"leftover": path})

    def alive(self) -> list[WorkerNode]:
        """The nodes that still take part."""
        return [node for node in self.nodes if not node.lost_reason]

    # -- agents ----------------------------------------------------------------------------------

    def new_agent(self, node: WorkerNode) -> Agent:
        """A new agent on a node. Its process starts with the first request."""
        self._last_id += 1
        agent = Agent(self, node, str(self._last_id))
        self._agents.append(agent)
        return agent

    def kill_agents(self) -> list[str]:
        """Kill all agents. Returns the nodes where one does not exit: it hangs in the file system."""
        killed = [agent.kill() for agent in self._agents if not agent.node.lost_reason]
        self._agents = []
        with suppress(StepTimeout, NodeLost):
            self.wait(killed, _KILL_TIMEOUT_S)
        return sorted({str(each.agent.node) for each in killed if not each.is_answered})

    def submit(self, agent: Agent, step: str, args: Mapping[str, object]) -> PendingCall:
        """Send a request to an agent."""
        self._last_id += 1
        call = PendingCall(agent, step)
        agent.node.require_alive()
        self._pending[self._last_id] = call
        self._send(agent.node, {"id": self._last_id, "hand": agent.name, "do": step, "with": args})
        return call

    def wait(self, calls: Iterable[PendingCall], timeout_s: float) -> list[Any]:
        """Wait for all answers, and return the results. Raises StepFailed, StepTimeout, NodeLost."""
        calls = list(calls)
        deadline_s = time.monotonic() + timeout_s
        while waiting := [each for each in calls if not each.is_answered]:
            for each in waiting:
                each.agent.node.require_alive()
            remaining_s = deadline_s - time.monotonic()
            if remaining_s <= 0:
                late = waiting[0]
                raise StepTimeout(
                    f"{late.agent.node}: '{late.step}' has not finished after {timeout_s:.0f} s"
                )
            self._poll(remaining_s)
        return [each.value() for each in calls]

    def wait_any(self, calls: Sequence[PendingCall], timeout_s: float) -> PendingCall:
        """Wait until one of these is answered. Raises StepTimeout, NodeLost."""
        deadline_s = time.monotonic() + timeout_s
        while True:
            for each in calls:
                if each.is_answered:
                    return each
                each.agent.node.require_alive()
            remaining_s = deadline_s - time.monotonic()
            if remaining_s <= 0:
                raise StepTimeout(f"'{calls[0].step}' has not finished on any node after {timeout_s:.0f} s")
            self._poll(remaining_s)

    def idle(self, seconds: float) -> None:
        """Only read answers for a while."""
        deadline_s = time.monotonic() + seconds
        while (remaining_s := deadline_s - time.monotonic()) > 0:
            self._poll(remaining_s)

    # -- I/O -------------------------------------------------------------------------------------

    def _poll(self, timeout_s: float) -> None:
        """Read what has arrived, or wait for it. Notice nodes that are silent."""
        now_s = time.monotonic()
        if now_s - self._last_heartbeat_s >= HEARTBEAT_INTERVAL_S:
            self._last_heartbeat_s = now_s
            for node in self.alive():
                self._send(node, {"beat": 1})
        by_session = {node.session: node for node in self.alive()}
        for ready in readable(by_session, min(timeout_s, HEARTBEAT_INTERVAL_S)):
            self._receive(by_session[ready])
        now_s = time.monotonic()
        for node in self.alive():
            if now_s > node.last_received_s + HEARTBEAT_TIMEOUT_S:
                node.lost_reason = f"it has been silent for {now_s - node.last_received_s:.0f} s"

    def _receive(self, node: WorkerNode) -> None:
        node.last_received_s = time.monotonic()
        try:
            lines = node.session.receive()
        except EOFError as reason:
            node.lost_reason = str(reason) or "the connection to its worker broke"
            return
        for line in lines:
            try:
                message = json.loads(line)
            except ValueError:
                continue  # Something that the login prints.
            if not isinstance(message, dict):
                continue
            if "hello" in message:
                node.is_ready, release = True, str(message["release"])
                if message["hello"] != PROTOCOL_VERSION:
                    node.lost_reason = (
                        f"its release {release} of ctdbctl has other tests; install the same one"
                    )
            elif "id" in message and (call := self._pending.pop(message["id"], None)) is not None:
                call.is_answered, call.result = True, message.get("result")
                call.error, call.errno = message.get("error", ""), message.get("errno", 0)

    def _send(self, node: WorkerNode, request: Mapping[str, object]) -> None:
        node.session.send(json.dumps(request))


# -- clocks -------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ClockOffset:
    """A node's clock: ahead of this program's by `ahead_s`, known to within `error_s`."""

    ahead_s: float
    error_s: float


def measure_offset(agent: Agent, which: str = "clock") -> ClockOffset:
    """Compare a node's monotonic clock, or its `wall_clock`, with that of this program."""
    ours = time.monotonic if which == "clock" else time.time
    best = ClockOffset(0.0, float("inf"))
    for _ in range(_CLOCK_TRIES):
        sent_s = ours()
        theirs_s = agent.call(which)
        half_rtt_s = (ours() - sent_s) / 2
        if half_rtt_s < best.error_s:
            best = ClockOffset(theirs_s - sent_s - half_rtt_s, half_rtt_s)
    return best
