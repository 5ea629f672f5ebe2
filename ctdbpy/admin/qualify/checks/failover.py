# SPDX-License-Identifier: GPL-3.0-or-later
"""How long a lost node blocks files and locks. A node that is cut off from the network stands in for it."""

from __future__ import annotations

import errno
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from ctdbpy.admin.qualify.context import CheckFailed, Measurement, NotTested, RunContext, Test
from ctdbpy.admin.qualify.pool import REPLY_TIMEOUT_S, Agent, PendingCall, StepFailed, StepTimeout
from ctdbpy.admin.qualify.steps.isolation import START_DELAY_S
from ctdbpy.errors import ClientError

#: Clients of SMB give up after some time without an answer, often a minute, and users long before.
_SMB_WAIT_MAX_S: Final = 15.0
#: New NFS locks also wait for a grace period.
_NFS_WAIT_MAX_S: Final = 30.0
#: A server that has just started is in a grace period, of 90 s by default.
_GRACE_S: Final = 110.0
#: The measurement begins this long after the cut is due, and ends this long before its end.
_MARGIN_S: Final = 0.3

_LOCKS, _WRITTEN, _OTHERS, _NFS = "its locks", "a file that it was writing", "other files", "its NFS locks"
_FIGURES: Final = {
    _LOCKS: "free after s",
    _WRITTEN: "written file free after s",
    _OTHERS: "other files free after s",
    _NFS: "NFS lock free after s",
}


def check_isolated_node(context: RunContext) -> Measurement:
    """Cut a node off while it locks and writes, and measure how long another node waits."""
    if context.options.cut_off is None:
        raise NotTested("it cuts a node off from the network for a while; allow that with --cut-off NODE")
    agents = {agent.node.pnn: agent for agent in context.new_agents()}
    victim = agents.pop(context.options.cut_off, None)
    if victim is None:
        raise NotTested(f"node {context.options.cut_off}, which may be cut off, does not take part")
    pool, other = context.pool, next(iter(agents.values()))
    locked, written, unused = (
        context.create_file(other, name, size=16) for name in ("locked", "written", "unused")
    )
    victim.call("lock", file=locked)
    # The agent that isolates the node must have no file open, because its child closes them.
    isolator = pool.new_agent(victim.node)
    try:
        is_nfs_shared = _lock_by_nfs(context, isolator, other) if context.options.nfs_export else None
        victim.call("write", file=written, text="old")
        isolator.call("cut_off", seconds=context.options.cut_off_s)
    except BaseException:
        with suppress(ClientError):
            isolator.call("nfs_unlock")
        raise
    isolated_at_s = time.monotonic() + START_DELAY_S
    # Its ssh session does not survive this, and the worker cleans up by itself.
    pool.exclude(victim.node, "it was cut off for a test")
    pool.idle(START_DELAY_S + _MARGIN_S)
    calls = {
        _LOCKS: pool.new_agent(other.node).submit("lock", file=locked, limit_s=context.options.cut_off_s),
        _WRITTEN: pool.new_agent(other.node).submit("write", file=written, text="new", sync=True),
        _OTHERS: pool.new_agent(other.node).submit("write", file=unused, text="new", sync=True),
    }
    if is_nfs_shared:
        calls[_NFS] = other.submit("nfs_wait", limit_s=context.options.cut_off_s)
    waits = _measure(context, calls, isolated_at_s)
    with suppress(StepTimeout):
        other.call("clock")  # If it were killed before its end, it could leave its NFS lock behind.
    return _evaluate(context, waits, has_local_nfs_locks=is_nfs_shared is False)


def _lock_by_nfs(context: RunContext, holder: Agent, other: Agent) -> bool:
    """Have `holder` lock a file at its NFS server. Returns whether the other node's server sees that lock."""
    # The last three names: the run's directory, the test's, and the file.
    names = context.create_file(other, "nfs", size=16).split("/")[-3:]
    export = context.options.nfs_export
    try:
        context.call_all([holder, other], "nfs_open", export=export, names=names)
        for agent in (holder, other):
            is_granted = agent.call("nfs_lock", limit_s=_GRACE_S, timeout_s=_GRACE_S + REPLY_TIMEOUT_S)
    except StepFailed as error:
        raise NotTested(
            f"{error}; root at 127.0.0.1 has to reach the tested directory by NFSv3 as '{export}'"
        ) from None
    other.call("nfs_unlock")
    return not is_granted


def _measure(
    context: RunContext, calls: Mapping[str, PendingCall], isolated_at_s: float
) -> dict[str, float | None]:
    """The seconds from the cut to each answer; None if none came during the cut. Raises StepFailed."""
    waits: dict[str, float | None] = dict.fromkeys(calls)
    waiting = dict(calls)
    with suppress(StepTimeout):
        while waiting:
            context.pool.wait_any(
                list(waiting.values()),
                isolated_at_s + context.options.cut_off_s - _MARGIN_S - time.monotonic(),
            )
            for name in [name for name, each in waiting.items() if each.is_answered]:
                if (answered := waiting.pop(name)).errno != errno.ETIMEDOUT:
                    answered.value()
                    waits[name] = round(time.monotonic() - isolated_at_s, 1)
    return waits


def _evaluate(
    context: RunContext, waits: Mapping[str, float | None], *, has_local_nfs_locks: bool
) -> Measurement:
    released = {name: wait_s for name, wait_s in waits.items() if wait_s is not None}
    parts = []
    if still_blocked := " and ".join(name for name in waits if name not in released):
        pnn, seconds = context.options.cut_off, context.options.cut_off_s
        parts.append(f"node {pnn} was cut off for {seconds:g} s, and {still_blocked} stayed blocked")
    if released:
        times = ", ".join(f"{name} for {wait_s:.1f} s" for name, wait_s in released.items())
        parts.append(f"a lost node blocks {times}")
    if has_local_nfs_locks:
        parts.append("NFS servers do not see each other's locks: use only NFSv3, with 61.nlm-forward")
    found = Measurement("; ".join(parts), {_FIGURES[name]: wait_s for name, wait_s in released.items()})
    is_late = any(
        wait_s > (_NFS_WAIT_MAX_S if name == _NFS else _SMB_WAIT_MAX_S) for name, wait_s in released.items()
    )
    if still_blocked or is_late or has_local_nfs_locks:
        raise CheckFailed(found.text, measurement=found)
    return found


#: Comes last, because a node leaves the run.
TEST: Final = Test(
    "locks.silent",
    "a node that is cut off",
    "after a failover SMB clients wait or time out, and NFSv4 clients lose their locks",
    check_isolated_node,
    is_required=False,
)
