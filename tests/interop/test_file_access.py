# SPDX-License-Identifier: GPL-3.0-or-later
"""The model of single files says what smbd and NFS-Ganesha do."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.releases import ROOT


@pytest.mark.parametrize("protocol", ["smb", "nfs"])
@pytest.mark.parametrize(
    "rounds", [pytest.param(10, marks=pytest.mark.release), pytest.param(100, marks=pytest.mark.long)]
)
def test_a_server_permits_and_creates_what_the_model_says(tmp_path, protocol, rounds):
    argv = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
    argv += [sys.executable, "-m", "tests.interop.file_servers", tmp_path, protocol, str(rounds)]
    done = subprocess.run(argv, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True, timeout=900)
    *differences, last = done.stdout.splitlines()
    assert not differences, done.stdout
    counts = json.loads(last)
    assert min(counts["yes"], counts["no"]) > 100 * rounds
    assert counts.get("unknown", 0) < counts["new files"] / 10
