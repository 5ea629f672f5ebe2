# SPDX-License-Identifier: GPL-3.0-or-later
"""Each node by itself: its disk, its limits and settings, and whether the nodes are alike."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from statistics import median
from typing import Any, Final

from ctdbpy.admin.qualify.context import Failed, Found, NotTested, Stage, Test
from ctdbpy.admin.qualify.pool import Clock, clock_of
from ctdbpy.config.services import o2cb

#: A commit to a persistent database waits for several syncs, and Samba commits at logins of new users.
_SYNC_SLOW_MS: Final = 50.0
#: Kerberos allows five minutes. Times of files and logs are confusing long before.
_SKEW_S: Final = 1.0
#: With `kernel oplocks`, smbd gets a signal for each oplock that breaks.
_SIGNALS_LEAST: Final = 4096
_CONNECTIONS_SHARE: Final = 0.8
_NICE: Final = -20

Facts = Mapping[str, Any]


def disk(stage: Stage) -> Found:
    """How long the disk of the databases takes to sync."""
    hands = stage.hands()
    asked = [
        hand.begin("sync_times", directory=stage.facts[hand.node.pnn]["state_directory"], count=60, every_s=0)
        for hand in hands
    ]
    times = stage.crew.wait(asked, 60)
    samples = {
        f"sync of {hand.node}": [took * 1000 for took in each]
        for hand, each in zip(hands, times, strict=True)
    }
    found = Found(
        "", {f"{name}, median ms": round(median(each), 3) for name, each in samples.items()}, samples
    )
    slowest = max(samples, key=lambda name: median(samples[name]))
    slowest_ms = median(samples[slowest])
    if slowest_ms > _SYNC_SLOW_MS:
        raise Failed(
            f"a {slowest} takes {slowest_ms:.0f} ms: each change of a persistent database waits for several",
            repair="put /var/lib/ctdb on an SSD, or on a controller with a protected cache",
            found=found,
        )
    return Found(f"{slowest_ms:.1f} ms for a sync on the slowest node", found.figures, samples)


def timeouts(stage: Stage) -> Found:
    """The timeouts of disks, against those of the file system's heartbeat and of the disk heartbeat."""
    disks = [
        disk for facts in stage.facts.values() for disk in (*facts["disks"], *facts.get("fence_disks", ()))
    ]
    if not disks:
        raise NotTested("the file system uses no disks of these nodes", counts=False)
    problems = {
        text: setting for pnn, facts in stage.facts.items() for text, setting in _late_disks(pnn, facts)
    }
    if problems:
        raise Failed(
            "; ".join(problems),
            repair="shorten the recovery time of iSCSI (node.session.timeo.replacement_timeout) and of "
            f"multipath (no_path_retry), or raise {' and '.join(sorted(set(problems.values())))}",
        )
    longest_s = max(map(_wait_of, disks))
    if not longest_s:
        raise NotTested("the kernel shows no timeouts for these disks", counts=False)
    return Found(f"a lost path is reported after {longest_s:g} s at most")


def _wait_of(disk: Mapping[str, Any]) -> float:
    recovery_s = disk.get("recovery_s", 0.0)
    if recovery_s < 0:
        return float("inf")
    return float(disk.get("timeout_s", 0.0) + recovery_s + disk.get("queue_s", 0.0))


def _late_disks(pnn: int, facts: Facts) -> Iterator[tuple[str, str]]:
    """For each disk that may stall for too long: what happens then, and the setting with the limit."""
    heartbeats = [(facts["disks"], facts["heartbeat_limit_s"], "resets itself", "O2CB_HEARTBEAT_THRESHOLD")]
    if facts.get("fence_disks"):
        own_s = o2cb.limit_s(facts["fence_threshold"])
        heartbeats.append(
            (facts["fence_disks"], own_s, "gives up its addresses", "'disk heartbeat threshold'")
        )
    for disks, limit_s, reaction, setting in heartbeats:
        for disk in disks:
            if limit_s is not None and _wait_of(disk) >= limit_s:
                late = f"disk {disk['disk']} may take {_wait_of(disk):g} s to report a lost path"
                yield f"node {pnn}: {late}, and the node {reaction} after {limit_s:g} s", setting


def limits(stage: Stage) -> Found:
    """Memory lock and priority of the daemon, and the queue for real-time signals."""
    hands = stage.hands()
    refused = dict(zip((hand.node.pnn for hand in hands), stage.together(hands, "priority"), strict=True))
    problems = [
        text for pnn, facts in stage.facts.items() for text in _limit_problems(facts, refused.get(pnn, {}))
    ]
    if problems:
        raise Failed("; ".join(dict.fromkeys(problems)))
    return Found("the daemon can lock its memory and raise its priority")


