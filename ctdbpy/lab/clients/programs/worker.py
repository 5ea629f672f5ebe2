# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs programs step by step in a Linux client, each in a process of its own.

    worker.py FLAGS SIDE PAUSE_S PROGRAM:PROTOCOL:FOLDER…

FLAGS is a directory in which the lab makes a file for each phase of the run. Each step prints a `Step`
as a line of JSON. This is a program of its own that imports only the standard library, so it starts quickly.
"""

from __future__ import annotations

import errno
import fcntl
import itertools
import json
import os
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import ClassVar, Final, NamedTuple

#: All programs have made their first step; the event is going on; it is over; the programs have to end.
BEGUN, EVENT, OVER, STOP = "begun", "event", "over", "stop"
#: The client at the address that the event hits, one at another address, and one that only measures waits.
AFFECTED, OTHER, THIRD = "affected", "other", "third"
#: A program's folder has one of this name, and one for each side.
COMMON: Final = "common"
#: What tar and rsync copy: the files' names and sizes.
TREE: Final = {"empty": 0, "small": 300, "sub/page": 4096, "sub/text": 9000, "sub/large": 100_000}
#: What cp copies.
MANY_FILES: Final = {f"file{number}": 2000 for number in range(60)}
#: fio and dd fill their files with this.
PATTERN: Final = b"not-zero"
#: dd's `nocache` acts on whole multiples of this size.
DD_BLOCK_BYTES: Final = 128 << 10

_FIO_BLOCK_BYTES: Final = 16 << 10
_FIO_OPTIONS: Final = (
    # These shorten its start.
    *("--alloc-size=1024", "--max-jobs=2", "--clocksource=clock_gettime"),
    *("--output-format=terse", "--terse-version=3", "--status-interval=1"),
    *("--name=lab", "--thread", "--disk_util=0", "--create_on_open=1", "--fallocate=none", "--size=64m"),
    *("--rw=write", f"--bs={_FIO_BLOCK_BYTES}", "--direct=1", "--fsync=1", "--thinktime=500ms"),
    *(
        "--verify=pattern",
        f"--verify_pattern=0x{PATTERN.hex()}",
        "--verify_backlog=4",
        "--verify_state_save=0",
    ),
)
#: The index of that field in a line of fio's terse output.
_FIO_WRITTEN_KIB: Final = 46
#: sqlite3 waits this long for a database that the other client has locked.
_BUSY_TIMEOUT_S: Final = 120.0
_AFTER_ERROR_S: Final = 1.0
_FLAG_POLL_S: Final = 0.5
_ERROR_CHARS_MAX: Final = 200
_SOURCE: Final = os.path.expanduser("~/tree")
#: git's own upkeep would start a further process for each commit.
_GIT: Final = ("git", "-c", "user.name=lab", "-c", "user.email=lab@lab.test", "-c", "maintenance.auto=false")


class Step(NamedTuple):
    """`value`: what a step without an error has stored, for the program's check."""

    program: str
    protocol: str
    wait_s: float
    error: str
    value: str
    began_after_event: bool
    is_last: bool


class StepError(Exception):
    """A program has failed."""


class CannotRun(StepError):
    """A program does not work on this mount at all."""


class Program:
    """One program on one mount. It has the folder `own`, and shares the file `common` with the other client.

    Folders that several programs changed would slow all of them down, most of all by SMB.
    """

    sides: ClassVar[tuple[str, ...]] = (AFFECTED, OTHER)
    #: The time between two steps. None: PAUSE_S, but no time at the affected client during the event.
    pause_s: ClassVar[float | None] = None
    #: The part of a step that the program sleeps on purpose.
    sleeps_s: ClassVar[float] = 0.0

    def __init__(self, folder: str, side: str, has_flag: Callable[[str], bool]) -> None:
        self.folder = folder
        self.common, self.own = f"{folder}/{COMMON}/file", f"{folder}/{side}"
        self.side = side
        self.has_flag = has_flag

    def step(self, number: int) -> str:
        """Do the next piece of work, and return its `Step.value`."""
        raise NotImplementedError

    def finish(self) -> str:
        """Close what is open, and return a last `Step.value`."""
        return ""


