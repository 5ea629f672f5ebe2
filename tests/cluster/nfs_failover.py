# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS servers that are configured by hand, on a real cluster file system, for a lock holder and its rival.

The holder's address can be on n0 or n1, and the rival's only on n2. The lock node is n0 or n1, too. So each
power loss hits both the holder's server and the lock node, and the rival is always on another node.
"""

from __future__ import annotations

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

from ctdbpy.config.yaml.text_edits import load_as_strings
from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.lab import DAEMON_LOG
from ctdbpy.lab.stack import StackSpec, images
from ctdbpy.lab.stack.storage import CephFs
from ctdbpy.lab.uml.guest import NodeGuest

HOLDER_ADDRESS, RIVAL_ADDRESS = "10.78.0.200", "10.78.0.202"
ADDRESSES = {"n0": HOLDER_ADDRESS, "n1": HOLDER_ADDRESS, "n2": RIVAL_ADDRESS}
TIMEOUT_S = 900
PACKAGES = ("nfs-common", "rpcbind", "conntrack", "dbus")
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
KERNEL_FILES = {
    "exports": "/cluster *(rw,fsid=77,no_root_squash,no_subtree_check)\n",
    "nfs.conf": "[statd]\nport = 595\nha-callout = /etc/ctdb/statd-callout\n[mountd]\nport = 597\n"
    "[nfsd]\nvers4 = n\n",
    "resolv.conf": "",
    "ctdb/ctdb.conf": f"[logging]\nlocation = file:{DAEMON_LOG}\nlog level = NOTICE\n"
    f"[cluster]\nstorage driver = {CephFs.driver}\nfence timeout = 120\n",
    # A guest's system calls are some twenty times slower than its host's.
    "ctdb/ctdb.tunables": "HeartbeatInterval=500\nHeartbeatLimit=20\nStallLimit=30000\nPauseTolerance=0\n"
    "MonitorInterval=600\nEventScriptTimeout=300\nTakeoverTimeout=300\n",
}
_KERNEL_START = """
test ! -e /sys/module/lockd
rm -f /etc/ctdb/events/legacy/[09][0-5].*
systemctl mask --no-reload rpc-statd-notify
mkdir -p /cluster /run/rpcbind
mount -t ceph -o name=admin,ms_mode=crc :/ /cluster
systemctl start --no-block ctdbpyd
"""


def in_parallel(action, *items):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(action, *items))


def lock_node_of(shell):
    return "n" + shell("n2", "ctdb pfetch ctdb_nfs.tdb lock-node").split()[0]


def assert_locked(shell, paths):
    """The file system has to have the locks of NFS clients, too."""
    for path in paths:
        lock = f"from fcntl import *; lockf(open('{path}', 'r+'), LOCK_EX | LOCK_NB)"
        assert "BlockingIOError" in shell("n2", f'python3 -ISc "{lock}" 2>&1 || true'), path


class Nas:
    """Three nodes that export /cluster. A subclass has `boot(host)`, and `shell(host, script)`."""

    def lock_node(self):
        return lock_node_of(self.shell)

    def wait_for(self, host, script):
        wait_until(
            f"'{script}' succeeds on {host}",
            lambda: self.shell(host, f"if ({script}) >/dev/null 2>&1; then echo yes; fi"),
            timeout_s=TIMEOUT_S,
            pause_s=2,
        )

    def wait_healthy(self):
        self.wait_for("n2", "ctdb nodestatus all")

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
            self.wait_for(host, f"ip address | grep -F {ADDRESSES[host]}/")


class GaneshaNas(Nas):
    """The nodes of a test bed."""

    def __init__(self, bed):
        self.lab, self.shell, self._bed = bed.lab, bed.lab.shell, bed

    def boot(self, host):
        self._bed.boot(host)
        self.wait_healthy()
        self._bed.storage.wait_healthy()


class KernelNas(Nas):
    """The kernel's NFS server on the kernel's CephFS client. Each node is a guest with systemd."""

    def __init__(self, lab, image):
        self.lab, self._image, self._guests = lab, image, {}
        CephFs(lab).create()
        for host, address in ADDRESSES.items():
            etc = NodeGuest.files(lab, host) / "etc"
            shutil.copytree(lab.path(host, "/etc/ceph"), etc / "ceph")
            enable_scripts(etc, SCRIPTS)
            own = {
                "ctdb/nodes": "".join(f"{lab.address(each, 'private')}\n" for each in lab.nodes),
                "ctdb/public_addresses": f"{address}/24 pub0\n",
                "hosts": lab.path(host, "/etc/hosts").read_text(),
            }
            for name, text in (KERNEL_FILES | own).items():
                (etc / name).write_text(text)
        # The first healthy node becomes the lock node. Moving that role away from n2 would take minutes.
        in_parallel(self._start, ("n0", "n1"))
        self.wait_for("n0", f"grep 'flags UNHEALTHY -> OK' {DAEMON_LOG}")
        self._start("n2")
        self.gather()

    def shell(self, host, script):
        return self._guests[host].run(
            f"set -e; export CTDB_TIMEOUT={TIMEOUT_S}\n{script}", timeout_s=TIMEOUT_S
        )

    def boot(self, host):
        self._guests[host].close()
        self.lab.power_on(host)
        self._start(host)
        self.wait_healthy()

    def wait_healthy(self):
        """Read the logs first: in a guest, each run of `ctdb` takes seconds of CPU time."""
        for host in self.lab.nodes:
            self.wait_for(host, f"grep -E 'own flags| starts, pid' {DAEMON_LOG} | tail -n 1 | grep '> OK'")
        super().wait_healthy()

    def print_services(self):
        """The guests have no journal: systemd and the kernel report crashes in the kernel's log."""
        script = "systemctl status rpcbind rpc-statd nfs-server; rpcinfo -s; dmesg | tail -n 60"
        for host, guest in self._guests.items():
            with suppress(LabError):
                print(f"--- {host}\n{guest.run(script, timeout_s=TIMEOUT_S, check=False)}")

    def close(self):
        for guest in self._guests.values():
            guest.close()

    def _start(self, host):
        self._guests[host] = NodeGuest(self.lab, host, self._image)
        self.shell(host, _KERNEL_START)


