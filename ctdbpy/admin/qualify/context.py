# SPDX-License-Identifier: GPL-3.0-or-later
"""The definition of a test, the context in which it runs, and its results.

A test is a function of a `RunContext`. It returns a `Measurement`, or raises `CheckFailed` or
`NotTested`. Other errors of agents count as failures: the file system hangs, or refuses what Samba needs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ctdbpy.admin.qualify.pool import REPLY_TIMEOUT_S, Agent, ClockOffset, WorkerPool, measure_offset
from ctdbpy.admin.qualify.uses import Use
from ctdbpy.errors import ClientError

#: Settings for smb.conf, by name.
Advice = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Measurement:
    """The result of a test that has passed.

    text: the result in a few words. figures: by name with its unit. samples: times in milliseconds, by name,
    for the histograms of the report. pairs: by name, then by "FROM-TO", a figure for two nodes.
    """

    text: str = ""
    figures: Mapping[str, float] = field(default_factory=dict)
    samples: Mapping[str, Sequence[float]] = field(default_factory=dict)
    pairs: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    advice: Advice = field(default_factory=dict)


class CheckFailed(ClientError):
    """Something does not work. `repair` says what to change; otherwise `remedies` may know it.

    rules_out: see `CheckResult`.
    """

    def __init__(
        self,
        text: str,
        *,
        repair: str = "",
        advice: Advice | None = None,
        measurement: Measurement | None = None,
        rules_out: tuple[Use, ...] = (),
    ) -> None:
        super().__init__(text)
        self.repair = repair
        self.rules_out = rules_out
        self.measurement = measurement or Measurement(advice=advice or {})


class NotTested(ClientError):
    """The test cannot be made here; the text says why. `counts`: the cluster may need what it tests."""

    def __init__(self, text: str, *, counts: bool = True) -> None:
        super().__init__(text)
        self.counts = counts


@dataclass(frozen=True, slots=True)
class Pace:
    """How much load the tests make, and for how long.

    name: for the report. seconds: the length of a loop in which nodes compete. agents_per_node: in such a
    loop. pause_s: between two steps of an agent. rounds: of races for names. files: how many are locked at
    the same time. timeout_s: how long another node may take to notice a change.
    """

    name: str
    seconds: float
    agents_per_node: int
    pause_s: float
    rounds: int
    files: int
    timeout_s: float = 4.0


QUICK: Final = Pace("quick", seconds=2.0, agents_per_node=2, pause_s=0.0, rounds=80, files=200)
FULL: Final = Pace("full", seconds=20.0, agents_per_node=4, pause_s=0.0, rounds=1000, files=1000)
#: For a cluster in production: each node does one thing at a time, and rests longer than it works.
GENTLE: Final = Pace("gentle", seconds=2.0, agents_per_node=1, pause_s=0.01, rounds=40, files=50)
PACES: Final[Mapping[str, Pace]] = {each.name: each for each in (QUICK, FULL, GENTLE)}


@dataclass(frozen=True, slots=True)
class QualifyOptions:
    """What the user asks for.

    only: names of tests, or their first parts; empty for all. cut_off: the node that may be cut off from the
    network, and cut_off_s for how long. spare_address: an unused address that may move between the nodes.
    names: of nodes, by pnn. nfs_export: `path` as NFSv3 clients mount it, or "".
    """

    path: str
    pace: Pace = QUICK
    only: tuple[str, ...] = ()
    cut_off: int | None = None
    cut_off_s: float = 60.0
    spare_address: str = ""
    names: Mapping[int, str] = field(default_factory=dict)
    nfs_export: str = ""


@dataclass(frozen=True, slots=True)
class Test:
    """A row of the table of tests.

    name: for --only and programs. risk: what goes wrong in a cluster that would fail the test.
    is_required: a failure means that the cluster is not qualified.
    loops, fixed_s: estimate its duration, for the progress display.
    """

    name: str
    title: str
    risk: str
    run: Callable[[RunContext], Measurement]
    is_required: bool = True
    nodes_min: int = 2
    loops: float = 0.0
    fixed_s: float = 0.3

    def estimate_s(self, pace: Pace) -> float:
        return self.loops * pace.seconds + self.fixed_s


@dataclass(slots=True)
class RunContext:
    """What a test works with. directory: its own. facts: by pnn, what `steps.facts` has found."""

    pool: WorkerPool
    directory: str
    options: QualifyOptions
    facts: Mapping[int, Mapping[str, Any]]

    @property
    def pace(self) -> Pace:
        return self.options.pace

    @property
    def port(self) -> int:
        """The cluster's port, which firewalls let through."""
        return int(self.facts[self.pool.nodes[0].pnn]["port"])

    def new_agents(self, per_node: int = 1) -> list[Agent]:
        """New agents on every node, beginning with one on each. Raises NodeLost."""
        for node in self.pool.nodes:
            node.require_alive()
        return [self.pool.new_agent(node) for _ in range(per_node) for node in self.pool.alive()]

    def create_file(self, agent: Agent, name: str, *, text: str = "", size: int = 0) -> str:
        """Create a file in the test's directory. Returns its path."""
        path = f"{self.directory}/{name}"
        agent.call("make", file=path, text=text, size=size)
        return path

    def call_all(
        self, agents: Sequence[Agent], step: str, *, timeout_s: float = REPLY_TIMEOUT_S, **args: object
    ) -> list[Any]:
        """Run a step on all these agents concurrently. Returns their results in order."""
        return self.pool.wait([agent.submit(step, **args) for agent in agents], timeout_s)

    def clocks(self, agents: Sequence[Agent]) -> dict[int, ClockOffset]:
        """The clocks of the nodes of these agents, by pnn."""
        return {
            agent.node.pnn: measure_offset(agent)
            for agent in {each.node.pnn: each for each in agents}.values()
        }
