# SPDX-License-Identifier: GPL-3.0-or-later
"""Byte-range locks between nodes: they exclude, wake waiters, and end with their holder."""

from __future__ import annotations

import time
from typing import Final

from ctdbpy.admin.qualify.checks.lock_overlap import meet
from ctdbpy.admin.qualify.context import Failed, Found, Stage, Test
from ctdbpy.admin.qualify.pool import Hung, Refused

#: A lock is held at least this long in a turn, so that two holders at once are noticed.
_HOLD_S: Final = 0.001
#: A waiter that gets a free lock later than this was not woken: the file system polls.
_WAKE_S: Final = 1.0
#: How long a blocking lock request takes to reach the file system.
_SETTLE_S: Final = 0.1
#: Samba locks offsets of up to 63 bits.
_FAR: Final = 2**62
#: A process may have 1024 files open.
_FILES_OPEN_MAX: Final = 500
#: Most smb.conf files have `smbd force process locks = no`, the default.
_PROCESS_LOCKS: Final = {"smbd force process locks": "yes"}


def exclusive(stage: Stage) -> Found:
    """One node holds a lock and no other gets it; then all compete for it."""
    hands = stage.hands(stage.pace.hands)
    holder = hands[0]
    file = stage.make(holder, "exclusive", size=16)
    holder.ask("lock", file=file)
    for other in hands:
        if other.node is holder.node:
            continue
        if other.ask("try_lock", file=file):
            raise Failed(
                f"{other.node} gets a byte-range lock that {holder.node} holds: locks count on one node only"
            )
        if not other.ask("is_locked", file=file):
            raise Failed(f"{other.node} is refused a lock, but F_GETLK tells it that nobody has it")
    holder.ask("unlock", file=file)
    clocks = stage.clocks(hands)
    turns = stage.together(
        hands,
        "take_turns",
        within_s=stage.pace.seconds + 20,
        file=file,
        seconds=stage.pace.seconds,
        hold_s=max(_HOLD_S, 3 * max(clock.error_s for clock in clocks.values())),
        pause_s=stage.pace.pause_s,
    )
    if met := meet(turns, [clocks[hand.node.pnn] for hand in hands]):
        one, two = (hands[number].node for number in met.hands)
        raise Failed(
            f"a lock had two holders at once, {met.count} times in {met.turns} turns, for example {one} "
            f"and {two}: it breaks when nodes compete for it"
        )
    waits = [wait_s * 1000 for each in turns for wait_s in each["waits"]]
    return Found(
        f"{len(waits)} turns, one holder each",
        {"turns/s": round(len(waits) / stage.pace.seconds, 1)},
        {"wait for a contended lock": waits},
    )


def shared(stage: Stage) -> Found:
    """Shared locks are compatible, and exclude an exclusive one."""
    first, second, *_ = stage.hands()
    file = stage.make(first, "shared", size=16)
    first.ask("lock", file=file, kind="read")
    if not second.ask("try_lock", file=file, kind="read"):
        raise Failed(f"{second.node} is refused a shared lock while {first.node} has one")
    if stage.crew.hand(second.node).ask("try_lock", file=file):
        raise Failed(f"{second.node} gets an exclusive lock where {first.node} has a shared one")
    second.ask("unlock", file=file)
    if not first.ask("try_lock", file=file):
        raise Failed(f"{first.node} cannot turn its shared lock into an exclusive one, although it is alone")
    if second.ask("try_lock", file=file, kind="read"):
        raise Failed(f"{second.node} gets a shared lock where {first.node} has an exclusive one")
    first.ask("lock", file=file, kind="read")
    if not second.ask("try_lock", file=file, kind="read"):
        raise Failed(f"{second.node} is refused a shared lock after {first.node} has turned its own into one")
    return Found("they exclude exclusive locks only")


def ranges(stage: Stage) -> Found:
    """Adjacent ranges do not conflict and overlapping ones do, even far beyond the end of the file."""
    first, second, *_ = stage.hands()
    file = stage.make(first, "ranges", size=16)
    for base in (0, _FAR):
        first.ask("lock", file=file, start=base + 100, length=100)
        for start, length, is_free in ((0, 100, True), (200, 50, True), (99, 2, False), (199, 1, False)):
            if second.ask("try_lock", file=file, start=base + start, length=length) is not is_free:
                where = f"bytes {start} to {start + length - 1}" + (f" (from {base} on)" if base else "")
                verb = "cannot" if is_free else "can"
                raise Failed(
                    f"{first.node} has locked bytes 100 to 199, and {second.node} {verb} lock {where}"
                )
        # Releasing the middle leaves two locks.
        first.ask("unlock", file=file, start=base + 140, length=20)
        if not second.ask("try_lock", file=file, start=base + 140, length=20):
            raise Failed(f"{second.node} cannot lock the part of a range that {first.node} has released")
        if second.ask("try_lock", file=file, start=base + 160, length=1):
            raise Failed(f"{first.node} has released a part of a range, and all of it is free")
    return Found("exact to the byte, up to 2^62")


