# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS on a real cluster file system, with two Linux clients: one holds locks, and its rival asks for them.

The holder's address can be on n0 or n1, and the rival's only on n2. The lock node is n0 or n1, too. So each
power loss hits both the holder's server and the lock node, and the rival is always on another node.
"""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.lab.stack import images
from ctdbpy.lab.stack.storage import FILE_SYSTEMS
from tests.cluster import lock_user
from tests.cluster.guest import Guest

HOLDER_ADDRESS, RIVAL_ADDRESS = "10.78.0.200", "10.78.0.202"
ADDRESSES = {"n0": HOLDER_ADDRESS, "n1": HOLDER_ADDRESS, "n2": RIVAL_ADDRESS}
TIMEOUT_S = 300
PACKAGES = ("nfs-common", "rpcbind", "conntrack", "dbus")
SCRIPTS = ("60.nfs", "61.nlm-forward")

#: Debian has each release of NFS-Ganesha beside this release of Samba.
GANESHAS = {4: "4.17", 6: "4.22", 9: "4.25"}
_FSALS = {
    "cephfs": ("nfs-ganesha-ceph", "Name = CEPH;"),
    "gluster": ("nfs-ganesha-gluster", 'Name = GLUSTER; Hostname = "localhost"; Volume = "nas";'),
}
#: The settings of docs/nfs.md.
_GANESHA_CONF = """
NFS_CORE_PARAM {{
    Protocols = 3, 4; Enable_NLM = true; mount_path_pseudo = true; MNT_Port = 597; NLM_Port = 599; {newer}
}}
NFSv4 {{ Server_Scope = "lab"; Grace_Period = 10; RecoveryRoot = /var/local/ganesha; }}
EXPORT {{
    Export_Id = 1; Filesystem_Id = 77.1; Path = /; Pseudo = /cluster;
    Access_Type = RW; Squash = No_Root_Squash; SecType = sys; Protocols = 3, 4;
    FSAL {{ {fsal} }}
}}
"""


def in_parallel(action, *items):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(action, *items))


class GaneshaNas:
    """NFS-Ganesha with the file system's own FSAL. The nodes have the file system mounted, too."""

    def __init__(self, lab, release, fs, tunables):
        self.lab, self.shell = lab, lab.shell
        self.storage = FILE_SYSTEMS[fs](lab)
        driver = self.storage.driver
        self.cluster = Cluster(
            lab, "ctdbpy", events=True, tunables=tunables, storage_driver=driver, priority=True
        )
        self.storage.create()
        in_parallel(self.storage.mount, lab.nodes)
        self.cluster.configure()
        newer = "Allow_Set_Io_Flusher_Fail = true; Enable_UDP = false;" if release >= 6 else ""
        for host, address in ADDRESSES.items():
            etc = lab.path(host, "/etc")
            (etc / "ganesha/ganesha.conf").write_text(_GANESHA_CONF.format(newer=newer, fsal=_FSALS[fs][1]))
            (etc / "ctdb/public_addresses").write_text(f"{address}/24 pub0\n")
            (etc / "ctdb/script.options").write_text("CTDB_NFS_SERVER=ganesha\n")
            enable_scripts(etc, SCRIPTS)
        in_parallel(self._start, lab.nodes)
        self._gather()

    def boot(self, host):
        self.lab.power_on(host)
        self.storage.mount(host)
        self._start(host)
        self.cluster.wait_healthy()
        self.storage.wait_healthy()

    def lock_node(self):
        return "n" + self.shell("n2", "ctdb pfetch ctdb_nfs.tdb lock-node").split()[0]

    def _gather(self):
        """Make n0 the lock node, and give it the holder's address."""
        self.cluster.wait_healthy()
        for host in ("n1", "n2"):
            self.shell(host, "ctdb disable")
        wait_until("n0 is the lock node", lambda: self.lock_node() == "n0", timeout_s=TIMEOUT_S, pause_s=2)
        for host in ("n1", "n2"):
            self.shell(host, "ctdb enable")
        for host in ("n0", "n2"):
            self.lab.wait_for(host, f"ip address | grep -F {ADDRESSES[host]}/")

    def _start(self, host):
        self.shell(host, "mkdir -p /run/dbus /run/rpcbind; dbus-daemon --system --fork")
        self.cluster.start(host)