def enable_scripts(etc, names):
    (etc / "ctdb/events/legacy").mkdir(parents=True, exist_ok=True)
    for name in names:
        (etc / f"ctdb/events/legacy/{name}.script").symlink_to(f"/usr/share/ctdb/events/legacy/{name}.script")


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
        nas = GaneshaNas(bed)
        nas.gather()
        yield nas


def _restrict_addresses(bed):
    """Leave the bed only the holder's and the rival's address, each for its nodes."""
    document = load_as_strings(bed.lab.path("n0", "/etc/ctdbpy/cluster.yaml").read_text())
    document["addresses"] = [
        {"address": f"{HOLDER_ADDRESS}/24", "interfaces": ["pub0"], "nodes": ["n0", "n1"]},
        {"address": f"{RIVAL_ADDRESS}/24", "interfaces": ["pub0"], "nodes": ["n2"]},
    ]
    lines = [f"{key}: {json.dumps(value)}\n" for key, value in document.items()]
    bed.lab.path("n0", "/run/cluster.yaml").write_text("".join(lines))
    bed.ctl("config apply /run/cluster.yaml --yes")


@contextmanager
def kernel_nas():
    packages = [*PACKAGES, "systemd", "kmod", "nfs-kernel-server", "ceph-common"]
    image = images.prepare(images.default_samba(), "ctdbpy", packages)
    with Lab(nodes=3, clients=1, servers=CephFs.servers) as lab, closing(KernelNas(lab, image)) as nas:
        try:
            yield nas
        except (AssertionError, LabError):
            nas.print_services()
            raise
