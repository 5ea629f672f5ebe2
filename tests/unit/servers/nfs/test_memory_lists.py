# SPDX-License-Identifier: GPL-3.0-or-later
"""The tmpfs for lists of clients, in a mount namespace."""

from __future__ import annotations

import subprocess
import sys

import pytest


@pytest.mark.root("namespaces")
def test_the_list_takes_clients_while_its_disk_is_full_and_keeps_its_owner(tmp_path):
    python = f"{sys.executable} -c 'from ctdbpy.servers.nfs.servers.memory_lists import *; %s'"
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


@pytest.mark.root("namespaces")
def test_clients_are_offered_to_ganesha_while_its_disk_is_full(tmp_path):
    program = f"""if True:
        from ctdbpy.servers.nfs.servers.ganesha_clients import ClientList, Path
        clients = ClientList(Path("{tmp_path}"), "v4recov")
        clients.prepare()
        clients.offer(["client"], with_marker=True)
    """
    script = f"""
        mount -t tmpfs -o nr_inodes=2 disk {tmp_path}; {sys.executable} -c '{program}'
        test -f {tmp_path}/192.0.0.8/v4recov/client/reclaim_complete
    """
    subprocess.run(["unshare", "--mount", "sh", "-ec", script], check=True, timeout=60)