def enable_scripts(etc, names):
    (etc / "ctdb/events/legacy").mkdir(parents=True, exist_ok=True)
    for name in names:
        (etc / f"ctdb/events/legacy/{name}.script").symlink_to(f"/usr/share/ctdb/events/legacy/{name}.script")


@contextmanager
def ganesha_nas(release, fs, tunables=None):
    kind = FILE_SYSTEMS[fs]
    image = images.prepare(GANESHAS[release], "ctdbpy", [*kind.packages, *PACKAGES, _FSALS[fs][0]])
    with Lab(nodes=3, clients=2, servers=kind.servers, image=str(image), cluster=kind.cluster) as lab:
        yield GaneshaNas(lab, release, fs, tunables)


class StolenLock(AssertionError):
    """The rival has got one of the holder's locks."""


class Clients:
    """Both clients. The holder has a mount for each of `versions`, and the rival for each of `contested`."""

    def __init__(self, nas, versions, contested=None):
        self._nas = nas
        nas.shell("n2", f"cd /cluster; mkdir {' '.join(versions)}")
        self.holder, self.rival = in_parallel(lambda n: Guest(nas.lab, f"c{n}", f"10.78.0.{140 + n}"), (0, 1))
        self._versions = {self.holder: versions, self.rival: contested or versions}
        in_parallel(self._mount, self._versions, (HOLDER_ADDRESS, RIVAL_ADDRESS))
        self._start(self.holder, "hold")
        self._wait_for_attempts(self.holder)
        self._start(self.rival, "steal")

    def check(self):
        """Wait until the holder writes and the rival is denied. The file system must have the locks, too."""
        self._wait_for_attempts(self.holder)
        self._wait_for_attempts(self.rival)
        for version in self._versions[self.rival]:
            lock = f"from fcntl import *; lockf(open('/cluster/{version}/held', 'a'), LOCK_EX | LOCK_NB)"
            assert "BlockingIOError" in self._nas.shell("n2", f'python3 -ISc "{lock}" 2>&1 || true'), version
        assert "failed to reclaim" not in self.holder.console()

    def close(self):
        self.holder.close()
        self.rival.close()

    def _mount(self, guest, address):
        guest.run("rpcbind && rpc.statd --no-notify", timeout_s=TIMEOUT_S)
        for version in self._versions[guest]:
            mount = f"mount -t nfs -o vers={version},proto=tcp {address}:/cluster/{version} /mnt/{version}"
            guest.run(f"mkdir /mnt/{version} && {mount}", timeout_s=TIMEOUT_S)

    def _start(self, guest, role):
        guest.start(f"python3 -IS {lock_user.__file__} {role} /mnt/*", "attempts")

    def _wait_for_attempts(self, guest):
        """Wait for two attempts on each mount, because the first may have begun earlier."""

        def attempts():
            counted = guest.run("sort /tmp/attempts | uniq -c", timeout_s=TIMEOUT_S)
            if lock_user.STOLEN in counted:
                raise StolenLock(counted)
            rows = [line.split() for line in counted.splitlines()]
            assert all(row[2:] == ["ok"] for row in rows), f"{counted}\n{guest.console()[-300:]}"
            return Counter({place: int(count) for count, place, _ in rows})

        wanted = attempts() + Counter({f"/mnt/{version}": 2 for version in self._versions[guest]})
        wait_until(f"{guest.address} goes on", lambda: attempts() >= wanted, timeout_s=TIMEOUT_S, pause_s=3)
