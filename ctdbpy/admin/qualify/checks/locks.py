# SPDX-License-Identifier: GPL-3.0-or-later
"""Byte-range locks between nodes: they exclude, wake waiters, and end with their holder."""

from __future__ import annotations

import time
from typing import Final

from ctdbpy.admin.qualify.checks.lock_overlap import find_overlap
from ctdbpy.admin.qualify.context import CheckFailed, Measurement, RunContext, Test
from ctdbpy.admin.qualify.pool import StepFailed, StepTimeout

#: A lock is held at least this long in a turn, so that two holders at once are noticed.
_HOLD_S: Final = 0.001
#: A waiter that gets a free lock later than this was not woken: the file system polls.
_WAKEUP_MAX_S: Final = 1.0
#: How long a blocking lock request takes to reach the file system.
_ENQUEUE_S: Final = 0.1
#: Samba locks offsets of up to 63 bits.
_HIGH_OFFSET: Final = 2**62
#: A process may have 1024 files open.
_FILES_OPEN_MAX: Final = 500
#: Most smb.conf files have `smbd force process locks = no`, the default.
_PROCESS_LOCKS: Final = {"smbd force process locks": "yes"}


def check_exclusive(context: RunContext) -> Measurement:
    """One node holds a lock and no other gets it; then all compete for it."""
    agents = context.new_agents(context.pace.agents_per_node)
    holder = agents[0]
    file = context.create_file(holder, "exclusive", size=16)
    holder.call("lock", file=file)
    for other in agents:
        if other.node is holder.node:
            continue
        if other.call("try_lock", file=file):
            raise CheckFailed(
                f"{other.node} gets a byte-range lock that {holder.node} holds: locks count on one node only"
            )
        if not other.call("is_locked", file=file):
            raise CheckFailed(f"{other.node} is refused a lock, but F_GETLK tells it that nobody has it")
    holder.call("unlock", file=file)
    clocks = context.clocks(agents)
    turns = context.call_all(
        agents,
        "take_turns",
        timeout_s=context.pace.seconds + 20,
        file=file,
        seconds=context.pace.seconds,
        hold_s=max(_HOLD_S, 3 * max(clock.error_s for clock in clocks.values())),
        pause_s=context.pace.pause_s,
    )
    if overlap := find_overlap(turns, [clocks[agent.node.pnn] for agent in agents]):
        one, two = (agents[number].node for number in overlap.agents)
        raise CheckFailed(
            f"a lock had two holders at once, {overlap.count} times in {overlap.turns} turns, for example "
            f"{one} and {two}: it breaks when nodes compete for it"
        )
    waits = [wait_s * 1000 for each in turns for wait_s in each["waits"]]
    return Measurement(
        f"{len(waits)} turns, one holder each",
        {"turns/s": round(len(waits) / context.pace.seconds, 1)},
        {"wait for a contended lock": waits},
    )


def check_shared(context: RunContext) -> Measurement:
    """Shared locks are compatible, and exclude an exclusive one."""
    first, second, *_ = context.new_agents()
    file = context.create_file(first, "shared", size=16)
    first.call("lock", file=file, kind="read")
    if not second.call("try_lock", file=file, kind="read"):
        raise CheckFailed(f"{second.node} is refused a shared lock while {first.node} has one")
    if context.pool.new_agent(second.node).call("try_lock", file=file):
        raise CheckFailed(f"{second.node} gets an exclusive lock where {first.node} has a shared one")
    second.call("unlock", file=file)
    if not first.call("try_lock", file=file):
        raise CheckFailed(
            f"{first.node} cannot turn its shared lock into an exclusive one, although it is alone"
        )
    if second.call("try_lock", file=file, kind="read"):
        raise CheckFailed(f"{second.node} gets a shared lock where {first.node} has an exclusive one")
    first.call("lock", file=file, kind="read")
    if not second.call("try_lock", file=file, kind="read"):
        raise CheckFailed(
            f"{second.node} is refused a shared lock after {first.node} has turned its own into one"
        )
    return Measurement("they exclude exclusive locks only")


def check_ranges(context: RunContext) -> Measurement:
    """Adjacent ranges do not conflict and overlapping ones do, even far beyond the end of the file."""
    first, second, *_ = context.new_agents()
    file = context.create_file(first, "ranges", size=16)
    for base in (0, _HIGH_OFFSET):
        first.call("lock", file=file, start=base + 100, length=100)
        for start, length, is_free in ((0, 100, True), (200, 50, True), (99, 2, False), (199, 1, False)):
            if second.call("try_lock", file=file, start=base + start, length=length) is not is_free:
                where = f"bytes {start} to {start + length - 1}" + (f" (from {base} on)" if base else "")
                verb = "cannot" if is_free else "can"
                raise CheckFailed(
                    f"{first.node} has locked bytes 100 to 199, and {second.node} {verb} lock {where}"
                )
        # Releasing the middle leaves two locks.
        first.call("unlock", file=file, start=base + 140, length=20)
        if not second.call("try_lock", file=file, start=base + 140, length=20):
            raise CheckFailed(f"{second.node} cannot lock the part of a range that {first.node} has released")
        if second.call("try_lock", file=file, start=base + 160, length=1):
            raise CheckFailed(f"{first.node} has released a part of a range, and all of it is free")
    return Measurement("exact to the byte, up to 2^62")


