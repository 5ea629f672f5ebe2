# SPDX-License-Identifier: GPL-3.0-or-later
"""The demo as a user runs it, with a small store."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.namespaces import state_dirs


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
    assert done.returncode == 0
    assert "left behind" in done.stdout, "it has come to its end"
    return done.stdout


@pytest.mark.timeout(600)
def test_the_demo_runs_to_its_end() -> None:
    told = _demo("--mailboxes", "15", limit_s=560)
    assert "refused, then granted" in told
    assert "0 of 135" in told
    assert "ok  an NFSv3 lock" in told
    assert "ok  blocks of the iSCSI initiator" in told
    assert "ok  the copy had to wait" in told
    for step in ("cluster init", "export add", "share add", "lun add"):
        assert f"ctdbctl {step}" in told


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_write_that_the_storage_drops_fails_the_demo() -> None:
    name = f"demo-{os.getpid()}"
    argv = [sys.executable, "-m", "ctdbpy.lab.demo", "--name", name, "--mailboxes", "15"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as demo:
        try:
            assert any("An SMB client copies" in line for line in demo.stdout)
            store = Lab.find(name).path("n0", "/cluster/voicemail")
            wait_until("the first mailbox is acknowledged", (store / "1001").exists, timeout_s=120)
            os.truncate(store / "1000/busy.wav", 0)
            told = demo.stdout.read()
            assert demo.wait() == 1, told
        finally:
            demo.kill()
    assert re.findall(r"(?m)^   NO  (.+?)  ", told) == ["files of the store with another checksum"], told
    assert "1000/busy.wav" in told


@pytest.mark.long
@pytest.mark.timeout(900)
def test_the_demo_with_minutes_is_a_soak() -> None:
    argv = [sys.executable, "-m", "ctdbpy.lab.demo", "--name", f"demo-{os.getpid()}", "--minutes", "0.1"]
    done = subprocess.run([*argv, "--seed", "1"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "in 1 bursts" in done.stdout


@pytest.mark.long
@pytest.mark.timeout(2400)
def test_the_demo_loses_nothing_on_the_newest_samba_with_cephfs_and_a_domain() -> None:
    told = _demo("--samba", "4.25", "--fs", "cephfs", "--domain", "--mailboxes", "15", limit_s=2380)
    assert "log in as LAB\\clara" in told
    assert "ok  an NFSv4 lock" in told
    assert "0 lost or wrong" in told
    assert "0 of 135" in told
