# SPDX-License-Identifier: GPL-3.0-or-later
"""Two nodes notice what is changed by hand on one of them, also if node 1 runs an older release."""

from __future__ import annotations

import pytest

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD
from tests.cluster.old_bed import OldBed
from tests.releases import RELEASE_0_4, ROOT

SMB_CONF = "/etc/samba/smb.conf"
INCLUDED = "/cluster/included.conf"
ADDED_LINES = f"""
[global]
include = {INCLUDED}
[fuse]
path = /run/fs/data
vfs objects = fileid
fileid:algorithm = fsname
"""


@pytest.fixture(
    scope="module",
    params=[
        pytest.param("", id="same", marks=pytest.mark.release),
        pytest.param(RELEASE_0_4, id="mixed", marks=pytest.mark.long),
    ],
)
def lab(request):
    # Each step waits for a health check.
    options = {"tunables": {"MonitorInterval": 2}}
    with OldBed(request.param, 2, [], **options) if request.param else Bed(2, [], **options) as bed:
        if request.param:
            bed.change_release("n0", ROOT)
        for host in bed.lab.nodes:
            mount(bed.lab, host, "one")
            bed.lab.shell(host, f"echo '{ADDED_LINES}' >>{SMB_CONF}")
        bed.ctl("share setup")
        bed.wait_balanced()
        yield bed.lab


def mount(lab, host, source):
    """Mount the same files at /run/fs, with this name as their source, and a new device number."""
    script = f"""
        umount -l /run/fs || true
        mkdir -p /run/fs /cluster/fs/data /run/{source}
        mount --bind /cluster/fs /run/{source}
        bindfs /run/{source} /run/fs
    """
    lab.shell(host, script)


def wait_until_shown(lab, pattern):
    lab.wait_for("n0", f'ctdbctl status --check | grep "{pattern}"')


def wait_until_ok(lab):
    wait_until_shown(lab, "^OK")


@pytest.mark.parametrize("host", ["n0", "n1"])
def test_a_section_that_only_one_node_has_is_named(lab, host):
    lab.shell(host, rf"printf '[own]\npath = /cluster\n' >>{SMB_CONF}")
    wait_until_shown(lab, "'own' of smb.conf is missing")
    lab.shell(host, rf"sed -i '/^\[own/,$d' {SMB_CONF}")
    wait_until_ok(lab)


def test_an_edit_of_an_included_file_is_noticed(lab):
    lab.shell("n0", rf"printf '[lost]\npath = /cluster/lost\n' >{INCLUDED}")
    wait_until_shown(lab, "nodes 0.*1.*/cluster/lost")
    lab.shell("n0", f"echo 'guest ok = maybe' >{INCLUDED}")
    wait_until_shown(lab, "node.* 0.*an older copy is used")
    lab.shell("n0", f"rm {INCLUDED}")
    wait_until_ok(lab)


def test_both_nodes_name_a_share_of_the_registry_whose_device_numbers_differ(lab):
    lab.shell("n0", "net conf addshare bare /run/fs/data; net conf setparm bare 'vfs objects' catia")
    wait_until_shown(lab, "nodes 0.*1.*do not see each other's locks on the share 'bare'")
    lab.shell("n0", "net conf delshare bare")
    wait_until_ok(lab)


def test_a_user_with_other_groups_on_one_node_is_named(lab):
    # The cluster would repair the groups of a managed user.
    for host in lab.nodes:
        lab.shell(host, "useradd -M -u 20001 anna")
    lab.shell("n0", f"printf '%s\\n' {PASSWORD} {PASSWORD} | smbpasswd -sa anna")
    lab.shell("n1", "usermod -aG staff anna")
    wait_until_shown(lab, "'anna' has uid")
    lab.shell("n0", "usermod -aG staff anna")
    wait_until_ok(lab)


@pytest.mark.parametrize(("host", "other"), [("n0", "n1"), ("n1", "n0")])
def test_a_node_with_other_file_ids_runs_no_smbd(lab, host, other):
    mount(lab, host, "other")
    wait_until_shown(lab, f"would not see the locks of node {other[1]}")
    assert [each for each in lab.nodes if lab.shell(each, "ss -Hlt sport 445")] == [other]
    mount(lab, host, "one")
    wait_until_ok(lab)
