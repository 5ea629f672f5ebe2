# SPDX-License-Identifier: GPL-3.0-or-later
"""Every line of docs/reference/ctdb-commands.md works, in either spelling, on a cluster of three nodes."""

from __future__ import annotations

import contextlib
import io
import os
import re
import shlex
import subprocess
from pathlib import Path
from unittest import mock

import pytest

from ctdbpy.cli.compat.ctdb.table import COMMANDS
from ctdbpy.cli.ctdbctl.program import main
from tests.interop.clusters import clusters
from tests.interop.programs import in_process
from tests.unit.daemon.conftest import LIMIT_S, Daemon

_DOC = Path(__file__).resolve().parents[2] / "docs/reference/ctdb-commands.md"
_ADDRESSES = "192.0.2.9/24 lo\n192.0.2.10/24 lo\n"
#: Commands that Debian's program does not have yet.
_NEWER = {"pushrecord"}
#: Lines that are expected to fail.
_NO = {"process-exists", "process"}


def _rows() -> list[tuple[str, str]]:
    row = r"^\| `((?:ctdb|onnode) [^`]+)` \| `(ctdbctl [^`]+)` \|$"
    return re.findall(row, _DOC.read_text(), re.MULTILINE)


def _own_rows() -> list[str]:
    return re.findall(r"^\| `(ctdbctl [^`]+)` \| [^`]", _DOC.read_text(), re.MULTILINE)


class Place:
    """A cluster, and the folder in which its commands run."""

    def __init__(self, daemons: list[Daemon], folder: Path) -> None:
        self.daemons = daemons
        self._folder = folder
        folder.mkdir()
        script = daemons[0].base / "share" / "events" / "legacy" / "50.example.script"
        script.write_text("#!/bin/sh\n")
        script.chmod(0o755)
        (folder / "records.txt").write_text('"first" "1"\n"second" "0x32"\n')
        # Commands on nodes run here: the nodes are this machine.
        carrier = folder / "carrier"
        carrier.write_text('#!/bin/sh\nshift 2\nexec sh -c "$*"\n')
        carrier.chmod(0o755)
        self._environ = {
            "CTDB_TEST_MODE": "1",
            "CTDB_BASE": str(daemons[0].base),
            "CTDB_NATGW_HELPER": "/bin/true",
            "CTDB_LVS_HELPER": "/bin/true",
            "ONNODE_SSH": str(carrier),
        }

    def words(self, line: str) -> list[str]:
        # The kernel may give the manual's port to any connection. 61999 is no ephemeral port.
        line = line.replace(" 59999", " 61999")
        return shlex.split(line.replace("/var/lib/ctdb", str(self.daemons[0].base / "var")))

    def run_upstreams(self, line: str) -> tuple[int, str]:
        words = self.words(line)
        if words[1] in _NEWER:
            code, out, errors = in_process(words[1:], self._environ)
            return code, out + errors
        done = subprocess.run(
            words,
            cwd=self._folder,
            env={**os.environ, **self._environ},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * LIMIT_S,
            check=False,
        )
        return done.returncode, done.stdout + done.stderr

    def run_ours(self, line: str) -> tuple[int, str]:
        out, errors = io.StringIO(), io.StringIO()
        with (
            contextlib.chdir(self._folder),
            mock.patch.dict(os.environ, self._environ),
            contextlib.redirect_stdout(out),
            contextlib.redirect_stderr(errors),
        ):
            code = main(self.words(line)[1:])
        return code, out.getvalue() + errors.getvalue()


@pytest.fixture
def ours(tmp_path_factory):
    """A cluster for our spellings. Each test has its own, because the lines stop and ban nodes."""
    yield from _place(tmp_path_factory.mktemp("ours"))


@pytest.fixture
def upstreams(tmp_path_factory):
    """A cluster for upstream's spellings."""
    yield from _place(tmp_path_factory.mktemp("upstreams"))


def _place(base):
    with clusters([base / "nodes"], 3, _ADDRESSES) as (daemons,):
        yield Place(daemons, base / "folder")


def test_every_upstream_command_has_a_line() -> None:
    shown = {
        words[1] if words[1] not in ("-X",) else words[2] for words in (row[0].split() for row in _rows())
    }
    assert set(COMMANDS) - shown == set()


@pytest.mark.long
def test_new_commands_work(ours):
    assert ours.run_ours("ctdbctl db attach g_lock.tdb")[0] == 0
    lines = _own_rows()
    assert len(lines) >= 15
    failed = [f"{line}: {said}" for line in lines for code, said in [ours.run_ours(line)] if code]
    assert failed == []


@pytest.mark.release
def test_both_spellings_work(upstreams, ours):
    for theirs, own in _rows():
        no = int(theirs.split()[1] in _NO)
        code, said = upstreams.run_upstreams(theirs)
        assert code == no, f"{theirs}: {said}"
        code, said = ours.run_ours(own)
        assert code == no, f"{own}: {said}"
        asks_nothing = own.split()[1] == "ip" and "gateway" in own
        assert said or asks_nothing or "exec" in own, f"{own} says nothing"
