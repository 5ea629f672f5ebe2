# SPDX-License-Identifier: GPL-3.0-or-later
"""The page's tables of what clients notice of faults and planned moves."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from benchmarks.outages.main import SETUPS
from benchmarks.outages.table import is_longer, is_worse
from benchmarks.performance_page import cells
from benchmarks.performance_page.series import Find, Series

_OUTAGE_HEADINGS: Final = ("hit: ctdbd", "hit: ctdbpyd", "bystanders: ctdbd", "bystanders: ctdbpyd")
_OUTAGE_METRICS: Final = ("wait_s", "still_waits", "sessions_lost", "errors", "writes_lost")
_PROGRAM_COUNTS: Final = ("still_waits", "errors", "locks_lost", "wrong_data")


def power(find: Find) -> str:
    def version(run: str, package: str) -> str:
        return find(f"{run}-init", "versions", "ctdbpy").text(package)

    def row(title: str, run: str, setup: str = "init") -> list[str]:
        return [title, *_outage(find, run, "power", setup)]

    fuse = f"ceph-fuse, Samba {version('power-fuse', 'samba')}, CephFS {version('power-fuse', 'ceph-fuse')}"
    gluster = f"GlusterFS {version('power-gluster', 'glusterfs-server')}, with bricks on the nodes"
    hit, bystanders = (
        _outage_cell(_outcome(find("power-arbiter-init", f"power-leader {group}", "ctdbpy")))
        for group in ("hit", "bystanders")
    )
    rows = [
        row(fuse, "power-fuse"),
        row("… with a fence device", "power-fuse", "fenced"),
        row("… with neither a fence device nor the driver", "power-fuse", "no-driver"),
        row("the kernel's CephFS client in user-mode Linux", "power-kernel"),
        row("… with a fence device", "power-kernel", "fenced"),
        row(gluster, "power-gluster"),
        ["the leader of two nodes with an arbiter, on ceph-fuse", "", hit, "", bystanders],
    ]
    return cells.table(("a node loses power", *_OUTAGE_HEADINGS), rows)


def other_faults(find: Find) -> str:
    rows = [
        ["a member is paused for 20 s", *_outage(find, "pause", "pause:20")],
        ["the private switch fails", *_outage(find, "switch", "switch", groups=("hit",)), "", ""],
    ]
    return cells.table(("on ceph-fuse", *_OUTAGE_HEADINGS), rows)


def _outage(
    find: Find, run: str, fault: str, setup: str = "init", groups: tuple[str, ...] = ("hit", "bystanders")
) -> list[str]:
    """ctdbd has one set-up. All of ours are compared with it, but only the first row shows it."""
    row = []
    for group in groups:
        theirs = _outcome(find(f"{run}-ctdbd", f"{fault} {group}", "debian"))
        ours = _outcome(find(f"{run}-{setup}", f"{fault} {group}", "ctdbpy" + SETUPS[setup].title))
        row.append(_outage_cell(theirs) if setup == "init" else "")
        row.append(cells.bold_if(is_worse(ours, theirs), _outage_cell(ours)))
    return row


def _outcome(series: Series) -> dict[str, float]:
    return {metric: max(series.values(metric)) for metric in _OUTAGE_METRICS}


def _outage_cell(outcome: Mapping[str, float]) -> str:
    text = cells.wait(outcome["wait_s"], still_waits=bool(outcome["still_waits"]))
    if outcome["sessions_lost"] or outcome["errors"]:
        text += f" ({outcome['sessions_lost']:.0f}/{outcome['errors']:.0f})"
    if outcome["writes_lost"]:
        text += f", {cells.count(outcome['writes_lost'], 'write')} lost"
    return text


def programs_by_smb(find: Find) -> str:
    rows = []
    for event, title in (
        ("ip move", "`ip move`"),
        ("drain", "a drain"),
        ("restart", "a restart of the daemon"),
    ):
        theirs = _harm(find("programs-smb-ctdbd", f"{event} smb", "debian"))
        series = find("programs-smb-ctdbpyd", f"{event} smb", "ctdbpy")
        ours = _harm(series)
        cell = cells.bold_if(is_worse(ours, theirs), _harm_cell(ours))
        rows.append([title, str(len(series.rounds)), _harm_cell(theirs), cell])
    return cells.table(("event", "rounds", "ctdbd", "ctdbpyd"), rows)


def programs_by_nfs(find: Find) -> str:
    def bystander(subject: str) -> str:
        series = find("programs-nfs", subject, "ctdbpy")
        # An event can change the addresses of both other nodes.
        return cells.wait(max(series.values("wait_s"))) if series.rounds else "no bystander"

    rows = []
    for event, title in (("ip move", "`ip move`"), ("drain", "a drain"), ("power loss", "a power loss")):
        subjects = [f"{event} {protocol}" for protocol in ("nfs3", "nfs4")]
        own = [_harm_cell(_harm(find("programs-nfs", each, "ctdbpy"))) for each in subjects]
        rows.append([title, *own, *(bystander(f"{each} lock") for each in subjects)])
    return cells.table(("event", "NFSv3", "NFSv4.2", "a bystander's lock: NFSv3", "NFSv4.2"), rows)


def _harm(series: Series) -> dict[str, float]:
    counts = {metric: sum(series.values(metric)) for metric in _PROGRAM_COUNTS}
    return {"wait_s": max(series.values("wait_s")), **counts}


def _harm_cell(harm: Mapping[str, float]) -> str:
    parts = [
        cells.count(harm["errors"], "error"),
        cells.count(harm["locks_lost"], "lock"),
        cells.wait(harm["wait_s"], still_waits=bool(harm["still_waits"])),
    ]
    if harm["wrong_data"]:
        parts.append(f"{cells.count(harm['wrong_data'], 'case')} of wrong data")
    return ", ".join(parts)


def office(find: Find) -> str:
    theirs = find("office-ctdbd", "1500 connections", "debian")
    ours = find("office-ctdbpyd", "1500 connections", "ctdbpy")
    events = {"drain": "a node is drained", "resume": "it is resumed", "join": "its daemon starts and joins"}
    rows = [
        [title, *_waits(theirs.median(f"{event}, s"), ours.median(f"{event}, s"))]
        for event, title in events.items()
    ]
    fill = cells.costs(theirs.median("fill, s"), ours.median("fill, s"), "s")
    return cells.table(("", "ctdbd", "ctdbpyd"), [*rows, ["all clients log in and open their files", *fill]])


def recoveries(find: Find) -> str:
    def figures(nodes: int, *metrics: str) -> tuple[float, float]:
        """For ctdbd and ctdbpyd, the most of these metrics, with new records and with old copies."""
        theirs, ours = (
            max(
                find(f"recoveries-{daemon}", subject, f"{flavour} {nodes}").median(metric)
                for subject in ("new", "copied")
                for metric in metrics
            )
            for daemon, flavour in (("ctdbd", "debian"), ("ctdbpyd", "ctdbpy"))
        )
        return theirs, ours

    rows = {
        "a node stops": lambda nodes: cells.costs(*figures(nodes, "stop MB"), "MB"),
        "it joins": lambda nodes: cells.costs(*figures(nodes, "join MB"), "MB"),
        "a client's longest wait": lambda nodes: _waits(*figures(nodes, "stop wait s", "join wait s")),
        "a daemon's peak memory": lambda nodes: cells.costs(*figures(nodes, "peak MiB"), "MiB"),
    }
    headings = ("", "3 nodes: ctdbd", "ctdbpyd", "16 nodes: ctdbd", "ctdbpyd")
    return cells.table(headings, ([title, *pair(3), *pair(16)] for title, pair in rows.items()))


def _waits(theirs_s: float, ours_s: float) -> tuple[str, str]:
    return cells.wait(theirs_s), cells.bold_if(is_longer(ours_s, theirs_s), cells.wait(ours_s))
