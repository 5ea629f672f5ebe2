# SPDX-License-Identifier: GPL-3.0-or-later
"""`db load` reads files from any editor, and names the changes that word processors and spreadsheets make."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from ctdbpy.cli.ctdbctl.db.records import parse_records
from ctdbpy.client.backups import write_backup
from ctdbpy.errors import CtdbpyError
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecordHeader
from tests.unit.cli.conftest import Run
from tests.unit.daemon.conftest import Daemon

PAIRS = [(b"key1", b"A"), ("clé".encode(), b"two words"), (b"gone", b"")]
TEXT = '"key1" "0x41"\n"clé"\t"two words"\n\n"gone" ""'


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode() + b"\n",
        TEXT.encode("utf-8-sig"),
        TEXT.replace("\n", "\r\n").encode(),
    ],
)
def test_a_file_is_read_in_any_encoding_of_an_editor(data: bytes) -> None:
    assert list(parse_records(data, "records")) == PAIRS


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (TEXT.encode("utf-16"), "'records:1': the file is UTF-16; save it as UTF-8"),
        (TEXT.encode("utf-16-le"), "'records:1': the file is UTF-16; save it as UTF-8"),
        (TEXT.encode("latin-1"), "'records:2': byte 0xe9 is not UTF-8; save the file as UTF-8"),
        ("“a” “b”".encode(), 'records:1: it is not "KEY" "VALUE"; “ is another kind of quote, write " there'),
        (b"'a' 'b'", "' is another kind of quote"),
        (b'"a","b"', 'records:1: it is not "KEY" "VALUE"; put only a blank between them, not \',\''),
        (b'"a" "b""c"', "write a text that has quotes in it as 0x and hexadecimal digits"),
        (b'"a" "b"\n"a"', 'records:2: it is not "KEY" "VALUE"'),
        (b'"a" "0xx"', "records:1: cannot use '0xx': these are not hexadecimal digits"),
    ],
)
def test_an_unreadable_line_is_named(data: bytes, reason: str) -> None:
    with pytest.raises(CtdbpyError) as refused:
        list(parse_records(data, "records"))
    assert reason in str(refused.value)
    assert "\n" not in str(refused.value)


@pytest.mark.release
def test_records_are_loaded_from_a_file_and_from_standard_input(
    run: Run, daemon: Daemon, tmp_path: Path
) -> None:
    file = tmp_path / "records"
    file.write_bytes(TEXT.encode("utf-8-sig"))
    assert run("db", "attach", "kept.tdb", "persistent", socket=daemon.socket).returncode == 0
    done = run("db", "load", "kept.tdb", str(file), socket=daemon.socket)
    assert (done.returncode, done.stdout) == (0, "3 records are stored in kept.tdb\n")
    file.write_bytes(TEXT.encode("latin-1"))
    done = run("db", "load", "kept.tdb", str(file), socket=daemon.socket)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert f"'{file}:2': byte 0xe9 is not UTF-8" in done.stderr


@pytest.mark.release
def test_a_backup_with_an_invalid_database_name_can_be_restored_under_another(
    run: Run, daemon: Daemon, tmp_path: Path
) -> None:
    file = str(tmp_path / "backup")
    with Tdb.in_memory() as tdb:
        tdb.store(b"key", RecordHeader(7, 0).pack() + b"value")
        write_backup(file, os.fsdecode(b"caf\xe9.tdb"), DbFlag.PERSISTENT, 1, tdb)
    done = run("db", "restore", file, "--yes", socket=daemon.socket)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert "it is not UTF-8" in done.stderr
    done = run("db", "restore", file, "--yes", "--to", "other.tdb", socket=daemon.socket)
    assert done.returncode == 0, done.stderr
    assert "value" in run("db", "get", "other.tdb", "key", socket=daemon.socket).stdout