def many(stage: Stage) -> Found:
    """A node holds locks on many files, and none is forgotten."""
    first, second, *_ = stage.hands()
    count = stage.pace.files
    first.ask("make_many", directory=stage.directory, count=count, within_s=60 + count / 20)
    files = [f"{stage.directory}/{number}" for number in range(count)]
    parts = [files[part : part + _FILES_OPEN_MAX] for part in range(0, count, _FILES_OPEN_MAX)]
    for part in parts:
        got = stage.crew.hand(first.node).ask("try_locks", files=part, within_s=60)
        if got != len(part):
            raise Failed(f"{first.node} gets {got} of {len(part)} locks on files that no one else uses")
    lost = sum(stage.crew.hand(second.node).ask("try_locks", files=part, within_s=60) for part in parts)
    if lost:
        raise Failed(f"{first.node} holds {count} locks, and {second.node} gets {lost} of them")
    return Found(f"{count} files")


def woken(stage: Stage) -> Found:
    """Waiters on other nodes get a lock as soon as it is free."""
    holder, *waiters = stage.hands()
    file = stage.make(holder, "woken", size=16)
    waits: list[float] = []
    for _ in range(3):
        holder.ask("lock", file=file)
        asked = [each.begin("lock", file=file, limit_s=stage.pace.patience_s) for each in waiters]
        stage.crew.idle(_SETTLE_S)
        releases = holder
        while asked:
            free_s = time.monotonic()
            releases.ask("unlock", file=file)
            try:
                done = stage.crew.first(asked, stage.pace.patience_s + 2)
                done.value()
            except (Refused, Hung):
                raise Failed(
                    f"waiting processes do not get a free lock within {stage.pace.patience_s:g} s"
                ) from None
            waited_s = time.monotonic() - free_s
            if waited_s > _WAKE_S:
                raise Failed(
                    f"a waiting process got a free lock only after {waited_s:.1f} s: it was not woken"
                )
            waits.append(waited_s * 1000)
            asked.remove(done)
            releases = done.hand
        releases.ask("unlock", file=file)
    return Found(f"after {max(waits):.0f} ms at most", samples={"a waiter gets a free lock": waits})


def killed(stage: Stage) -> Found:
    """The locks of a killed process are free for other nodes."""
    return _kill(stage, smbd=False)


def smbd(stage: Stage) -> Found:
    """Locks as smbd takes them exclude other nodes, and end with the process."""
    first, second, *_ = stage.hands()
    file = stage.make(first, "smbd", size=16)
    try:
        first.ask("lock", file=file, smbd=True)
        for is_smbd in (True, False):
            if second.ask("try_lock", file=file, smbd=is_smbd):
                raise Failed(f"{second.node} gets a lock that belongs to an open file of {first.node}")
        return _kill(stage, smbd=True)
    except (Refused, Failed) as error:
        raise Failed(f"locks of open files (F_OFD_SETLK): {error}", advice=_PROCESS_LOCKS) from None


def _kill(stage: Stage, *, smbd: bool) -> Found:
    holder, waiter, *_ = stage.hands()
    file = stage.make(holder, "killed", size=16)
    holder.ask("lock", file=file, smbd=smbd)
    asked = waiter.begin("lock", file=file, limit_s=stage.pace.patience_s, smbd=smbd)
    stage.crew.idle(_SETTLE_S)
    if asked.is_answered:
        raise Failed(f"{waiter.node} gets a lock whose holder on {holder.node} is alive")
    killed_s = time.monotonic()
    try:
        stage.crew.wait([holder.kill(), asked], stage.pace.patience_s + 2)
    except (Refused, Hung):
        raise Failed(
            f"the lock of a killed process is still held after {stage.pace.patience_s:g} s"
        ) from None
    return Found(f"free after {(time.monotonic() - killed_s) * 1000:.0f} ms")


TESTS: Final = (
    Test(
        "locks.exclusive",
        "exclusive locks, with all nodes competing",
        "two nodes write the same part of a file",
        exclusive,
        loops=1,
    ),
    Test("locks.shared", "shared locks", "a reader sees half of a change", shared),
    Test(
        "locks.ranges",
        "adjacent ranges",
        "programs wait for each other without need, or not at all",
        ranges,
    ),
    Test("locks.many", "locks on many files", "a busy server loses locks", many, rest_s=1),
    Test(
        "locks.woken",
        "waiters are woken",
        "programs go on waiting although the lock is free",
        woken,
        rest_s=0.8,
    ),
    Test("locks.killed", "a killed holder", "a crashed program blocks a file for ever", killed, rest_s=0.4),
    Test(
        "locks.smbd",
        "locks of open files, as smbd takes them",
        "SMB and local programs ignore each other's locks, or a killed smbd blocks a file",
        smbd,
        is_needed=False,
        rest_s=0.5,
    ),
)
