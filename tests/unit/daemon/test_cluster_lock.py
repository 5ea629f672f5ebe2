# SPDX-License-Identifier: GPL-3.0-or-later
"""The processes of the cluster lock: real files, real programs, and Debian's helper on the same file."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import pytest

from ctdbpy.config.schema.cluster_lock import local_mount_of
from ctdbpy.config.schema.mounts import Mount
from ctdbpy.core.effects import AcquireLock, WriteLockValue
from ctdbpy.core.inputs import Input, LockAnswered, LockLost, LockOutcome, LockStalled, LockValueWritten
from ctdbpy.daemon import cluster_lock
from ctdbpy.daemon.cluster_lock import ClusterLocks
from ctdbpy.daemon.loop.tasks import Tasks
from ctdbpy.host.process.children import Children
from ctdbpy.wire.constants import INVALID_GENERATION
from tests.unit.daemon.conftest import command_of, is_alive, wait_until

LIMIT_S = 30.0
HELD = LockOutcome.HELD
CONTENDED = LockOutcome.CONTENDED
DEBIAN = "/usr/libexec/ctdb/ctdb_mutex_fcntl_helper"

needs_debian = pytest.mark.skipif(not os.path.exists(DEBIAN), reason="Debian's ctdb is not installed")


class Locks:
    """A `ClusterLocks` with short limits, its inputs for the core, and its log."""

    def __init__(self, lock: str, **limits: float) -> None:
        self.said: asyncio.Queue[Input] = asyncio.Queue()
        self.logged: list[str] = []
        self.crashes: list[BaseException] = []
        self.children = Children()
        self.tasks = Tasks(lambda _name, error: self.crashes.append(error))
        self.locks = ClusterLocks(
            lock,
            self.children,
            self.said.put_nowait,
            self.logged.append,
            self.tasks.spawn,
            **(dict.fromkeys(("slow_s", "hang_s", "stall_s", "lease_s"), LIMIT_S) | limits),
        )
        self.last = 0

    async def hear(self) -> Input:
        async with asyncio.timeout(LIMIT_S):
            return await self.said.get()

    async def attempt(self, *, only_look: bool = False) -> LockAnswered:
        self.last += 1
        self.locks.acquire(AcquireLock(self.last, only_look))
        answer = await self.hear()
        assert isinstance(answer, LockAnswered)
        assert answer.attempt == self.last
        return answer

    async def outcome(self, *, only_look: bool = False) -> LockOutcome:
        return (await self.attempt(only_look=only_look)).outcome

    async def held_soon(self) -> None:
        """Try until the other process has released the lock, and this node has taken it."""
        async with asyncio.timeout(LIMIT_S):
            while await self.outcome() is not HELD:
                pass

    async def lost(self) -> str:
        loss = await self.hear()
        assert isinstance(loss, LockLost)
        assert loss.attempt == self.last
        return loss.reason

    def drop(self) -> None:
        self.locks.release(self.last)

    async def until(self, claim: Callable[[], object]) -> None:
        """Wait until the claim holds, while the loop runs."""
        async with asyncio.timeout(LIMIT_S):
            while not claim():
                with suppress(TimeoutError):
                    async with asyncio.timeout(0.01):
                        await asyncio.Event().wait()

    async def nothing_is_left(self) -> None:
        await self.until(lambda: not self.children.running)


def with_locks(body: Callable[..., Awaitable[None]], *made: Locks | Callable[[], Locks]) -> None:
    """Run `body` with these locks, and check that no process is left."""

    async def bounded() -> None:
        every = [each() if callable(each) else each for each in made]
        try:
            async with asyncio.timeout(2 * LIMIT_S):
                await body(*every)
        finally:
            for each in every:
                each.locks.stop()
                each.tasks.cancel_all()
                assert await each.children.terminate_all(grace_s=0) == ()
                assert not each.crashes

    asyncio.run(bounded())


def with_file(path: Path, body: Callable[..., Awaitable[None]], nodes: int = 1, **limits: float) -> None:
    """Run `body` with the locks of this many nodes on one file."""
    with_locks(body, *[lambda: Locks(str(path), **limits) for _ in range(nodes)])


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "a lock"


def holder_of(path: Path) -> int:
    """Pid of the process that holds the lock on the first byte, 0 if there is none."""
    inode = path.stat().st_ino
    for line in Path("/proc/locks").read_text().splitlines():
        fields = line.split()
        if "->" not in fields and fields[5].endswith(f":{inode}") and fields[6] == "0":
            return int(fields[4])
    return 0


def mode_of(path: Path) -> int:
    return path.stat().st_mode & 0o777


def exists(path: Path) -> bool:
    return path.exists()


def children_of(pid: int) -> list[int]:
    return [int(each) for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


# -- a file ------------------------------------------------------------------------------------------


def test_a_file_is_locked_until_it_is_dropped(path: Path) -> None:
    async def body(one: Locks, other: Locks) -> None:
        assert await one.outcome() is HELD
        assert mode_of(path) == 0o600
        assert holder_of(path) in [child.pid for child in one.children.running]
        assert await other.outcome() is CONTENDED
        one.drop()
        await other.held_soon()
        assert await one.outcome() is CONTENDED
        assert one.said.empty()

    with_file(path, body, nodes=2)


def test_a_released_lock_can_be_taken_again_at_once(path: Path) -> None:
    async def body(one: Locks) -> None:
        for _ in range(10):
            assert await one.outcome() is HELD
            one.drop()

    with_file(path, body)


def test_a_helper_that_was_started_before_takes_the_lock(path: Path) -> None:
    async def body(one: Locks) -> None:
        one.locks.start()
        (child,) = one.children.running
        assert await one.outcome(only_look=True) is HELD, "the file is made, and nobody has it"
        assert await one.outcome() is HELD
        assert holder_of(path) == child.pid
        # Another helper is started for the next attempt.
        await one.until(lambda: len(one.children.running) == 2)

    with_file(path, body)


def test_a_failed_attempt_keeps_its_helper_for_the_next(path: Path) -> None:
    async def body(one: Locks, other: Locks) -> None:
        assert await one.outcome() is HELD
        other.locks.start()
        (child,) = other.children.running
        for _ in range(3):
            assert await other.outcome() is CONTENDED
        assert [each.pid for each in other.children.running] == [child.pid]

    with_file(path, body, nodes=2)


def test_a_look_reports_whether_the_lock_is_free_and_does_not_take_it(path: Path) -> None:
    async def body(one: Locks, other: Locks) -> None:
        # The file is created if it is missing. So it is not the file that another node has locked.
        assert await other.outcome(only_look=True) is HELD
        assert holder_of(path) == 0
        assert await one.outcome() is HELD
        assert await other.outcome(only_look=True) is CONTENDED

    with_file(path, body, nodes=2)


def test_removing_the_file_loses_the_lock(path: Path) -> None:
    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        os.unlink(path)
        assert await one.lost() == f"cannot open lock file '{path}' any more: No such file or directory"
        assert await one.outcome() is HELD
        assert exists(path)

    with_file(path, body)


def test_replacing_the_file_loses_the_lock(path: Path) -> None:
    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        fresh = path.with_name("fresh")
        fresh.touch()
        fresh.rename(path)
        assert "is another file now" in await one.lost()

    with_file(path, body)


def test_moving_the_directory_loses_the_lock_and_creates_no_new_one(tmp_path: Path) -> None:
    directory = tmp_path / "clusterfs"
    directory.mkdir()

    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        directory.rename(tmp_path / "elsewhere")
        assert "any more" in await one.lost()
        answer = await one.attempt()
        assert answer.outcome is LockOutcome.ERROR
        assert f"there is no directory '{directory}'; mount the cluster file system" in answer.text
        (tmp_path / "elsewhere").rename(directory)
        await one.held_soon()

    with_file(directory / "lock", body)


def test_an_error_on_opening_the_file_is_reported(tmp_path: Path) -> None:
    async def body(one: Locks) -> None:
        answer = await one.attempt()
        assert answer.outcome is LockOutcome.ERROR
        # Root may open any file, but not a directory for writing.
        assert answer.text == f"cannot open lock file '{tmp_path}': {os.strerror(errno.EISDIR)}"

    with_file(tmp_path, body)


def test_a_hanging_file_system_loses_the_lock(path: Path) -> None:
    async def body(one: Locks, other: Locks) -> None:
        assert await one.outcome() is HELD
        holder = holder_of(path)
        await one.until(lambda: children_of(holder))
        (checker,) = children_of(holder)
        # A stopped process looks like one that waits for a dead file system: it does not answer.
        os.kill(checker, signal.SIGSTOP)
        assert await one.lost() == f"the file system of '{path}' has not answered for 0.5 s"
        await other.held_soon()
        wait_until(lambda: not is_alive(checker), "the process that hangs is gone")

    with_file(path, body, nodes=2, hang_s=0.5)


def test_a_check_that_another_nodes_lock_blocks_counts_as_a_hanging_file_system(path: Path) -> None:
    path.touch()

    async def body(one: Locks) -> None:
        with path.open("r+b") as file:
            fcntl.lockf(file, fcntl.LOCK_EX, 1, 1)
            assert await one.outcome() is HELD
            assert "has not answered" in await one.lost()

    with_file(path, body, hang_s=0.5)


def test_a_file_system_that_hangs_for_a_while_is_reported_and_the_lock_stays_held(path: Path) -> None:
    path.touch()

    async def body(one: Locks, other: Locks) -> None:
        with path.open("r+b") as file:
            # The helper's check waits for this byte, as it would for a file system that hangs.
            fcntl.lockf(file, fcntl.LOCK_EX, 1, 1)
            assert await one.outcome() is HELD
            assert await one.hear() == LockStalled(1, is_stalled=True)
            assert await other.outcome() is CONTENDED
        assert await one.hear() == LockStalled(1, is_stalled=False)
        assert await other.outcome() is CONTENDED

    with_file(path, body, nodes=2, slow_s=0.2)


def test_the_next_holder_reads_the_last_value(path: Path) -> None:
    async def body(one: Locks, other: Locks) -> None:
        assert (await one.attempt()).value == INVALID_GENERATION
        for generation in (4_000_000_000, 7):
            one.locks.write_value(WriteLockValue(1, generation))
            assert await one.hear() == LockValueWritten(1)
        assert await other.outcome() is CONTENDED
        one.drop()
        while (answer := await other.attempt()).outcome is not HELD:
            pass
        assert answer.value == 7

    with_file(path, body, nodes=2)


def test_a_file_with_other_content_has_no_value(path: Path) -> None:
    path.write_text("do not remove this file\n")

    async def body(one: Locks) -> None:
        answer = await one.attempt()
        assert (answer.outcome, answer.value) == (HELD, None)

    with_file(path, body)


def test_the_disk_of_the_lock_is_never_guessed(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """While the lookup of the mount hangs, the attempt hangs. A later attempt has a lookup of its own."""
    disk = str(local_mount_of(str(path)) or "")
    late = Mount("/late", "ext4", "/dev/late")
    began, may_end = threading.Event(), threading.Event()

    def hanging(_lock: str) -> Mount:
        began.set()
        may_end.wait(LIMIT_S)
        return late

    async def body(one: Locks, other: Locks) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(cluster_lock, "mount_of", hanging)
            one.locks.acquire(AcquireLock(1))
            await one.until(began.is_set)
        try:
            assert await other.attempt() == LockAnswered(1, HELD, "", disk, INVALID_GENERATION)
            # The spare helper is started a second later. A timeout of the lookup would be over by then.
            await other.until(lambda: len(other.children.running) == 2)
            assert one.said.empty()
        finally:
            may_end.set()
        assert await one.hear() == LockAnswered(1, CONTENDED, "", str(late))
        one.last = 1
        assert (await one.attempt(only_look=True)).disk == disk

    with_file(path, body, nodes=2)


def test_the_death_of_the_checker_loses_the_lock(path: Path) -> None:
    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        holder = holder_of(path)
        await one.until(lambda: children_of(holder))
        os.kill(children_of(holder)[0], signal.SIGKILL)
        assert "the process that checks" in await one.lost()

    with_file(path, body)


def test_the_death_of_the_holder_loses_the_lock(path: Path) -> None:
    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        holder = holder_of(path)
        os.kill(holder, signal.SIGKILL)
        assert await one.lost() == f"its helper (process {holder}) has ended"
        assert await one.outcome() is HELD

    with_file(path, body)


@pytest.mark.release
def test_a_stalled_daemon_loses_the_lock(path: Path) -> None:
    async def body(one: Locks, other: Locks) -> None:
        one.locks.set_limits({"StallLimit": 3100, "PauseTolerance": 0})
        assert await one.outcome() is HELD
        later_s = time.monotonic() + 4.0
        await one.until(lambda: time.monotonic() > later_s)
        assert await other.outcome() is CONTENDED
        # `wait_until` blocks the loop, and with it the pings to the helper.
        wait_until(lambda: holder_of(path) == 0, "the lock is free")
        assert "has been stalled for 3.6 s" in await one.lost()

    with_file(path, body, nodes=2)


def test_a_new_stall_limit_applies_to_a_lock_that_is_held(path: Path) -> None:
    async def body(one: Locks) -> None:
        one.locks.set_limits({"StallLimit": 600_000, "PauseTolerance": 0})
        assert await one.outcome() is HELD
        one.locks.set_limits({"StallLimit": 1100, "PauseTolerance": 0})
        one.locks._ping()
        wait_until(lambda: holder_of(path) == 0, "the lock is free")
        assert "has been stalled for 1.6 s" in await one.lost()

    with_file(path, body)


def test_a_hanging_attempt_can_be_cancelled_and_does_not_block_the_next(path: Path) -> None:
    async def body(one: Locks) -> None:
        one.locks.start()
        (child,) = one.children.running
        os.kill(child.pid, signal.SIGSTOP)
        one.locks.acquire(AcquireLock(1))
        one.locks.release(1)
        one.last = 1
        assert await one.outcome() is HELD
        assert not is_alive(child.pid)
        assert one.said.empty()

    with_file(path, body)


def test_a_helper_that_ends_before_it_answers_is_an_error(path: Path) -> None:
    async def body(one: Locks) -> None:
        one.locks.start()
        (child,) = one.children.running
        os.kill(child.pid, signal.SIGSTOP)
        one.locks.acquire(AcquireLock(1))
        os.kill(child.pid, signal.SIGKILL)
        answer = await one.hear()
        assert answer == LockAnswered(1, LockOutcome.ERROR, f"its helper (process {child.pid}) has ended")

    with_file(path, body)


def test_an_idle_helper_that_dies_is_replaced_when_it_is_needed(path: Path) -> None:
    async def body(one: Locks) -> None:
        one.locks.start()
        os.kill(one.children.running[0].pid, signal.SIGKILL)
        await one.until(lambda: one.logged)
        assert "while it waited for work" in one.logged[0]
        assert await one.outcome() is HELD

    with_file(path, body)


def test_stopping_releases_the_lock(path: Path) -> None:
    async def body(one: Locks, other: Locks) -> None:
        one.locks.start()
        assert await one.outcome() is HELD
        one.locks.stop()
        await other.held_soon()
        await one.nothing_is_left()

    with_file(path, body, nodes=2)


def test_the_lock_ends_with_the_daemon(path: Path) -> None:
    program = textwrap.dedent("""
        import asyncio, sys
        from tests.unit.daemon.test_cluster_lock import Locks

        async def body():
            one = Locks(sys.argv[1])
            print((await one.attempt()).outcome.name, flush=True)
            await asyncio.sleep(60)

        asyncio.run(body())
        """)
    argv = [sys.executable, "-c", program, str(path)]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as wanting:
        try:
            assert wanting.stdout is not None
            assert wanting.stdout.readline() == "HELD\n"
            holder = holder_of(path)
            wait_until(lambda: children_of(holder), "the holder checks")
            (checker,) = children_of(holder)
        finally:
            wanting.kill()
    wait_until(lambda: holder_of(path) == 0, "the lock is free", 5)
    wait_until(lambda: not is_alive(holder) and not is_alive(checker), "nothing is left", 5)


# -- beside Debian's helper --------------------------------------------------------------------------


@needs_debian
def test_debians_helper_excludes_ours(path: Path) -> None:
    both = path.with_name("lock")

    async def body(one: Locks, debian: Locks) -> None:
        assert await debian.outcome() is HELD
        assert command_of(holder_of(both)).startswith(DEBIAN)
        assert await one.outcome() is CONTENDED
        assert await one.outcome(only_look=True) is CONTENDED
        debian.drop()
        await one.held_soon()

    with_locks(body, lambda: Locks(str(both)), lambda: Locks(f"!{DEBIAN} {both}"))


@needs_debian
def test_our_helper_excludes_debians(path: Path) -> None:
    async def body(one: Locks, debian: Locks) -> None:
        assert await one.outcome() is HELD
        assert await debian.outcome() is CONTENDED
        assert await debian.outcome(only_look=True) is CONTENDED
        one.drop()
        await debian.held_soon()
        assert await one.outcome() is CONTENDED

    both = path.with_name("lock")
    with_locks(body, lambda: Locks(str(both)), lambda: Locks(f"!{DEBIAN} {both}"))


# -- a program ---------------------------------------------------------------------------------------


def program(tmp_path: Path, text: str) -> str:
    """A cluster lock that runs this shell script with the arguments `a`, `b` and `c`."""
    script = tmp_path / "helper.sh"
    script.write_text(f"#!/bin/sh\n{textwrap.dedent(text)}")
    script.chmod(0o755)
    return f"!{script}  a\tb c"


@pytest.mark.parametrize(
    ("text", "outcome", "says"),
    [
        ("printf 1", CONTENDED, ""),
        ("echo 2", LockOutcome.TIMEOUT, ""),
        ("echo no key >&2; printf 3", LockOutcome.ERROR, "no key"),
        ("printf x; exec sleep 60", LockOutcome.ERROR, "answers 'x', not 0 to 3"),
        ("echo no service >&2", LockOutcome.ERROR, "has ended no service"),
    ],
)
def test_a_program_answers_with_a_character(
    tmp_path: Path, text: str, outcome: LockOutcome, says: str
) -> None:
    lock = program(tmp_path, text)

    async def body(one: Locks) -> None:
        answer = await one.attempt()
        assert answer.outcome is outcome
        assert says in answer.text
        await one.nothing_is_left()

    with_locks(body, lambda: Locks(lock))


def test_a_programs_command_is_split_at_blanks_and_its_errors_are_logged(tmp_path: Path) -> None:
    lock = program(tmp_path, 'echo "$# $3" >&2\nprintf 1\n')

    async def body(one: Locks) -> None:
        assert await one.outcome() is CONTENDED
        assert one.logged == ["cluster lock: 3 c"]

    with_locks(body, lambda: Locks(lock))


def test_a_program_is_asked_to_end_and_may_clean_up(tmp_path: Path) -> None:
    farewell = f"echo tidying up; echo tidying up >&2; echo bye > {tmp_path}/bye; exit"
    lock = program(tmp_path, f"trap '{farewell}' TERM\nprintf 0\nwhile :; do sleep 0.1; done")

    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        one.drop()
        await one.nothing_is_left()
        assert (tmp_path / "bye").read_text() == "bye\n"
        assert one.said.empty()

    with_locks(body, lambda: Locks(lock))


def test_a_program_may_take_as_long_as_a_lease_to_release_the_lock(tmp_path: Path) -> None:
    farewell = f"sleep 1.5; echo bye > {tmp_path}/bye; exit"
    lock = program(tmp_path, f"trap '{farewell}' TERM\nprintf 0\nwhile :; do sleep 0.1; done")

    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        # Also when the daemon ends, and ends all processes that it has started.
        one.locks.stop()
        assert await one.children.terminate_all(grace_s=0) == ()
        assert (tmp_path / "bye").read_text() == "bye\n"

    with_locks(body, lambda: Locks(lock))


def test_a_program_that_does_not_end_is_killed(tmp_path: Path) -> None:
    lock = program(tmp_path, "trap '' TERM\nprintf 0\nwhile :; do sleep 0.1; done")

    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        one.drop()
        # The next attempt waits for the program, because it may still hold the lock.
        assert await one.outcome() is HELD
        assert len(one.children.running) == 1

    with_locks(body, lambda: Locks(lock, lease_s=0.3))


def test_the_end_of_a_program_loses_the_lock(tmp_path: Path) -> None:
    lock = program(
        tmp_path, f"printf 0\nwhile [ ! -e {tmp_path}/end ]; do sleep 0.02; done; echo lease over >&2"
    )

    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        (tmp_path / "end").touch()
        assert "has ended lease over" in await one.lost()

    with_locks(body, lambda: Locks(lock))


def test_a_program_has_ended_even_if_its_children_still_run(tmp_path: Path) -> None:
    lock = program(tmp_path, f"sleep 60 &\nprintf 0\nwhile [ ! -e {tmp_path}/end ]; do sleep 0.02; done")

    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        (tmp_path / "end").touch()
        assert "has ended" in await one.lost()

    with_locks(body, lambda: Locks(lock))


def test_a_program_that_never_answers_can_be_cancelled(tmp_path: Path) -> None:
    lock = program(tmp_path, f"[ -e {tmp_path}/go ] && printf 1\nexec sleep 60")

    async def body(one: Locks) -> None:
        one.locks.acquire(AcquireLock(1))
        await one.until(lambda: any("sleep" in command_of(each.pid) for each in one.children.running))
        one.drop()
        one.locks.release(1)
        (tmp_path / "go").touch()
        one.last = 1
        assert await one.outcome() is CONTENDED

    with_locks(body, lambda: Locks(lock))


def test_a_program_looks_by_taking_the_lock_and_releasing_it_at_once(tmp_path: Path) -> None:
    lock = program(tmp_path, "printf 0\nexec sleep 60")

    async def body(one: Locks) -> None:
        assert await one.outcome(only_look=True) is HELD
        await one.nothing_is_left()
        assert one.said.empty()

    with_locks(body, lambda: Locks(lock))


@pytest.mark.parametrize(
    ("lock", "says"),
    [("! \t", "there is no program after the '!'"), ("!/no/such/helper x", "there is no such program")],
)
def test_a_program_that_cannot_be_run_is_reported(lock: str, says: str) -> None:
    async def body(one: Locks) -> None:
        answer = await one.attempt()
        assert answer.outcome is LockOutcome.ERROR
        assert says in answer.text

    with_locks(body, lambda: Locks(lock))


def test_a_program_with_much_output_does_not_fill_the_log(tmp_path: Path) -> None:
    lock = program(tmp_path, f"{shutil.which('seq')} 1 5000 >&2\nprintf 0\nexec sleep 60")

    async def body(one: Locks) -> None:
        assert await one.outcome() is HELD
        await one.until(lambda: len(one.logged) == 100)
        assert await one.outcome(only_look=True) is HELD

    with_locks(body, lambda: Locks(lock))
