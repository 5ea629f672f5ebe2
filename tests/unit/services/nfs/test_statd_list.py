# SPDX-License-Identifier: GPL-3.0-or-later
"""The tmpfs for rpc.statd's list, in a mount namespace."""

from __future__ import annotations

import subprocess
import sys

import pytest


@pytest.mark.root("namespaces")
def test_the_list_takes_clients_while_its_disk_is_full_and_keeps_its_owner(tmp_path):
    python = f"{sys.executable} -c 'from ctdbpy.services.nfs.servers.statd_list import *; %s'"
    sm = tmp_path / "sm"
    mount = python % f'mount(Path("{sm}"))'
    script = f"""
        mount -t tmpfs -o size=4k disk {tmp_path}; install -d -o 7 -g 8 -m 750 {sm}; echo >{tmp_path}/filler
        {mount}; echo client >{sm}/192.0.2.9; {mount}
        stat -c '%u %g %a' {sm}; cat {sm}/192.0.2.9
        {python % "unmount()"}; ls {sm}
    """
    said = subprocess.check_output(["unshare", "--mount", "sh", "-ec", script], text=True, timeout=60)
    assert said == "7 8 750\nclient\n"
