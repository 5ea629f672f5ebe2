# SPDX-License-Identifier: GPL-3.0-or-later
"""Small programs of upstream's package that ours replaces: the same answers as Debian's."""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.records import RecordHeader

LIMIT_S: Final = 30.0
DEBIANS_LOCK: Final = "/usr/libexec/ctdb/ctdb_mutex_fcntl_helper"


def both(program: str, *arguments: str, directory: Path) -> list[tuple[int, str, str]]:
    """Exit codes and output of Debian's program and ours."""
    ended = []
    for command in ([program], [sys.executable, "-c", _OURS.format(program)]):
        done = subprocess.run(
            [*command, *arguments],
            cwd=directory,
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
        ended.append((done.returncode, done.stdout, done.stderr))
    return ended


_OURS: Final = "import sys; from ctdbpy.cli.compat.{0} import main; sys.exit(main())"


@pytest.fixture
def files(tmp_path: Path) -> Path:
    with Tdb.open(tmp_path / "in.tdb.0") as tdb:
        tdb.store(b"key\0", RecordHeader(7, 2, 0, 0x10001).pack() + b'va"l\\ue\x00\xff')
        tdb.store(b"deleted", RecordHeader(8, 1, 0, 0).pack())
    with Tdb.open(tmp_path / "plain.tdb") as tdb:
        tdb.store(b"name", b"value")
        tdb.store(b"nothing", b"")
    return tmp_path


@pytest.mark.release
@pytest.mark.parametrize(
    "options",
    ["", "-p", "-e", "-p -e", "-s0", "-s32 -p", "-S4", "-s7", "-x"],
    ids=lambda text: text or "plain",
)
def test_a_file_is_dumped_as_debians_ltdbtool_does(files: Path, options: str) -> None:
    debians, ours = both("ltdbtool", *options.split(), "dump", "in.tdb.0", directory=files)
    assert ours[:2] == debians[:2]


@pytest.mark.release
def test_a_record_without_a_header_hides_no_other(files: Path) -> None:
    """Debian's ltdbtool stops at such a record."""
    with Tdb.open(files / "in.tdb.0") as tdb:
        for number in range(20):
            tdb.store(b"short%d" % number, b"abc")
    ours = both("ltdbtool", "dump", "in.tdb.0", directory=files)[1]
    assert "key(4) = " in ours[1]
    assert ours[2].count("Value too short to contain a ctdb header") == 20


@pytest.mark.release
@pytest.mark.parametrize("options", ["-s0", "-s0 -e", "-o0", "-o32", "-s32 -o64"])
def test_a_file_is_converted_as_debians_ltdbtool_does(files: Path, options: str) -> None:
    source = "plain.tdb" if "-s0" in options else "in.tdb.0"
    made: list[list[tuple[bytes, bytes]]] = []
    for command in (["ltdbtool"], [sys.executable, "-c", _OURS.format("ltdbtool")]):
        target = files / f"out{len(made)}.tdb"
        convert = [*command, *options.split(), "convert", source, str(target)]
        subprocess.run(convert, cwd=files, timeout=LIMIT_S, check=True, stderr=subprocess.DEVNULL)
        again = subprocess.run(convert, cwd=files, timeout=LIMIT_S, check=False, stderr=subprocess.DEVNULL)
        assert again.returncode == 255, "no file is written over"
        with Tdb.open(target, open_flags=os.O_RDONLY) as tdb:
            made.append(sorted(tdb.traverse()))
    assert made[0] == made[1]
    assert made[0]


@contextmanager
def locker(command: list[str], path: Path) -> Iterator[tuple[subprocess.Popen[bytes], bytes]]:
    """Start a lock program. Returns it and its first output."""
    with subprocess.Popen([*command, str(path)], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            assert select.select([process.stdout], [], [], LIMIT_S)[0]
            yield process, os.read(process.stdout.fileno(), 1)
        finally:
            process.kill()


OURS_LOCK: Final = [sys.executable, "-m", "ctdbpy.system.lock_programs", "fcntl"]


@pytest.mark.release
@pytest.mark.parametrize("first", [OURS_LOCK, [DEBIANS_LOCK]], ids=["ours", "debians"])
@pytest.mark.parametrize("second", [OURS_LOCK, [DEBIANS_LOCK]], ids=["ours", "debians"])
def test_lock_programs_keep_each_other_out(tmp_path: Path, first: list[str], second: list[str]) -> None:
    path = tmp_path / "lock"
    with locker(first, path) as (holder, said):
        assert said == b"0"
        with locker(second, path) as (_other, said_second):
            assert said_second == b"1"
        holder.send_signal(signal.SIGTERM)
        assert holder.wait(LIMIT_S) in (0, -signal.SIGTERM)
    with locker(second, path) as (_other, said):
        assert said == b"0"


@pytest.mark.release
def test_a_lock_program_ends_with_its_parent(tmp_path: Path) -> None:
    path = tmp_path / "lock"
    # The shell starts it, reads that the lock is held, and ends without telling it.
    heard = subprocess.run(
        [
            "sh",
            "-c",
            f'"$@" >{tmp_path}/said & until [ -s {tmp_path}/said ]; do :; done',
            "sh",
            *OURS_LOCK,
            path,
        ],
        timeout=LIMIT_S,
        check=False,
    )
    assert heard.returncode == 0

    def is_free():
        with locker(OURS_LOCK, path) as (_other, said):
            return said == b"0"

    wait_until("the lock is free", is_free, timeout_s=LIMIT_S)


@pytest.mark.release
def test_a_lock_program_reports_a_lock_that_it_cannot_take(tmp_path: Path) -> None:
    done = subprocess.run(
        [*OURS_LOCK, str(tmp_path / "missing" / "lock")],
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )
    assert done.stdout == "3"
    assert "mount the cluster file system" in done.stderr


@pytest.mark.release
def test_two_processes_see_each_others_locks_and_writes(tmp_path: Path) -> None:
    """Debian's ping_pong and ours run together: each of them increments every byte."""
    path = str(tmp_path / "ring")
    commands = (["ping_pong"], [sys.executable, "-c", _OURS.format("ping_pong")])
    players = [subprocess.Popen([*each, "-rwc", path, "3"], stdout=subprocess.PIPE) for each in commands]
    try:
        for player in players:
            assert player.stdout is not None
            heard = b""
            while b"data increment = 2" not in heard:
                assert select.select([player.stdout], [], [], LIMIT_S)[0], heard
                data = os.read(player.stdout.fileno(), 4096)
                assert data, heard
                heard += data
    finally:
        for player in players:
            player.kill()
            player.communicate()
