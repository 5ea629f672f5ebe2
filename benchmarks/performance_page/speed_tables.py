# SPDX-License-Identifier: GPL-3.0-or-later
"""The page's tables of rates, and of what nodes cost."""

from __future__ import annotations

from benchmarks.performance_page import cells
from benchmarks.performance_page.series import Find
from benchmarks.report import DAEMONS, LIMIT


def clustering(find: Find) -> str:
    def shares(run: str, work: str) -> list[str]:
        alone = find(run, work, LIMIT)
        theirs, ours = (find(run, work, each).ratio("per s", alone) for each in DAEMONS)
        return [f"{theirs:.2f}", cells.bold_if(cells.is_slower(ours, theirs), f"{ours:.2f}")]

    def rate(run: str, work: str) -> str:
        return cells.number(find(run, work, LIMIT).median("per s"))

    works = {"small": "small files", "listing": "entries of a listing", "logins": "logins"}
    rows = [
        [title, rate("files-tuned", work), *shares("files-defaults", work), *shares("files-tuned", work)]
        for work, title in works.items()
    ]
    rows.append(
        ["small files on ceph-fuse", rate("files-cephfs", "small"), "", "", *shares("files-cephfs", "small")]
    )
    headings = ("", "one smbd, a second", "defaults: ctdbd", "ctdbpyd", "two settings: ctdbd", "ctdbpyd")
    return cells.table(headings, rows)


def writes(find: Find) -> str:
    cached, through, serial = (find("writes", "writes", each) for each in ("cached", "through", "serial"))
    titles = {
        "large, MiB/s": "one file of 32 MiB, MiB/s",
        "small files/s": "files of 16 KiB, a second",
        "4 KiB writes/s": "writes of 4 KiB, one at a time, a second",
        "8 in flight, /s": "the same to eight files at once",
    }
    rows = [
        [title, *(cells.number(each.median(metric)) for each in (cached, through, serial))]
        for metric, title in titles.items()
    ]
    return cells.table(("", "`--no-write-through`", "as shipped", "with `aio write size = 0`"), rows)


def handles(find: Find) -> str:
    rows = [
        [title, *cells.rates(*_medians(find, "handles", f"{clients} clients", "opens/s"))]
        for clients, title in ((1, "one client"), (6, "six clients"))
    ]
    return cells.table(("opens and closes a second", "ctdbd", "ctdbpyd"), rows)


def node(find: Find) -> str:
    figures = [
        ("CPU time, as a share of a core", "idle", "% of a core", "%"),
        ("memory (PSS)", "idle", "PSS MB", "MB"),
        *((f"`{each}`", "commands", each, "s") for each in ("user add", "share add", "share grant")),
    ]
    rows = [
        [title, *cells.costs(*_medians(find, "node", subject, metric), unit)]
        for title, subject, metric, unit in figures
    ]
    return cells.table(("", "ctdbd", "ctdbpy"), rows)


def cache(find: Find) -> str:
    def took(step: str) -> str:
        return cells.number(find("cache", "seconds", "cache").median(step), "s")

    reads = ("walk 650 files in 301 directories", "read 25 messages", "read 64 MB")
    others = ("write 10 messages one after another", "old answers after a change")
    rows = [[step, took(step), took(f"{step}, again")] for step in reads]
    rows += [[step, took(step), ""] for step in others]
    return cells.table(("", "with an empty cache", "again"), rows)


def _medians(find: Find, run: str, subject: str, metric: str) -> tuple[float, float]:
    theirs, ours = (find(run, subject, each).median(metric) for each in DAEMONS)
    return theirs, ours
