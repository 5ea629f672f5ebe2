# SPDX-License-Identifier: GPL-3.0-or-later
"""Test beds with the less usual NFS servers, for a lock holder and its rival.

The holder's address can be on n0 or n1, and the rival's only on n2. The lock node is n0 or n1, too. So each
power loss hits both the holder's server and the lock node, and the rival is always on another node.
"""

from __future__ import annotations

import json
from contextlib import contextmanager

from ctdbpy.config.yaml.text_edits import load_as_strings
from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.stack import StackSpec, images

HOLDER_ADDRESS, RIVAL_ADDRESS = "10.78.0.200", "10.78.0.202"
ADDRESSES = {"n0": HOLDER_ADDRESS, "n1": HOLDER_ADDRESS, "n2": RIVAL_ADDRESS}
TIMEOUT_S = 900
SCRIPTS = ("60.nfs", "61.nlm-forward")

#: Debian has each release of NFS-Ganesha beside this release of Samba.
GANESHAS = {4: "4.17", 6: "4.22", 15: "4.25"}
#: The settings of docs/reference/nfs.md.
_GANESHA_CONF = """
NFS_CORE_PARAM {{
    Protocols = 3, 4; Enable_NLM = true; mount_path_pseudo = true; MNT_Port = 597; NLM_Port = 599; {newer}
}}
NFSv4 {{ Server_Scope = "lab"; Grace_Period = 10; RecoveryRoot = /var/local/ganesha; }}
EXPORT {{
    Export_Id = 1; Filesystem_Id = 77.1; Path = /; Pseudo = /cluster;
    Access_Type = RW; Squash = No_Root_Squash; SecType = sys; Protocols = 3, 4;
    FSAL {{ Name = GLUSTER; Hostname = "localhost"; Volume = "nas"; }}
}}
"""


def lock_node_of(shell):
    return "n" + shell("n2", "ctdb pfetch ctdb_nfs.tdb lock-node").split()[0]


def assert_locked(shell, paths):
    """The file system has to have the locks of NFS clients, too."""
    for path in paths:
        lock = f"from fcntl import *; lockf(open('{path}', 'r+'), LOCK_EX | LOCK_NB)"
        assert "BlockingIOError" in shell("n2", f'python3 -ISc "{lock}" 2>&1 || true'), path


class Roles:
    """Finds and moves the lock node and the holder's address on a bed of three nodes."""

    def __init__(self, bed):
        self.bed, self.lab, self.shell = bed, bed.lab, bed.lab.shell

    def lock_node(self):
        return lock_node_of(self.shell)

    def wait_healthy(self):
        self.lab.wait_for("n2", "ctdb nodestatus all", timeout_s=TIMEOUT_S)

    def boot(self, host):
        self.bed.boot(host)
        self.wait_healthy()
        self.bed.storage.wait_healthy()

    def gather(self):
        """Bring the holder's address and the role of the lock node to one node."""
        self.wait_healthy()
        if HOLDER_ADDRESS in self.shell(self.lock_node(), "ip address"):
            return
        for host in ("n1", "n2"):
            self.shell(host, "ctdb disable")
        wait_until("n0 is the lock node", lambda: self.lock_node() == "n0", timeout_s=TIMEOUT_S, pause_s=2)
        for host in ("n1", "n2"):
            self.shell(host, "ctdb enable")
        for host in ("n0", "n2"):
            self.lab.wait_for(host, f"ip address | grep -F {ADDRESSES[host]}/", timeout_s=TIMEOUT_S)


@contextmanager
def ganesha_on_glusterfs(release, tunables):
    """A test bed with an export by hand, because `export add` offers no NFSv4 on GlusterFS."""
    with Bed(StackSpec(3, GANESHAS[release], "gluster"), [], tunables=tunables) as bed:
        _restrict_addresses(bed)
        newer = "Allow_Set_Io_Flusher_Fail = true; Enable_UDP = false;" if release >= 6 else ""
        for host in bed.lab.nodes:
            bed.lab.path(host, "/etc/ganesha/ganesha.conf").write_text(_GANESHA_CONF.format(newer=newer))
            for script in SCRIPTS:
                bed.ctl(f"script enable {script}", host)
        roles = Roles(bed)
        roles.gather()
        yield roles


@contextmanager
def kernel_server_on_cephfs(tunables):
    """A booted test bed with its usual export."""
    spec = StackSpec(3, images.default_samba(), "cephfs-kernel")
    with Bed(spec, ["nfs"], booted=True, kernel_nfs=True, tunables=tunables) as bed:
        _restrict_addresses(bed)
        roles = Roles(bed)
        roles.gather()
        yield roles


def _restrict_addresses(bed):
    """Leave the bed only the holder's and the rival's address, each for its nodes."""
    document = load_as_strings(bed.lab.path("n0", "/etc/ctdbpy/cluster.yaml").read_text())
    document["addresses"] = [
        {"address": f"{HOLDER_ADDRESS}/24", "interfaces": ["pub0"], "nodes": ["n0", "n1"]},
        {"address": f"{RIVAL_ADDRESS}/24", "interfaces": ["pub0"], "nodes": ["n2"]},
    ]
    lines = [f"{key}: {json.dumps(value)}\n" for key, value in document.items()]
    bed.lab.path("n0", "/tmp/cluster.yaml").write_text("".join(lines))
    bed.ctl("config apply /tmp/cluster.yaml --yes")
