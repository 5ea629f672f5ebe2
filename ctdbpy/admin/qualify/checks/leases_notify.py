# SPDX-License-Identifier: GPL-3.0-or-later
"""Leases and change notification between nodes. Samba may enable them only if they reach all nodes."""

from __future__ import annotations

from typing import Final

from ctdbpy.admin.qualify.context import CheckFailed, Measurement, RunContext, Test
from ctdbpy.admin.qualify.pool import StepFailed


def check_leases(context: RunContext) -> Measurement:
    """A lease ends when another node opens the file."""
    first, second, *_ = context.new_agents()
    file = context.create_file(first, "lease")
    advice = {"kernel oplocks": "no"}
    try:
        if not first.call("take_lease", file=file):
            raise CheckFailed("the file system has no leases", advice=advice)
    except StepFailed as error:
        raise CheckFailed(f"leases do not work: {error}", advice=advice) from None
    broken = first.submit("await_break", file=file, limit_s=context.pace.timeout_s)
    opened = second.submit("open_file", file=file)
    is_broken, _ = context.pool.wait([broken, opened], context.pace.timeout_s + 15)
    if not is_broken:
        raise CheckFailed("a lease of one node does not end when another node opens the file", advice=advice)
    return Measurement("seen by all nodes: 'kernel oplocks = yes' may be used")


def check_notify(context: RunContext) -> Measurement:
    """A node is notified of files that another one creates."""
    first, second, *_ = context.new_agents()
    first.call("watch", path=context.directory)
    notified = first.submit("await_change", limit_s=context.pace.timeout_s)
    context.create_file(second, "new")
    if not context.pool.wait([notified], context.pace.timeout_s + 10)[0]:
        raise CheckFailed(
            "a node is not notified of files that others create", advice={"kernel change notify": "no"}
        )
    return Measurement("other nodes are notified")


TESTS: Final = (
    Test(
        "hints.leases",
        "leases",
        "with 'kernel oplocks', clients keep old data",
        check_leases,
        is_required=False,
    ),
    Test(
        "hints.notify",
        "change notification",
        "with 'kernel change notify', open folders do not show what is new",
        check_notify,
        is_required=False,
        fixed_s=0.5,
    ),
)
