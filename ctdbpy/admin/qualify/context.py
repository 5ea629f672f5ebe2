# SPDX-License-Identifier: GPL-3.0-or-later
"""The definition of a test, the context in which it runs, and its results.

A test is a function that uses a `Stage`. It returns `Found` if all is well, and raises `Failed` or
`NotTested`. Other errors of agents count as failures: the file system hangs, or refuses what Samba needs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ctdbpy.admin.qualify.pool import ANSWER_LIMIT_S, Clock, Crew, Hand, NodeLost, clock_of
from ctdbpy.errors import ClientError

#: Settings for smb.conf, by name.
Advice = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Found:
    """The result of a test that has passed.

    text: the result in a few words. figures: by name with its unit. samples: times in milliseconds, by name,
    for the histograms of the report. pairs: by name, then by "FROM-TO", a figure for two nodes.
    """

    text: str = ""
    figures: Mapping[str, float] = field(default_factory=dict)
    samples: Mapping[str, Sequence[float]] = field(default_factory=dict)
    pairs: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    advice: Advice = field(default_factory=dict)


class Failed(ClientError):
    """Something does not work. `repair` says what to change; otherwise `remedies` may know it."""

    def __init__(
        self, text: str, *, repair: str = "", advice: Advice | None = None, found: Found | None = None
    ) -> None:
        super().__init__(text)
        self.repair = repair
        self.found = found or Found(advice=advice or {})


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
    hands: int
    pause_s: float
    rounds: int
    files: int
    patience_s: float = 4.0


QUICK: Final = Pace("quick", seconds=2.0, hands=2, pause_s=0.0, rounds=80, files=200)
FULL: Final = Pace("full", seconds=20.0, hands=4, pause_s=0.0, rounds=1000, files=1000)
#: For a cluster in production: each node does one thing at a time, and rests longer than it works.
GENTLE: Final = Pace("gentle", seconds=2.0, hands=1, pause_s=0.01, rounds=40, files=50)


@dataclass(frozen=True, slots=True)
class Test:
    """A row of the table of tests.

    name: for --only and programs. risk: what goes wrong in a cluster that would fail the test.
    is_required: a failure means that the cluster is not qualified.
    loops, fixed_s: estimate its duration, for the progress display.
    """

    name: str
    title: str
    protects: str
    run: Callable[[Stage], Found]
    is_needed: bool = True
    nodes: int = 2
    loops: float = 0.0
    rest_s: float = 0.3

    def seconds(self, pace: Pace) -> float:
        """The estimated duration."""
        return self.loops * pace.seconds + self.rest_s


@dataclass(slots=True)
class Stage:
    """The nodes, the test's own directory on the file system, and the pace.

    facts: by pnn, what `actions.facts` has found. cut_off: the node that may be cut off from the network, and
    cut_off_s for how long. port: of the cluster, which firewalls let through. spare_address: an address with
    its prefix length that no machine uses, or "". nfs_export: as in `run.Options`.
    """

    crew: Crew
    directory: str
    pace: Pace
    facts: Mapping[int, Mapping[str, Any]] = field(default_factory=dict)
    cut_off: int | None = None
    cut_off_s: float = 60.0
    port: int = 4379
    spare: str = ""
    nfs_export: str = ""

    def hands(self, per_node: int = 1) -> list[Hand]:
        """New agents on every node, beginning with one on each. Raises NodeLost."""
        for node in self.crew.nodes:
            if node.lost:
                raise NodeLost(f"{node} is lost: {node.lost}", node.pnn)
        return [self.crew.hand(node) for _ in range(per_node) for node in self.crew.alive()]

    def make(self, hand: Hand, name: str, *, text: str = "", size: int = 0) -> str:
        """Create a file in the test's directory. Returns its path."""
        path = f"{self.directory}/{name}"
        hand.ask("make", file=path, text=text, size=size)
        return path

    def together(
        self, hands: Sequence[Hand], do: str, *, within_s: float = ANSWER_LIMIT_S, **given: object
    ) -> list[Any]:
        """Run an action on all these agents concurrently. Returns their results in order."""
        return self.crew.wait([hand.begin(do, **given) for hand in hands], within_s)

    def clocks(self, hands: Sequence[Hand]) -> dict[int, Clock]:
        """The clocks of the nodes of these agents, by pnn."""
        return {hand.node.pnn: clock_of(hand) for hand in {each.node.pnn: each for each in hands}.values()}