def _limit_problems(facts: Facts, refused: Mapping[str, str]) -> Iterator[str]:
    daemon = facts["daemon"]
    if daemon is None:
        yield from refused.values()
    else:
        if not daemon["locked_kb"]:
            yield "the daemon runs without locked memory: it stalls when the node swaps"
        if daemon["nice"] != _NICE and not daemon["policy"]:
            yield "the daemon runs with normal priority: a busy node may be declared dead"
    signals = facts["signals"]
    if signals and signals["most"] - signals["waiting"] < _SIGNALS_LEAST:
        yield f"only {signals['most']} signals may wait (RLIMIT_SIGPENDING): smbd may miss broken oplocks"


def clocks(stage: Stage) -> Found:
    """The clocks of the nodes agree, and are synchronized."""
    found = {hand.node.pnn: clock_of(hand, "wall_clock") for hand in stage.hands()}
    apart_s = _apart(found)
    alone = [f"node {pnn}" for pnn, facts in stage.facts.items() if not facts["clock_is_kept"]]
    if apart_s > _SKEW_S:
        raise Failed(f"the clocks of the nodes differ by {apart_s:.1f} s", repair="run NTP on all nodes")
    if alone:
        raise Failed(f"the clock of {', '.join(alone)} is not synchronized", repair="run NTP on all nodes")
    return Found(f"{apart_s * 1000:.0f} ms apart at most")


def _apart(clocks: Mapping[int, Clock]) -> float:
    """A lower bound for the skew between the clocks."""
    earliest = min(clocks.values(), key=lambda clock: clock.ahead_s)
    latest = max(clocks.values(), key=lambda clock: clock.ahead_s)
    return max(0.0, latest.ahead_s - latest.error_s - earliest.ahead_s - earliest.error_s)


def kernel(stage: Stage) -> Found:
    """Settings of the kernel that a cluster depends on."""
    problems = []
    for pnn, facts in stage.facts.items():
        count = facts["settings"].get("net.netfilter.nf_conntrack_count", 0)
        most = facts["settings"].get("net.netfilter.nf_conntrack_max", 0)
        if most and count > _CONNECTIONS_SHARE * most:
            problems.append(
                f"node {pnn} tracks {count} connections of {most} (nf_conntrack_max): it will refuse new ones"
            )
    settings = {
        pnn: {name: value for name, value in facts["settings"].items() if "conntrack" not in name}
        for pnn, facts in stage.facts.items()
    }
    problems += _differences(settings)
    if problems:
        raise Failed("; ".join(problems), repair="set them alike in /etc/sysctl.d on all nodes")
    return Found("alike on all nodes")


def versions(stage: Stage) -> Found:
    """Kernel, Samba, file system and mount options are the same on all nodes."""
    things = {
        pnn: {**facts["versions"], "mount options": facts["mount"].get("options", "")}
        for pnn, facts in stage.facts.items()
    }
    if problems := list(_differences(things)):
        raise Failed("; ".join(problems), repair="finish the update on all nodes")
    first = next(iter(stage.facts.values()))["versions"]
    return Found(", ".join(f"{name} {version}" for name, version in first.items()))


def _differences(things: Mapping[int, Mapping[str, object]]) -> Iterator[str]:
    for name in dict.fromkeys(name for each in things.values() for name in each):
        values: dict[object, list[int]] = {}
        for pnn, each in things.items():
            values.setdefault(each.get(name, "none"), []).append(pnn)
        if len(values) > 1:
            told = ", ".join(f"{value} on node {', '.join(map(str, pnns))}" for value, pnns in values.items())
            yield f"{name} differs: {told}"


TESTS: Final = (
    Test("nodes.versions", "versions", "nodes behave differently", versions, is_needed=False, nodes=1),
    Test(
        "nodes.disk",
        "the disk of the databases",
        "logins and new users wait",
        disk,
        is_needed=False,
        nodes=1,
        rest_s=0.6,
    ),
    Test(
        "nodes.timeouts",
        "disk timeouts",
        "a lost path to a disk resets all nodes at once",
        timeouts,
        nodes=1,
    ),
    Test(
        "nodes.limits",
        "memory lock, priority, signals",
        "a busy node is declared dead",
        limits,
        is_needed=False,
        nodes=1,
    ),
    Test("nodes.clocks", "clocks", "logins fail, and times of files are wrong", clocks, is_needed=False),
    Test(
        "nodes.kernel",
        "kernel settings",
        "clients are refused, or answered by the wrong node",
        kernel,
        is_needed=False,
        nodes=1,
    ),
)
