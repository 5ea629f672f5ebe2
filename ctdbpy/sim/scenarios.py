# SPDX-License-Identifier: GPL-3.0-or-later
"""Scenarios: a script of faults and commands, and the expected log of the cluster (its *story*).

A scenario file has this form:

    # A comment.
    nodes 3                     how many nodes (default 3)
    seed 7                      default 1
    fencing                     lost nodes are fenced; likewise `watchdogs`, and `disks` for a shared disk
    arbiter                     two nodes have an arbiter
    addresses 6                 how many public addresses (default 0)
    at 0 boot all               an action (a fault or a command) at this second: see the methods `do_*`
    at 4 crash leader           a node is n0, n1 ..., leader, follower (a member that does not lead), or
                                it: the node of the last action
    at 6 expect leader other    an expectation: see the methods `expect_*`
    end 9                       then all faults are repaired, and the cluster must converge

    story:                      the log until `end`, with rounded times; --update writes it
        0.0 n0 boots

Meanwhile clients work on every node that serves, and all checkers watch.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.world import START_S
from ctdbpy.wire.constants import NodeFlag

STORY: Final = "story:"
#: How often clients are started on nodes that serve and have none.
CLIENTS_EVERY_S: Final = 0.5
#: The lines of the trace that belong to the story: leaders, recoveries and their reasons, suspended nodes,
#: each node's own flags, and all faults.
_STORY_LINES: Final = re.compile(
    r"n\d+ (this node leads|cluster lock .* is held elsewhere|recovery (begins|done|failed)|own flags|exits)"
    r"|n\d+ (suspended until|resumed service|this node has .*arbiter|.*accept-stale|the copy of)"
    r"|n\d+ node \d+ is (banned|lost|fenced|spared|considered fenced)|n\d+ cannot fence"
    r"|^(?!n\d+ )"
    r"|n\d+ (boots|crashes|loses|pauses|goes on|stalls|has (a|n\d+) )"
    r"|n\d+ is (slow|stopped|continued|shut|told|switched)"
)
_NODE: Final = re.compile(r"n\d+ ")
_NORMALIZATIONS: Final = (
    (re.compile(r" in \d+\.\d+ s: generation \d+, \d+ databases"), ""),
    # Two nodes notice the same end in different ways. Which comes first is a matter of chance.
    (
        re.compile(r"closed by the other side|it is gone: its guard reports that its daemon has exited"),
        "it is gone",
    ),
    (re.compile(r"\d+\.\d+ s\b"), "# s"),
    (re.compile(r"\d+\.\d+ ms\b"), "# ms"),
)


@dataclass(frozen=True, slots=True)
class ScenarioResult:
    """The result of a scenario: its story, and all that was not as expected."""

    story: tuple[str, ...]
    failures: tuple[str, ...]
    cluster: SimCluster


def story_of(text: str) -> tuple[str, ...]:
    """The story in a scenario file, as lines."""
    _, _, story = text.partition(f"\n{STORY}\n")
    return tuple(line.strip() for line in story.splitlines() if line.strip())


def with_story(text: str, story: tuple[str, ...]) -> str:
    """The text of a scenario file with its story replaced."""
    script, _, _ = text.partition(f"\n{STORY}\n")
    return script.rstrip("\n") + f"\n\n{STORY}\n" + "".join(f"    {line}\n" for line in story)


def play(text: str) -> ScenarioResult:
    """Play the script of a scenario file. Raises ValueError if a line cannot be understood."""
    script, _, _ = text.partition(f"\n{STORY}\n")
    settings: dict[str, str] = {}
    actions: list[tuple[float, list[str]]] = []
    for number, line in enumerate(script.splitlines(), start=1):
        words = line.partition("#")[0].split()
        match words:
            case []:
                pass
            case [("nodes" | "seed" | "addresses" | "end") as name, value]:
                settings[name] = value
            case [("fencing" | "watchdogs" | "disks" | "arbiter") as name]:
                settings[name] = "yes"
            case ["at", moment, *rest] if rest:
                actions.append((float(moment), rest))
            case _:
                raise ValueError(f"cannot read line {number} of a scenario: {line!r}")
    cluster = SimCluster(
        int(settings.get("seed", 1)),
        nodes=int(settings.get("nodes", 3)),
        addresses=int(settings.get("addresses", 0)),
        fencing="fencing" in settings,
        watchdogs="watchdogs" in settings,
        disks="disks" in settings,
        arbiter="arbiter" in settings,
    )
    interpreter = _Interpreter(cluster)
    return interpreter.play(actions, float(settings["end"]))


class _Interpreter:
    """Plays a script on a cluster."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._network = cluster.network
        self._last_node: SimNode | None = None
        self._failures: list[str] = []

    def play(self, actions: list[tuple[float, list[str]]], end_s: float) -> ScenarioResult:
        for moment_s, words in actions:
            self._world.later(moment_s, lambda words=words: self._execute(words))  # type: ignore[misc]
        story_length = 0
        try:
            while self._world.now_s < START_S + end_s:
                self._world.run(min(CLIENTS_EVERY_S, START_S + end_s - self._world.now_s))
                self._cluster.start_clients()
            story_length = len(self._world.trace)
            self._cluster.heal_and_verify()
        except AssertionError as violation:
            self._failures.append(str(violation))
        story = tuple(_extract_story(self._world.trace[: story_length or None]))
        return ScenarioResult(story, tuple(self._failures), self._cluster)

    def _execute(self, words: list[str]) -> None:
        verb, *rest = words
        if verb == "expect":
            what, *rest = rest
            mismatch = self._handler(f"expect_{what}")(*rest)
            if mismatch:
                moment_s = self._world.now_s - START_S
                self._failures.append(f"at {moment_s:g}: expected {' '.join(words[1:])}: {mismatch}")
        else:
            self._handler(f"do_{verb}")(*rest)

    def _handler(self, name: str) -> Callable[..., str | None]:
        handler: Callable[..., str | None] | None = getattr(self, name, None)
        if handler is None:
            raise ValueError(f"a scenario has an unknown word: {name!r}")
        return handler

    def _node(self, name: str) -> SimNode:
        """The node that a word of the script means. `it` then means the same node."""
        if name != "it":
            leader = self._leader()
            if name == "leader":
                self._last_node = self._cluster.nodes[leader]
            elif name == "follower":
                self._last_node = next(
                    node for node in self._cluster.nodes if node.is_up and node.pnn not in (leader, self._pnn)
                )
            else:
                self._last_node = self._cluster.nodes[int(name.removeprefix("n"))]
        assert self._last_node is not None
        return self._last_node

    @property
    def _pnn(self) -> int:
        return self._last_node.pnn if self._last_node else -1

    def _leader(self) -> int:
        """The leader according to most running nodes, or -1."""
        leaders = [
            node.node.state.leader
            for node in self._cluster.nodes
            if node.is_up and not node.is_blocked and not node.node.state.lease.suspended
        ]
        return max(leaders, key=leaders.count, default=-1)

    # -- actions: nodes ---------------------------------------------------------------------------

    def do_boot(self, target: str) -> None:
        """boot all | dead | NODE"""
        if target in ("all", "dead"):
            for index, node in enumerate(each for each in self._cluster.nodes if not each.is_up):
                self._world.later(index * 0.05, node.boot)
        else:
            self._node(target).boot()

    def do_crash(self, target: str) -> None:
        """crash NODE"""
        self._node(target).crash()

    def do_power(self, target: str) -> None:
        """power NODE: off"""
        self._node(target).power_off()

    def do_shutdown(self, target: str) -> None:
        """shutdown NODE"""
        self._cluster.shut_down(self._node(target))

    def do_pause(self, target: str, seconds: str) -> None:
        """pause NODE SECONDS: the whole machine does nothing"""
        self._node(target).pause(float(seconds))

    def do_stall(self, target: str, seconds: str) -> None:
        """stall NODE SECONDS: only its daemon does nothing"""
        self._node(target).stall(float(seconds))

    def do_stop(self, target: str) -> None:
        """stop NODE: `ctdb stop`"""
        self._cluster.faults.stop_node(self._node(target))

    def do_continue(self, target: str) -> None:
        """continue NODE: `ctdb continue`"""
        self._cluster.faults.set_stopped(self._node(target), False)

    def do_recover(self, target: str) -> None:
        """recover NODE: `ctdb recover` there"""
        self._cluster.request_recovery(self._node(target))

    def do_add(self, what: str) -> None:
        """add node: to every nodes file, then `ctdb reloadnodes`"""
        assert what == "node"
        self._last_node = self._cluster.add_node()

    def do_kill(self, target: str, *when: str) -> None:
        """kill NODE in recovery SECONDS: this long after the next recovery has begun"""
        assert when[:2] == ("in", "recovery")
        delay_s = float(when[2])

        def kill() -> None:
            node = self._node(target)
            self._world.later(delay_s, lambda: node.crash() if node.is_up else None)

        self._cluster.when_recovering(kill)

    # -- actions: the network, the lock, the disk ---------------------------------------------------

    def do_cut(self, one: str, how: str, other: str) -> None:
        """cut NODE <-> NODE, cut NODE -> NODE"""
        source = self._node(one).pnn
        self._network.cut(source, self._node(other).pnn, both=how == "<->")

    def do_isolate(self, target: str) -> None:
        """isolate NODE: its private link is cut"""
        self._network.split([self._node(target).pnn])

    def do_split(self, *target: str) -> None:
        """split NODE...: cut these nodes off from the others"""
        self._network.split([self._node(each).pnn for each in target])

    def do_mend(self) -> None:
        """mend: repair the network, the lock and disks, boot dead nodes, continue stopped ones"""
        self._cluster.faults.heal()

    def do_lock(self, what: str) -> None:
        """lock lost | hangs | fails"""
        lock = self._cluster.lock
        {"lost": lock.lose, "hangs": lock.hang, "fails": lock.refuse}[what]()

    def do_arbiter(self, what: str, target: str = "it") -> None:
        """arbiter off | restart | empty_disk | old_disk, arbiter cut NODE"""
        node = self._node(target) if what == "cut" else self._cluster.nodes[0]
        getattr(self._cluster.faults.arbiter, f"arbiter_{what}")(node)

    def do_disk(self, target: str, what: str) -> None:
        """disk NODE full | hangs"""
        workers = self._node(target).workers
        (workers.fill_disk if what == "full" else workers.hang)()

    # -- expectations -----------------------------------------------------------------------------

    def expect_leader(self, target: str) -> str:
        """expect leader NODE | other (not the node of the last action) | none"""
        leader = self._leader()
        if target == "none":
            matches = leader not in range(len(self._cluster.nodes))
        elif target == "other":
            matches = leader in range(len(self._cluster.nodes)) and leader != self._pnn
        else:
            matches = leader == self._node(target).pnn
        return "" if matches else f"node {leader} leads"

    def expect_serving(self, *target: str) -> str:
        """expect serving NODE...: these and no others"""
        serving = [f"n{node.pnn}" for node in self._cluster.nodes if node.is_serving]
        return "" if serving == list(target) else f"{' '.join(serving) or 'no nodes'} serve"

    def expect_still(self, target: str) -> str:
        """expect still NODE: it is up and does not serve"""
        node = self._node(target)
        return "" if node.is_up and not node.is_serving else "it serves"

    def expect_banned(self, *target: str) -> str:
        """expect banned NODE... | nobody"""
        banned = [
            f"n{node.pnn}"
            for node in self._cluster.nodes
            if node.is_up and node.node.state.own.flags & NodeFlag.BANNED
        ]
        expected = [] if target == ("nobody",) else list(target)
        return "" if banned == expected else f"{' '.join(banned) or 'no nodes'} are banned"

    def expect_rest(self) -> str:
        """expect rest: all nodes agree, and nothing is in progress"""
        return "; ".join(self._cluster.convergence_blockers())


def _extract_story(trace: list[str]) -> list[str]:
    """Make the story from the trace: choose its lines, and replace times and figures that may vary."""
    story: list[tuple[float, str, str]] = []
    for line in trace:
        moment, _, text = line.strip().partition(" ")
        if _STORY_LINES.match(text):
            for pattern, replacement in _NORMALIZATIONS:
                text = pattern.sub(replacement, text)
            node = text.partition(" ")[0] if _NODE.match(text) else ""
            # Times are rounded down, because most lines follow an action within a tenth of a second.
            story.append((math.floor(float(moment) * 10 + 1e-3) / 10, node, text))
    # The order of nodes within a tenth of a second is often a matter of chance, so lines are sorted by node.
    story.sort(key=lambda each: each[:2])
    return [f"{moment_s:.1f} {text}" for moment_s, _, text in story]
