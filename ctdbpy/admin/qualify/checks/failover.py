# SPDX-License-Identifier: GPL-3.0-or-later
"""How long a lost node blocks files and locks. A node that is cut off from the network stands in for it."""

from __future__ import annotations

import errno
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from ctdbpy.admin.qualify.actions.isolation import BEGIN_S
from ctdbpy.admin.qualify.context import Failed, Found, NotTested, Stage, Test
from ctdbpy.admin.qualify.pool import ANSWER_LIMIT_S, Asked, Hand, Hung, Refused
from ctdbpy.errors import ClientError

#: Clients of SMB give up after some time without an answer, often a minute, and users long before.
_LATE_S: Final = 15.0
#: New NFS locks also wait for a grace period.
_NFS_LATE_S: Final = 30.0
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


def silent(stage: Stage) -> Found:
    """Cut a node off while it locks and writes, and measure how long another node waits."""
    if stage.cut_off is None:
        raise NotTested("it cuts a node off from the network for a while; allow that with --cut-off NODE")
    hands = {hand.node.pnn: hand for hand in stage.hands()}
    cut = hands.pop(stage.cut_off, None)
    if cut is None:
        raise NotTested(f"node {stage.cut_off}, which may be cut off, does not take part")
    crew, other = stage.crew, next(iter(hands.values()))
    locked, written, unused = (stage.make(other, name, size=16) for name in ("locked", "written", "unused"))
    cut.ask("lock", file=locked)
    # The agent that isolates the node must have no file open, because its child closes them.
    cutter = crew.hand(cut.node)
    try:
        is_nfs_shared = _lock_by_nfs(stage, cutter, other) if stage.nfs_export else None
        cut.ask("write", file=written, text="old")
        cutter.ask("cut_off", seconds=stage.cut_off_s)
    except BaseException:
        with suppress(ClientError):
            cutter.ask("nfs_unlock")
        raise
    cut_s = time.monotonic() + BEGIN_S
    # Its ssh session does not survive this, and the worker cleans up by itself.
    crew.leave(cut.node, "it was cut off for a test")
    crew.idle(BEGIN_S + _MARGIN_S)
    asked = {
        _LOCKS: crew.hand(other.node).begin("lock", file=locked, limit_s=stage.cut_off_s),
        _WRITTEN: crew.hand(other.node).begin("write", file=written, text="new", sync=True),
        _OTHERS: crew.hand(other.node).begin("write", file=unused, text="new", sync=True),
    }
    if is_nfs_shared:
        asked[_NFS] = other.begin("nfs_wait", limit_s=stage.cut_off_s)
    waits = _measure(stage, asked, cut_s)
    with suppress(Hung):
        other.ask("clock")  # If it were killed before its end, it could leave its NFS lock behind.
    return _evaluate(stage, waits, has_local_nfs_locks=is_nfs_shared is False)


def _lock_by_nfs(stage: Stage, holder: Hand, other: Hand) -> bool:
    """Have `holder` lock a file at its NFS server. Returns whether the other node's server sees that lock."""
    names = stage.make(other, "nfs", size=16).split("/")[-3:]  # The run's directory, the test's, the file.
    try:
        stage.together([holder, other], "nfs_open", export=stage.nfs_export, names=names)
        for hand in (holder, other):
            is_granted = hand.ask("nfs_lock", limit_s=_GRACE_S, within_s=_GRACE_S + ANSWER_LIMIT_S)
    except Refused as error:
        raise NotTested(
            f"{error}; root at 127.0.0.1 has to reach the tested directory by NFSv3 as '{stage.nfs_export}'"
        ) from None
    other.ask("nfs_unlock")
    return not is_granted


def _measure(stage: Stage, asked: Mapping[str, Asked], cut_s: float) -> dict[str, float | None]:
    """The seconds from the cut to each answer; None if none came during the cut. Raises ActionFailed."""
    waits: dict[str, float | None] = dict.fromkeys(asked)
    waiting = dict(asked)
    with suppress(Hung):
        while waiting:
            stage.crew.first(list(waiting.values()), cut_s + stage.cut_off_s - _MARGIN_S - time.monotonic())
            for name in [name for name, each in waiting.items() if each.is_answered]:
                if (answered := waiting.pop(name)).errno != errno.ETIMEDOUT:
                    answered.value()
                    waits[name] = round(time.monotonic() - cut_s, 1)
    return waits


def _evaluate(stage: Stage, waits: Mapping[str, float | None], *, has_local_nfs_locks: bool) -> Found:
    ended = {name: wait_s for name, wait_s in waits.items() if wait_s is not None}
    parts = []
    if stayed := " and ".join(name for name in waits if name not in ended):
        parts.append(
            f"node {stage.cut_off} was cut off for {stage.cut_off_s:g} s, and {stayed} stayed blocked"
        )
    if ended:
        times = ", ".join(f"{name} for {wait_s:.1f} s" for name, wait_s in ended.items())
        parts.append(f"a lost node blocks {times}")
    if has_local_nfs_locks:
        parts.append("NFS servers do not see each other's locks: use only NFSv3, with 61.nlm-forward")
    found = Found("; ".join(parts), {_FIGURES[name]: wait_s for name, wait_s in ended.items()})
    is_late = any(wait_s > (_NFS_LATE_S if name == _NFS else _LATE_S) for name, wait_s in ended.items())
    if stayed or is_late or has_local_nfs_locks:
        raise Failed(found.text, found=found)
    return found


#: Comes last, because a node leaves the run.
TEST: Final = Test(
    "locks.silent",
    "a node that is cut off",
    "after a failover SMB clients wait or time out, and NFSv4 clients lose their locks",
    silent,
    is_needed=False,
)
