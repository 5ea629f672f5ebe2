# SPDX-License-Identifier: GPL-3.0-or-later
"""The questions of `cluster init` on a terminal, and its refusals. tests/cluster makes a cluster with it."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from tests.unit.cli.conftest import Run
from tests.unit.daemon.conftest import LIMIT_S, own_network


def answer(base: Path, answers: list[str]) -> tuple[int, str]:
    """Run the command on a terminal, and answer its questions. Returns its exit code and the screen."""
    ours, theirs = pty.openpty()
    environ = {**os.environ, "CTDB_TEST_MODE": "1", "CTDB_BASE": str(base)}
    argv = [sys.executable, "-P", "-m", "ctdbpy.cli", "cluster", "init"]
    command = subprocess.Popen(argv, env=environ, stdin=theirs, stdout=theirs, stderr=theirs)
    os.close(theirs)
    screen, asked = b"", 0
    with open(ours, "r+b", buffering=0) as terminal:
        while True:
            try:
                screen += terminal.read(65536)
            except OSError:  # The command has closed its terminal.
                break
            if answers and screen.endswith(b"]: ") and len(screen) > asked:
                terminal.write(answers.pop(0).encode() + b"\n")
                asked = len(screen)
    return command.wait(LIMIT_S), screen.decode().replace("\r", "")


@pytest.mark.release
def test_questions_are_asked_and_the_files_shown_before_anything_changes(tmp_path: Path) -> None:
    address = f"{own_network()[0]}.1"
    code, screen = answer(tmp_path, [address, "none", "none", "n"])
    assert "Private address of this host" in screen
    assert f"address: {address}\n" in screen
    assert "for root only: key" in screen
    assert (code, list(tmp_path.iterdir())) == (1, [])


@pytest.mark.release
def test_after_a_mistake_the_answers_can_be_repeated_without_questions(tmp_path: Path) -> None:
    address = f"{own_network()[0]}.1"
    code, screen = answer(tmp_path, [address, "none", "198.51.100.1/24", "none0"])
    assert code == 1
    assert "there is no interface 'none0' for '198.51.100.1' on this host" in screen
    command = f"ctdbctl cluster init --node {address} --address 198.51.100.1/24 --interface none0"
    assert command in screen.replace("\n", " ")


@pytest.mark.release
def test_without_a_terminal_options_are_needed(run: Run, tmp_path: Path) -> None:
    where = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)}
    done = run("cluster", "init", **where)
    assert (done.returncode, done.stdout) == (1, "")
    assert "give --node NAME=ADDRESS for each" in done.stderr
    address = f"{own_network()[0]}.1"
    shown = run("cluster", "init", "--node", f"alpha={address}", "--dry-run", "--json", **where)
    assert '"path": "' + f"{tmp_path}/cluster.yaml" in shown.stdout
    refused = run("cluster", "init", "--node", f"alpha={address}", **where)
    assert "these files are written on alpha, and ctdbpyd is started there; add --yes" in refused.stderr
    assert not list(tmp_path.iterdir())


def test_a_host_with_a_cluster_is_refused(run: Run, tmp_path: Path) -> None:
    (tmp_path / "nodes").write_text("127.0.0.1\n")
    where = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)}
    done = run("cluster", "init", "--node", "127.0.0.1", "--yes", **where)
    assert done.returncode == 1
    assert "nothing was changed" in done.stderr and f"'{tmp_path}/nodes' is there" in done.stderr
