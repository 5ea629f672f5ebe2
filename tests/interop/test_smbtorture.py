# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's tests of persistent handles, replays and the witness service pass wherever they pass with ctdbd."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from ctdbpy.lab.services import PASSWORD, USER
from tests.cluster.transparent import nas

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

SUITES = ("rpc.witness", "smb2.persistent-open", "smb2.replay")
OPTIONS = {"smbd:FSCTL_SMBTORTURE": "yes", "smb3 directory leases": "yes", "admin users": USER}


def passed(flavour):
    found = {}
    with nas(flavour=flavour, smb_options=OPTIONS, packages=["samba-testsuite"]) as stack:
        shares = [f"//{stack.lab.address(host)}/share" for host in stack.lab.nodes]
        stack.lab.path("n2", "/tmp/shares").write_text("\n".join(shares).replace("/", "\\") + "\n")
        targets = {
            "rpc.witness": ["--option=torture:net_name=nas", f"ncacn_ip_tcp:{stack.addresses[0]}[sign]"],
            "smb2.persistent-open": ["--unclist=/tmp/shares", shares[0]],
            "smb2.replay": [shares[0]],
        }
        for suite in SUITES:
            argv = ["smbtorture", "-s/dev/null", "--basedir=/tmp", f"-U{USER}%{PASSWORD}", "--target=samba3"]
            said = stack.lab.run("n2", [*argv, *targets[suite], suite], timeout_s=1500, check=False).stdout
            found[suite] = set(re.findall(r"(?m)^success: (\S+)", said))
            failed = re.findall(r"(?m)^(?:failure|error): (\S+)", said)
            print(f"{flavour} {suite}: {len(found[suite])} pass, {len(failed)} fail", flush=True)
            assert found[suite], said[-2000:]
    return found


def test_what_passes_with_ctdbd_passes_with_ctdbpyd():
    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(passed, ("debian", "ctdbpy"))
    assert not [(suite, name) for suite in SUITES for name in theirs[suite] - ours[suite]]
