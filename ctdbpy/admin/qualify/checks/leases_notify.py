# SPDX-License-Identifier: GPL-3.0-or-later
"""Leases and change notification between nodes. Samba may enable them only if they reach all nodes."""

from __future__ import annotations

from typing import Final

from ctdbpy.admin.qualify.context import Failed, Found, Stage, Test
from ctdbpy.admin.qualify.pool import Refused


def leases(stage: Stage) -> Found:
    """A lease ends when another node opens the file."""
    first, second, *_ = stage.hands()
    file = stage.make(first, "lease")
    off = {"kernel oplocks": "no"}
    try:
        if not first.ask("take_lease", file=file):
            raise Failed("the file system has no leases", advice=off)
    except Refused as error:
        raise Failed(f"leases do not work: {error}", advice=off) from None
    broken = first.begin("await_break", file=file, limit_s=stage.pace.patience_s)
    opened = second.begin("open_file", file=file)
    is_broken, _ = stage.crew.wait([broken, opened], stage.pace.patience_s + 15)
    if not is_broken:
        raise Failed("a lease of one node does not end when another node opens the file", advice=off)
    return Found("seen by all nodes: 'kernel oplocks = yes' may be used")


def notification(stage: Stage) -> Found:
    """A node is notified of files that another one creates."""
    first, second, *_ = stage.hands()
    first.ask("watch", path=stage.directory)
    heard = first.begin("await_change", limit_s=stage.pace.patience_s)
    stage.make(second, "new")
    if not stage.crew.wait([heard], stage.pace.patience_s + 10)[0]:
        raise Failed(
            "a node is not notified of files that others create", advice={"kernel change notify": "no"}
        )
    return Found("other nodes are notified")


TESTS: Final = (
    Test("hints.leases", "leases", "with 'kernel oplocks', clients keep old data", leases, is_needed=False),
    Test(
        "hints.notify",
        "change notification",
        "with 'kernel change notify', open folders do not show what is new",
        notification,
        is_needed=False,
        rest_s=0.5,
    ),
)