class Git(Program):
    """Commits one file after the other. After an error it begins a new repository."""

    _repository: int | None = None

    def step(self, number: int) -> str:
        repository, self._repository = self._repository, None
        if repository is None:
            repository = number
            _run(*_GIT, "init", "--quiet", "--template=", f"{self.own}/{repository}")
        folder = f"{self.own}/{repository}"
        with open(f"{folder}/{number}", "wb") as file:
            file.write(content(str(number), 2000))
        _run(*_GIT, "-C", folder, "add", str(number))
        _run(*_GIT, "-C", folder, "commit", "--quiet", f"--message={number}")
        self._repository = repository
        return f"{repository} {number}"


class Sqlite(Program):
    """Both clients add rows to one database, and keep it open. This is the library of the program sqlite3."""

    pause_s = 1.0
    _database: sqlite3.Connection | None = None

    def step(self, number: int) -> str:
        if number == 0:
            self._try_alone()
        database, self._database = self._database, None
        try:
            if database is None:
                database = sqlite3.connect(self.common, timeout=_BUSY_TIMEOUT_S, isolation_level=None)
            database.executescript(
                "begin immediate; create table if not exists rows (name, data);"
                f"insert into rows values ('{self.side} {number}', randomblob(900)); commit"
            )
        except sqlite3.Error as error:
            if database is not None:
                database.close()
            raise StepError(f"{error.sqlite_errorname}: {error}") from None
        self._database = database
        return f"{self.side} {number}"

    def finish(self) -> str:
        if self._database is not None:
            self._database.close()
        return ""

    def _try_alone(self) -> None:
        try:
            with closing(sqlite3.connect(f"{self.own}/file", timeout=0, isolation_level=None)) as database:
                database.execute("create table rows (name)")
        except sqlite3.Error as error:
            kind = CannotRun if error.sqlite_errorcode == sqlite3.SQLITE_BUSY else StepError
            raise kind(f"{error}, even alone") from None


class Tar(Program):
    """Unpacks a small tree into a new folder."""

    def step(self, number: int) -> str:
        os.mkdir(f"{self.own}/{number}")
        _run("tar", "-xf", f"{_SOURCE}.tar", "-C", f"{self.own}/{number}")
        return str(number)


class Rsync(Program):
    """Copies a small tree into a new folder."""

    def step(self, number: int) -> str:
        _run("rsync", "-rt", f"{_SOURCE}/", f"{self.own}/{number}")
        return str(number)


class Cp(Program):
    """`cp -r` copies many small files into a new folder. Its mount is never idle meanwhile."""

    def step(self, number: int) -> str:
        _run("cp", "-r", f"{_SOURCE}-many", f"{self.own}/{number}")
        return str(number)


class Fio(Program):
    """Writes a file slowly with direct I/O, flushes each block, and verifies it.

    One process runs to the end, because fio starts slowly. A step lasts until its status shows a new block.
    """

    pause_s = 0.0
    sleeps_s = 1.0
    _process: subprocess.Popen[bytes] | None = None
    _file = _written_bytes = 0
    _messages = b""

    def step(self, number: int) -> str:
        if self._process is None:
            self._file, self._written_bytes, self._messages = number, 0, b""
            argv = ("fio", *_FIO_OPTIONS, f"--filename={self.own}/{number}")
            self._process = subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        assert self._process.stdout, "it is a pipe"
        for line in self._process.stdout:
            if not line.startswith(b"3;fio"):
                self._messages += line
            elif (written_bytes := int(line.split(b";")[_FIO_WRITTEN_KIB]) << 10) > self._written_bytes:
                self._written_bytes = written_bytes
                # The last block may not be flushed yet.
                return f"{self._file} {written_bytes - _FIO_BLOCK_BYTES}"
        status, self._process = self._process.wait(), None
        if status:
            raise StepError(self._messages.decode(errors="replace"))
        return ""

    def finish(self) -> str:
        if self._process is not None:
            self._process.terminate()
            self._process.communicate()
        return ""


