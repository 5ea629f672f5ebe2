# SPDX-License-Identifier: GPL-3.0-or-later
"""A host whose servers reach CephFS without a mount."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import threading

import pytest

from ctdbpy.config.schema.storage import failover_delay_note
from ctdbpy.core.inputs import ProbedMount
from ctdbpy.daemon.helpers.storage_drivers import mount_probes
from ctdbpy.daemon.helpers.storage_drivers.driver import WORKS
from ctdbpy.daemon.helpers.storage_drivers.evicted_smbds import EvictedSmbds


@pytest.fixture
def served(tmp_path, monkeypatch):
    monkeypatch.setenv("CTDB_SCRIPT_VARDIR", str(tmp_path))
    (tmp_path / "lasting").mkdir()
    (tmp_path / "lasting/samba.served").write_text(json.dumps({"direct": [["cephfs", "nas"]]}))


@pytest.mark.usefixtures("served")
def test_the_cost_of_going_without_a_driver_is_named():
    assert "set 'storage driver' to 'cephfs'" in failover_delay_note(None, "")


@pytest.mark.usefixtures("served")
def test_a_file_system_hangs_while_an_earlier_probe_waits(monkeypatch):
    monkeypatch.setattr(mount_probes, "TIMEOUT_S", 0.05)
    answers = threading.Event()
    probes = mount_probes.MountProbes("cephfs", lambda _fs: answers.wait() and WORKS)
    found = [ProbedMount(*each) for _ in range(2) for each in probes.probe("", "")]
    answers.set()
    assert [(each.mount_point, each.state, each.is_hung, each.is_mount) for each in found] == [
        ("nas:/", "silent", False, False),
        ("nas:/", "silent", True, False),
    ]


def test_only_an_smbd_whose_session_is_blocklisted_is_killed(tmp_path):
    smbd = shutil.copy(shutil.which("cat"), tmp_path / "smbd")
    programs = {"evicted": smbd, "closed": smbd, "open": smbd, "other": "cat"}
    processes = {name: subprocess.Popen([each], stdin=subprocess.PIPE) for name, each in programs.items()}
    pids, smbds = {name: str(each.pid) for name, each in processes.items()}, EvictedSmbds()
    smbds.end(pids, list)
    smbds.end({"open": pids["open"]}, lambda gone: set(gone) - {"closed"})
    for each in processes.values():
        each.communicate()
    assert [each.returncode for each in processes.values()] == [-signal.SIGKILL, 0, 0, 0]
