# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev soak` passes on a cluster that heals itself, and explains it if one does not."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.namespaces import state_dirs

pytestmark = [pytest.mark.long, pytest.mark.timeout(1500)]
NAME = f"soak-{os.getpid()}"
SOAK = [sys.executable, "-m", "ctdbpy.lab.soak", "--name", NAME, "--seed", "1", "--tolerance", "3"]


@pytest.mark.release(large=True)
def test_a_short_soak_finds_nothing(tmp_path):
    done = subprocess.run(
        [*SOAK, "--faults", "12", "--logs", tmp_path], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"ok +need of a human +none", done.stdout)
    assert "as a recovery begins" in done.stdout
    assert state_dirs.find(NAME) is None
    assert not list(tmp_path.iterdir())


def test_the_survivor_of_two_nodes_serves_after_each_restart(tmp_path):
    options = ["--nodes", "2", "--only", "survivor", "--faults", "10", "--no-nfs", "--no-iscsi"]
    done = subprocess.run([*SOAK, *options, "--logs", tmp_path], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"a survivor served alone +9 times", done.stdout)


def test_two_sites_survive_cuts_and_a_promotion(tmp_path):
    kinds = [f"--only={each}" for each in ("wan-cut", "wan-one-way-cut", "wan-loss", "promotion")]
    options = ["--sites", *kinds, "--from-burst", "2", "--faults", "6", "--no-iscsi"]
    done = subprocess.run([*SOAK, *options, "--logs", tmp_path], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "wan-" in done.stdout
    assert "promotion of berlin" in done.stdout
    assert re.search(r"ok +revoked rights in use +none", done.stdout)


def test_a_soak_stops_at_what_only_a_human_can_repair_and_keeps_the_logs(tmp_path):
    output = tmp_path / "output"
    argv = [*SOAK, "--only", "clock-jump", "--patience", "30", "--logs", tmp_path]
    with output.open("w") as file, subprocess.Popen(argv, stdout=file, stderr=file) as soak:
        try:
            wait_until("a burst begins", lambda: "burst 1" in output.read_text(), timeout_s=300)
            Lab.find(NAME).shell("n1", "ctdb disable")
            assert soak.wait(timeout=600) == 1
        finally:
            soak.terminate()
    text = output.read_text()
    assert re.search(r"NO +need of a human .* n1 has no address", text)
    assert "--- the status on n2" in text
    assert "./dev soak --seed 1 --from-burst 1 --tolerance 3 --only=clock-jump" in text
    (logs,) = tmp_path.glob("seed-1-burst-1-*")
    assert "DISABLED" in (logs / "n1/ctdb/log.ctdb").read_text()
    assert (logs / "history.json").exists()
