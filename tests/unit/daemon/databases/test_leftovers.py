# SPDX-License-Identifier: GPL-3.0-or-later
"""Programs that keep a volatile database of the last daemon open."""

from __future__ import annotations

import subprocess
import sys
from contextlib import contextmanager

import pytest

from ctdbpy.daemon.databases.leftovers import end_leftovers
from ctdbpy.store.databases import DatabaseKind, open_database, open_flags

_OPEN = """
import sys
from ctdbpy.store.tdb import Tdb
tdb = Tdb.open(sys.argv[1], flags=int(sys.argv[2]))
for key in sys.argv[3:]:
    tdb.store(key.encode(), b"value")
print(flush=True)
sys.stdin.read()
"""


@contextmanager
def program(path, kind, *keys):
    argv = [sys.executable, "-c", _OPEN, path, str(open_flags(kind, mutexes=True)), *keys]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield process


@pytest.mark.parametrize("kind", [DatabaseKind.VOLATILE, DatabaseKind.REPLICATED])
def test_only_programs_that_prevent_an_attach_are_killed(tmp_path, caplog, kind):
    with (
        program(tmp_path / "a.tdb.0", kind, "key") as first,
        program(tmp_path / "a.tdb.0", kind) as second,
        program(tmp_path / "empty.tdb.0", kind) as harmless,
        program(tmp_path / "a.tdb.1", kind, "key") as of_other_node,
    ):
        end_leftovers(tmp_path, 0, mutexes=True)
        assert [each.poll() for each in (first, second, harmless, of_other_node)] == [-9, -9, None, None]
        assert f"killed process {first.pid} (" in caplog.text
        open_database(tmp_path, "a.tdb", 0, kind).close()
