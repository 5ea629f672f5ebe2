# SPDX-License-Identifier: GPL-3.0-or-later
"""The lab's booted hosts are what they claim to be, and leave nothing behind."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.namespaces import state_dirs
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import booted

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]


@pytest.mark.parametrize("samba", ["4.17", "4.22"])
def test_booted_hosts_have_systemd_ssh_dpkg_a_shared_file_system_and_a_domain(samba):
    with booted.BootedLab(booted.image(samba), nodes=2, domain=True) as lab:
        first, second = lab.nodes
        lab.on_nodes("systemctl is-active smbd; mountpoint /clusterfs")
        first.shell(f"ssh {second.private} 'hostname >/clusterfs/name'")
        assert first.path("/clusterfs/name").read_text() == "n1\n"
        first.shell("dpkg --remove ctdbpy")
        second.shell("ctdbctl --version")
        lab.client.shell(f"kinit {USER}", stdin=PASSWORD)


def test_the_hosts_of_a_killed_test_are_removed():
    program = """if True:
        import sys
        from ctdbpy.lab.stack.booted import BootedLab
        with BootedLab(sys.argv[1], nodes=1) as lab:
            print(lab._name, lab.nodes[0].pid, *lab._cgroups, flush=True)
            input()
        """
    argv = [sys.executable, "-c", program, booted.image("4.17")]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as owner:
        name, pid, *cgroups = owner.stdout.readline().split()
        owner.kill()
    wait_until("the lab is gone", lambda: not state_dirs.find(name), timeout_s=60)
    assert not [path for path in (f"/proc/{pid}", *cgroups) if Path(path).exists()]
