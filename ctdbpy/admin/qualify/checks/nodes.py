# SPDX-License-Identifier: GPL-3.0-or-later
"""Each node by itself: its disk, its limits and settings, and whether the nodes are alike."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from statistics import median
from typing import Any, Final

from ctdbpy.admin.qualify.context import CheckFailed, Measurement, NotTested, RunContext, Test
from ctdbpy.admin.qualify.pool import measure_offset
from ctdbpy.config.services import o2cb
from ctdbpy.diagnosis.checks.findings import format_nodes
from ctdbpy.diagnosis.checks.peers import Clocks, Versions, differing_values
from ctdbpy.diagnosis.checks.registry import Scope, run_checks

#: A commit to a persistent database waits for several syncs, and Samba commits at logins of new users.
_SYNC_SLOW_MS: Final = 50.0
#: With `kernel oplocks`, smbd gets a signal for each oplock that breaks.
_SIGNALS_MIN: Final = 4096
_CONNTRACK_USAGE_MAX: Final = 0.8
_NICE: Final = -20

Facts = Mapping[str, Any]


def check_disk(context: RunContext) -> Measurement:
    """How long the disk of the databases takes to sync."""
    agents = context.new_agents()
    calls = [
        agent.submit(
            "sync_times", directory=context.facts[agent.node.pnn]["state_directory"], count=60, every_s=0
        )
        for agent in agents
    ]
    times = context.pool.wait(calls, 60)
    samples = {
        f"sync of {agent.node}": [duration_s * 1000 for duration_s in each]
        for agent, each in zip(agents, times, strict=True)
    }
    found = Measurement(
        "", {f"{name}, median ms": round(median(each), 3) for name, each in samples.items()}, samples
    )
    slowest = max(samples, key=lambda name: median(samples[name]))
    slowest_ms = median(samples[slowest])
    if slowest_ms > _SYNC_SLOW_MS:
        raise CheckFailed(
            f"a {slowest} takes {slowest_ms:.0f} ms: each change of a persistent database waits for several",
            repair="put /var/lib/ctdb on an SSD, or on a controller with a protected cache",
            measurement=found,
        )
    return Measurement(f"{slowest_ms:.1f} ms for a sync on the slowest node", found.figures, samples)


def check_disk_timeouts(context: RunContext) -> Measurement:
    """The timeouts of disks, against those of the file system's heartbeat and of the disk heartbeat."""
    disks = [
        disk for facts in context.facts.values() for disk in (*facts["disks"], *facts.get("fence_disks", ()))
    ]
    if not disks:
        raise NotTested("the file system uses no disks of these nodes", counts=False)
    problems = {
        text: setting for pnn, facts in context.facts.items() for text, setting in _slow_disks(pnn, facts)
    }
    if problems:
        raise CheckFailed(
            "; ".join(problems),
            repair="shorten the recovery time of iSCSI (node.session.timeo.replacement_timeout) and of "
            f"multipath (no_path_retry), or raise {' and '.join(sorted(set(problems.values())))}",
        )
    longest_s = max(map(_stall_s, disks))
    if not longest_s:
        raise NotTested("the kernel shows no timeouts for these disks", counts=False)
    return Measurement(f"a lost path is reported after {longest_s:g} s at most")


def _stall_s(disk: Mapping[str, Any]) -> float:
    recovery_s = disk.get("recovery_s", 0.0)
    if recovery_s < 0:
        return float("inf")
    return float(disk.get("timeout_s", 0.0) + recovery_s + disk.get("queue_s", 0.0))


def _slow_disks(pnn: int, facts: Facts) -> Iterator[tuple[str, str]]:
    """For each disk that may stall for too long: what happens then, and the setting with the limit."""
    heartbeats = [(facts["disks"], facts["heartbeat_limit_s"], "resets itself", "O2CB_HEARTBEAT_THRESHOLD")]
    if facts.get("fence_disks"):
        own_s = o2cb.timeout_for(facts["fence_threshold"])
        heartbeats.append(
            (facts["fence_disks"], own_s, "gives up its addresses", "'disk heartbeat threshold'")
        )
    for disks, limit_s, reaction, setting in heartbeats:
        for disk in disks:
            if limit_s is not None and _stall_s(disk) >= limit_s:
                late = f"disk {disk['disk']} may take {_stall_s(disk):g} s to report a lost path"
                yield f"node {pnn}: {late}, and the node {reaction} after {limit_s:g} s", setting