class Dd(Program):
    """`dd conv=fsync` copies a stream that pauses during the event.

    `nocache` sends each block to the server without a flush, as Linux does by itself after 30 s.
    """

    pause_s = 1.0
    _process: subprocess.Popen[bytes] | None = None
    _file = _blocks = 0

    def step(self, number: int) -> str:
        if self.has_flag(EVENT):
            return ""
        if self._process is None:
            self._file, self._blocks = number, 0
            options = (
                f"bs={DD_BLOCK_BYTES}",
                "iflag=fullblock",
                "oflag=nocache",
                "conv=fsync",
                "status=none",
            )
            argv = ("dd", f"of={self.own}/{number}", *options)
            self._process = subprocess.Popen(argv, stdin=subprocess.PIPE, stderr=subprocess.PIPE)
        assert self._process.stdin, "it is a pipe"
        try:
            self._process.stdin.write(PATTERN * (DD_BLOCK_BYTES // len(PATTERN)))
            self._process.stdin.flush()
        except BrokenPipeError:
            return self.finish()
        self._blocks += 1
        return ""

    def finish(self) -> str:
        process, self._process = self._process, None
        if process is None:
            return ""
        errors = process.communicate()[1]
        if process.returncode:
            raise StepError(errors.decode(errors="replace"))
        return f"{self._file} {self._blocks}"


class Counter(Program):
    """Both clients wait for the flock of one file, and add 1 to its number."""

    pause_s = 1.0
    sleeps_s = 0.1

    def step(self, number: int) -> str:
        with open(os.open(self.common, os.O_RDWR | os.O_CREAT, 0o666), "r+b", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            count = int(os.pread(file.fileno(), 10, 0).strip(b"\0") or 0) + 1
            time.sleep(self.sleeps_s)
            os.pwrite(file.fileno(), b"%10d" % count, 0)
            os.fsync(file.fileno())
        return str(count)


class Holder(Program):
    """The affected client keeps a lock, and writes under it. The other client tries to get that lock."""

    pause_s = 1.0
    _descriptor: int | None = None
    _has_failed = False

    def step(self, number: int) -> str:
        if self.side != AFFECTED:
            return "stolen" if self.has_flag(BEGUN) and self._gets_lock() else ""
        if self._has_failed:
            return ""
        self._has_failed = True
        if self._descriptor is None:
            self._descriptor = os.open(self.common, os.O_RDWR | os.O_CREAT, 0o666)
            fcntl.lockf(self._descriptor, fcntl.LOCK_EX)
        os.pwrite(self._descriptor, b"%10d" % number, 0)
        os.fsync(self._descriptor)
        self._has_failed = False
        return ""

    def _gets_lock(self) -> bool:
        with open(os.open(self.common, os.O_RDWR | os.O_CREAT, 0o666), "r+b", buffering=0) as file:
            if not os.fstat(file.fileno()).st_size:
                return False  # The holder writes once it has the lock. Until then the lock is free.
            try:
                fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError as error:
                if error.errno in (errno.EAGAIN, errno.EACCES):
                    return False
                raise
            return not self.has_flag(STOP)


class Quiet(Program):
    """Keeps a file open for reading, and does nothing until the end."""

    sides = (AFFECTED,)
    pause_s = 1.0
    _descriptor: int | None = None

    def step(self, number: int) -> str:
        if self._descriptor is None:
            with open(f"{self.own}/file", "wb") as file:
                file.write(PATTERN)
            self._descriptor = os.open(f"{self.own}/file", os.O_RDONLY)
        return ""

    def finish(self) -> str:
        if self._descriptor is not None:
            os.posix_fadvise(self._descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            if os.read(self._descriptor, 100) != PATTERN:
                raise StepError("the open file has changed")
        return ""


class OpenProbe(Program):
    """A bystander opens and empties a file that no other client uses."""

    sides = (OTHER, THIRD)
    pause_s = 0.5

    def step(self, number: int) -> str:
        os.close(os.open(f"{self.own}/file", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o666))
        return ""


class LockProbe(Program):
    """A bystander locks and unlocks an open file that no other client uses."""

    sides = (OTHER, THIRD)
    pause_s = 0.5
    _descriptor: int | None = None

    def step(self, number: int) -> str:
        if self._descriptor is None:
            self._descriptor = os.open(f"{self.own}/file", os.O_RDWR | os.O_CREAT, 0o666)
        fcntl.lockf(self._descriptor, fcntl.LOCK_EX)
        fcntl.lockf(self._descriptor, fcntl.LOCK_UN)
        return ""


PROGRAMS: Final[dict[str, type[Program]]] = {
    "git": Git,
    "sqlite3": Sqlite,
    "tar": Tar,
    "rsync": Rsync,
    "cp": Cp,
    "fio": Fio,
    "dd": Dd,
    "counter": Counter,
    "holder": Holder,
    "quiet": Quiet,
    "open": OpenProbe,
    "lock": LockProbe,
}


def content(name: str, size: int) -> bytes:
    """Return what the file with this name has to hold."""
    return (f"{name}\n".encode() * size)[:size]


def main() -> None:
    """Run the programs of the command line until the flag `STOP` is set."""
    flags, side, pause_s, *jobs = sys.argv[1:]
    print(os.getpgrp(), flush=True)
    if not os.path.exists(f"{_SOURCE}.tar"):
        _make_source()
    for job in jobs:
        name, protocol, folder = job.split(":")
        if os.fork() == 0:
            program = PROGRAMS[name](f"{folder}/{name}", side, lambda flag: os.path.exists(f"{flags}/{flag}"))
            _work(program, name, protocol, float(pause_s))
            os._exit(0)
    for _ in jobs:
        os.wait()


def _work(program: Program, name: str, protocol: str, pause_s: float) -> None:
    def report(action: Callable[[], str], is_last: bool) -> Step:
        began_s, value, problem = time.monotonic(), "", ""
        began_after_event = program.has_flag(OVER)
        try:
            value = action()
        except (OSError, StepError, ValueError) as error:
            problem = " ".join(str(error).split()).replace(f"{program.folder}/", "")
            problem = problem[:_ERROR_CHARS_MAX] or "it has failed without a message"
            is_last |= isinstance(error, CannotRun)
        wait_s = max(0.0, time.monotonic() - began_s - program.sleeps_s)
        step = Step(name, protocol, round(wait_s, 2), problem, value, began_after_event, is_last)
        os.write(1, json.dumps(step).encode() + b"\n")
        return step

    for number in itertools.count():
        step = report(partial(program.step, number), False)
        if step.is_last:
            return
        if step.error:
            time.sleep(_AFTER_ERROR_S)
        _pause(program, pause_s, step)
        if program.has_flag(STOP):
            break
    report(program.finish, True)


def _pause(program: Program, pause_s: float, last: Step) -> None:
    """Wait until the next step is due.

    To save CPU time, a program without a pause of its own makes only one step before the others have begun,
    and only one after the event. But the event has to meet requests that are under way.
    """
    if program.pause_s is not None:
        time.sleep(program.pause_s)
        return
    until_s = time.monotonic() + pause_s
    while not program.has_flag(STOP):
        if program.has_flag(OVER):
            is_due = bool(last.error) or not last.began_after_event
        elif program.side == AFFECTED and program.has_flag(EVENT):
            is_due = True
        else:
            is_due = time.monotonic() >= until_s and program.has_flag(BEGUN)
        if is_due:
            return
        time.sleep(_FLAG_POLL_S)


def _make_source() -> None:
    for folder, files in ((_SOURCE, TREE), (f"{_SOURCE}-many", MANY_FILES)):
        for name, size in files.items():
            with suppress(FileExistsError):
                os.makedirs(os.path.dirname(f"{folder}/{name}"))
            with open(f"{folder}/{name}", "wb") as file:
                file.write(content(name, size))
    _run("tar", "-cf", f"{_SOURCE}.tar", "-C", _SOURCE, *os.listdir(_SOURCE))


def _run(*argv: str) -> None:
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode:
        raise StepError(done.stderr.decode(errors="replace") or f"exit code {done.returncode}")


if __name__ == "__main__":
    main()
