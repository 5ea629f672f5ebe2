# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's tests of persistent handles, replays and the witness service pass wherever they pass with ctdbd."""

from __future__ import annotations

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import Stack, StackSpec, images
from tests.cluster.sambas import NEWEST

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

SUITES = ("rpc.witness", "smb2.persistent-open", "smb2.replay")
MORE_SHARES = "[ca_so]\ncopy = share\n[so]\ncopy = share\ncontinuous availability = no"
TUNABLES = {"ctdbpy": {"PauseTolerance": 2}}
OPTIONS = {
    "smbd:FSCTL_SMBTORTURE": "yes",
    "smb3 directory leases": "yes",
    "smbd:suicide mode": "yes",
    "admin users": USER,
}


def passed(flavour):
    found = {}
    root = images.prepare(NEWEST, "torture")
    stack = Stack(
        StackSpec(3, NEWEST), flavour, continuous=True, smb_options=OPTIONS, tunables=TUNABLES.get(flavour)
    )
    with stack, stack.lab.network("c0"), TemporaryDirectory(dir=root / "tmp") as scratch:
        for host in stack.lab.nodes:
            stack.lab.shell(
                host, f"echo '{MORE_SHARES}' >>/etc/samba/smb.conf; smbcontrol smbd reload-config"
            )
        shares = [f"//{stack.lab.address(host)}/share" for host in stack.lab.nodes]
        Path(scratch, "shares").write_text("\n".join(shares).replace("/", "\\") + "\n")
        inside = f"/tmp/{Path(scratch).name}"
        argv = ["setpriv", "--pdeathsig=KILL", "unshare", f"--root={root}", "smbtorture", "-s/dev/null"]
        argv += [f"--basedir={inside}", f"-U{USER}%{PASSWORD}", "--target=samba3"]
        targets = {
            "rpc.witness": ["--option=torture:net_name=nas", f"ncacn_ip_tcp:{stack.addresses[0]}[sign]"],
            "smb2.persistent-open": [f"--unclist={inside}/shares", shares[0]],
            "smb2.replay": [shares[0]],
        }
        for suite in SUITES:
            said = subprocess.run(
                [*argv, *targets[suite], suite], capture_output=True, text=True, timeout=1500
            ).stdout
            found[suite] = set(re.findall(r"(?m)^success: (\S+)", said))
            failed = re.findall(r"(?m)^(?:failure|error): (\S+)", said)
            print(f"{flavour} {suite}: {len(found[suite])} pass, these fail: {failed}", flush=True)
            assert found[suite], said[-2000:]
    return found


def test_what_passes_with_ctdbd_passes_with_ctdbpyd():
    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(passed, ("debian", "ctdbpy"))
    assert not [(suite, name) for suite in SUITES for name in theirs[suite] - ours[suite]]