def check_limits(context: RunContext) -> Measurement:
    """Memory lock and priority of the daemon, and the queue for real-time signals."""
    agents = context.new_agents()
    refused = dict(
        zip((agent.node.pnn for agent in agents), context.call_all(agents, "priority"), strict=True)
    )
    problems = [
        text for pnn, facts in context.facts.items() for text in _limit_problems(facts, refused.get(pnn, {}))
    ]
    if problems:
        raise CheckFailed("; ".join(dict.fromkeys(problems)))
    return Measurement("the daemon can lock its memory and raise its priority")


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
    if signals and signals["most"] - signals["waiting"] < _SIGNALS_MIN:
        yield f"only {signals['most']} signals may wait (RLIMIT_SIGPENDING): smbd may miss broken oplocks"


def check_clocks(context: RunContext) -> Measurement:
    """The clocks of the nodes agree, and are synchronized."""
    clocks = {str(agent.node): measure_offset(agent, "wall_clock") for agent in context.new_agents()}
    earliest = min(clocks, key=lambda node: clocks[node].ahead_s)
    base_s = clocks[earliest].ahead_s + clocks[earliest].error_s
    ahead_s = {node: max(0.0, each.ahead_s - each.error_s - base_s) for node, each in clocks.items()}
    _require_no_findings(Clocks(earliest, ahead_s))
    if pnns := [pnn for pnn, facts in context.facts.items() if not facts["clock_is_kept"]]:
        raise CheckFailed(f"no time synchronization on {format_nodes(pnns)}", repair="run NTP on all nodes")
    return Measurement(f"{max(ahead_s.values()) * 1000:.0f} ms apart at most")


def check_sysctls(context: RunContext) -> Measurement:
    """Settings of the kernel that a cluster depends on."""
    problems = []
    for pnn, facts in context.facts.items():
        count = facts["settings"].get("net.netfilter.nf_conntrack_count", 0)
        maximum = facts["settings"].get("net.netfilter.nf_conntrack_max", 0)
        if maximum and count > _CONNTRACK_USAGE_MAX * maximum:
            problems.append(
                f"node {pnn} tracks {count} connections of {maximum} (nf_conntrack_max): it will refuse new "
                "ones"
            )
    for name, by_node in _by_name({pnn: facts["settings"] for pnn, facts in context.facts.items()}).items():
        if "conntrack" not in name and (values := differing_values(by_node)):
            problems.append(f"{name} differs: {', '.join(values)}")
    if problems:
        raise CheckFailed("; ".join(problems), repair="set them alike in /etc/sysctl.d on all nodes")
    return Measurement("alike on all nodes")


def check_versions(context: RunContext) -> Measurement:
    """Kernel, Samba, file system and mount options are the same on all nodes."""
    by_node = {
        pnn: {**facts["versions"], "mount options": facts["mount"].get("options", "")}
        for pnn, facts in context.facts.items()
    }
    _require_no_findings(Versions(_by_name(by_node)))
    first = next(iter(context.facts.values()))["versions"]
    return Measurement(", ".join(f"{name} {version}" for name, version in first.items()))


def _by_name(by_node: Mapping[int, Facts]) -> dict[str, dict[int, object]]:
    names = (name for each in by_node.values() for name in each)
    return {name: {pnn: each.get(name, "none") for pnn, each in by_node.items()} for name in names}


def _require_no_findings(facts: Clocks | Versions) -> None:
    if findings := run_checks(facts, Scope.QUALIFY):
        repairs = dict.fromkeys(each.repair for each in findings)
        raise CheckFailed("; ".join(each.text for each in findings), repair="; ".join(repairs))


TESTS: Final = (
    Test(
        "nodes.versions",
        "versions",
        "nodes behave differently",
        check_versions,
        is_required=False,
        nodes_min=1,
    ),
    Test(
        "nodes.disk",
        "the disk of the databases",
        "logins and new users wait",
        check_disk,
        is_required=False,
        nodes_min=1,
        fixed_s=0.6,
    ),
    Test(
        "nodes.timeouts",
        "disk timeouts",
        "a lost path to a disk resets all nodes at once",
        check_disk_timeouts,
        nodes_min=1,
    ),
    Test(
        "nodes.limits",
        "memory lock, priority, signals",
        "a busy node is declared dead",
        check_limits,
        is_required=False,
        nodes_min=1,
    ),
    Test(
        "nodes.clocks", "clocks", "logins fail, and times of files are wrong", check_clocks, is_required=False
    ),
    Test(
        "nodes.kernel",
        "kernel settings",
        "clients are refused, or answered by the wrong node",
        check_sysctls,
        is_required=False,
        nodes_min=1,
    ),
)