def check_many_files(context: RunContext) -> Measurement:
    """A node holds locks on many files, and none is forgotten."""
    first, second, *_ = context.new_agents()
    count = context.pace.files
    first.call("make_many", directory=context.directory, count=count, timeout_s=60 + count / 20)
    files = [f"{context.directory}/{number}" for number in range(count)]
    parts = [files[part : part + _FILES_OPEN_MAX] for part in range(0, count, _FILES_OPEN_MAX)]
    for part in parts:
        acquired = context.pool.new_agent(first.node).call("try_locks", files=part, timeout_s=60)
        if acquired != len(part):
            raise CheckFailed(
                f"{first.node} gets {acquired} of {len(part)} locks on files that no one else uses"
            )
    lost = sum(
        context.pool.new_agent(second.node).call("try_locks", files=part, timeout_s=60) for part in parts
    )
    if lost:
        raise CheckFailed(f"{first.node} holds {count} locks, and {second.node} gets {lost} of them")
    return Measurement(f"{count} files")


def check_wakeup(context: RunContext) -> Measurement:
    """Waiters on other nodes get a lock as soon as it is free."""
    holder, *waiters = context.new_agents()
    file = context.create_file(holder, "woken", size=16)
    waits: list[float] = []
    for _ in range(3):
        holder.call("lock", file=file)
        calls = [each.submit("lock", file=file, limit_s=context.pace.timeout_s) for each in waiters]
        context.pool.idle(_ENQUEUE_S)
        owner = holder
        while calls:
            free_s = time.monotonic()
            owner.call("unlock", file=file)
            try:
                done = context.pool.wait_any(calls, context.pace.timeout_s + 2)
                done.value()
            except (StepFailed, StepTimeout):
                raise CheckFailed(
                    f"waiting processes do not get a free lock within {context.pace.timeout_s:g} s"
                ) from None
            waited_s = time.monotonic() - free_s
            if waited_s > _WAKEUP_MAX_S:
                raise CheckFailed(
                    f"a waiting process got a free lock only after {waited_s:.1f} s: it was not woken"
                )
            waits.append(waited_s * 1000)
            calls.remove(done)
            owner = done.agent
        owner.call("unlock", file=file)
    return Measurement(f"after {max(waits):.0f} ms at most", samples={"a waiter gets a free lock": waits})


def check_killed_holder(context: RunContext) -> Measurement:
    """The locks of a killed process are free for other nodes."""
    return _kill_holder(context, smbd=False)


def check_ofd_locks(context: RunContext) -> Measurement:
    """Locks as smbd takes them exclude other nodes, and end with the process."""
    first, second, *_ = context.new_agents()
    file = context.create_file(first, "smbd", size=16)
    try:
        first.call("lock", file=file, smbd=True)
        for is_smbd in (True, False):
            if second.call("try_lock", file=file, smbd=is_smbd):
                raise CheckFailed(f"{second.node} gets a lock that belongs to an open file of {first.node}")
        return _kill_holder(context, smbd=True)
    except (StepFailed, CheckFailed) as error:
        raise CheckFailed(f"locks of open files (F_OFD_SETLK): {error}", advice=_PROCESS_LOCKS) from None


def _kill_holder(context: RunContext, *, smbd: bool) -> Measurement:
    holder, waiter, *_ = context.new_agents()
    file = context.create_file(holder, "killed", size=16)
    holder.call("lock", file=file, smbd=smbd)
    calls = waiter.submit("lock", file=file, limit_s=context.pace.timeout_s, smbd=smbd)
    context.pool.idle(_ENQUEUE_S)
    if calls.is_answered:
        raise CheckFailed(f"{waiter.node} gets a lock whose holder on {holder.node} is alive")
    killed_s = time.monotonic()
    try:
        context.pool.wait([holder.kill(), calls], context.pace.timeout_s + 2)
    except (StepFailed, StepTimeout):
        raise CheckFailed(
            f"the lock of a killed process is still held after {context.pace.timeout_s:g} s"
        ) from None
    return Measurement(f"free after {(time.monotonic() - killed_s) * 1000:.0f} ms")


TESTS: Final = (
    Test(
        "locks.exclusive",
        "exclusive locks, with all nodes competing",
        "two nodes write the same part of a file",
        check_exclusive,
        loops=1,
    ),
    Test("locks.shared", "shared locks", "a reader sees half of a change", check_shared),
    Test(
        "locks.ranges",
        "adjacent ranges",
        "programs wait for each other without need, or not at all",
        check_ranges,
    ),
    Test("locks.many", "locks on many files", "a busy server loses locks", check_many_files, fixed_s=1),
    Test(
        "locks.woken",
        "waiters are woken",
        "programs go on waiting although the lock is free",
        check_wakeup,
        fixed_s=0.8,
    ),
    Test(
        "locks.killed",
        "a killed holder",
        "a crashed program blocks a file for ever",
        check_killed_holder,
        fixed_s=0.4,
    ),
    Test(
        "locks.smbd",
        "locks of open files, as smbd takes them",
        "SMB and local programs ignore each other's locks, or a killed smbd blocks a file",
        check_ofd_locks,
        is_required=False,
        fixed_s=0.5,
    ),
)
