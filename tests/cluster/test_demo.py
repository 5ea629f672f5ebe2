# SPDX-License-Identifier: GPL-3.0-or-later
"""The demo as a user runs it, with a small store, and its workload under faults for ten minutes."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from ctdbpy.lab.namespaces import state_dirs

_TEN_MINUTES_S = 600


def _demo(*arguments: str, limit_s: float) -> str:
    name = f"demo-{os.getpid()}"
    done = subprocess.run(
        [sys.executable, "-m", "ctdbpy.lab.demo", "--name", name, *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=limit_s,
        check=False,
    )
    print(done.stdout, done.stderr, sep="\n")
    assert state_dirs.find(name) is None, "it has taken everything down"
    # The demo reports how long clients waited. On a busy machine these times prove nothing.
    wrong = [
        line for line in done.stdout.splitlines() if line.startswith("   NO") and "had to wait" not in line
    ]
    assert not wrong
    assert "left behind" in done.stdout, "it has come to its end"
    return done.stdout


def test_the_demo_runs_to_its_end() -> None:
    told = _demo("--mailboxes", "15", limit_s=280)
    assert "refused, then granted" in told
    assert "0 of 135" in told


@pytest.mark.long
@pytest.mark.timeout(_TEN_MINUTES_S + 300)
def test_nothing_is_lost_in_ten_minutes_of_faults() -> None:
    told = _demo("--minutes", str(_TEN_MINUTES_S / 60), limit_s=_TEN_MINUTES_S + 280)
    assert "0 lost or wrong" in told


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_the_demo_loses_nothing_on_the_newest_samba_with_cephfs_and_a_domain() -> None:
    told = _demo("--samba", "4.25", "--fs", "cephfs", "--domain", "--mailboxes", "15", limit_s=2380)
    assert "log in as LAB\\clara" in told
    assert "0 lost or wrong" in told
    assert "0 of 135" in told
