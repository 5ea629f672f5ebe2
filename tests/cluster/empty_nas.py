# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster that has no share and no export yet."""

from __future__ import annotations

import json
import shlex
import shutil
from pathlib import Path

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import PASSWORD, Cluster, Samba
from tests.cluster.nfs_stage import for_this_release

ADDRESSES = ("10.78.0.201", "10.78.0.202")
SMB_CONF = "/etc/samba/smb.conf"
STOCK = Path("/usr/share/samba/smb.conf")
LIMIT_S = 180
#: Older releases run with this, too. They cannot start the server if rpc.statd has taken the port 875.
CONFIGURATION = """NFS_CORE_PARAM { Protocols = 3, 4; MNT_Port = 597; NLM_Port = 599; Rquota_Port = 598; }
NFSv4 { Graceless = true; RecoveryRoot = /var/lib/ctdb/ganesha; }
EXPORT_DEFAULTS { Attr_Expiration_Time = 0; }
export { export_id = 1000; Path = /cluster/old; Pseudo = /old; Access_Type = RW; FSAL { Name = VFS; } }"""


class Nas:
    """Nodes on which event scripts are installed, but not enabled."""

    def __init__(self, lab: Lab, *scripts: str, cluster_file: bool = False, **options: str) -> None:
        self.lab = lab
        addresses = [f"{each}/24" for each in ADDRESSES]
        self.cluster = Cluster(
            lab,
            "ctdbpy",
            scripts=["00.ctdb", *scripts],
            options=options,
            public_addresses=addresses,
            cluster_file=cluster_file,
            patient=True,
            secure=True,
        )
        self.cluster.configure()
        for host in lab.nodes:
            for script in scripts:
                lab.path(host, f"/etc/ctdb/events/legacy/{script}.script").chmod(0o644)
            lab.path(host, SMB_CONF).write_bytes(STOCK.read_bytes())
            self.cluster.start(host)
        self.cluster.wait_healthy()

    def run(self, host: str, *argv: str):
        return self.lab.run(host, argv, timeout_s=LIMIT_S, check=False)

    def ctl(self, line: str, host: str = "n0") -> str:
        done = self.run(host, "ctdbctl", *shlex.split(line))
        assert done.returncode == 0, done.stderr + self.cluster.log_end(host)
        print(done.stdout)
        return done.stdout

    def refusal(self, line: str) -> str:
        done = self.run("n0", "ctdbctl", *shlex.split(line))
        assert (done.returncode, done.stderr.count("\n")) == (1, 1), done
        return done.stderr

    def shares(self, host: str = "n1") -> dict:
        return {each["share"]: each for each in json.loads(self.ctl("--json share list", host))["shares"]}

    def smbclient(self, host: str, share: str, user: str) -> list[str]:
        return [
            "smbclient",
            "-s",
            "/dev/null",
            f"//{self.lab.address(host)}/{share}",
            "-U",
            f"{user}%{PASSWORD}",
        ]

    def put(self, host: str, share: str, user: str) -> str:
        done = self.run("c0", *self.smbclient(host, share, user), "-c", "put /etc/passwd file")
        return done.stdout + done.stderr if done.returncode else "written"

    def add_users(self, *names: str) -> None:
        samba = Samba(self.lab)
        for name in names:
            samba.add_user(name, PASSWORD)
            for host in self.lab.nodes:
                self.lab.shell(host, f"usermod -aG users {name}")

    def wait_for_status(self, start: str, text: str = "") -> None:
        def is_shown() -> bool:
            for host in self.lab.nodes:
                self.run(host, "ctdbctl", "script", "run", "monitor")
            status = self.run("n0", "ctdbctl", "status", "--check").stdout
            print(status)
            return status.startswith(start) and text in status

        wait_until(f"the status is {start} {text}", is_shown, timeout_s=90, pause_s=2)

    def hosts_of_addresses(self) -> list[str]:
        return [line.split()[1] for line in self.cluster.tool("n0", "ip", "all").stdout.splitlines()[1:]]


def prepare_ganesha(lab: Lab, hosts=()) -> None:
    for host in hosts or lab.nodes:
        lab.path(host, "/etc/ganesha").mkdir(exist_ok=True)
        lab.path(host, "/etc/ganesha/ganesha.conf").write_text(for_this_release(CONFIGURATION))
        shutil.rmtree(lab.path(host, "/etc/ctdb/nfs-checks.d"), ignore_errors=True)
        lab.shell(host, "rm -f /etc/mtab; echo cluster /cluster ext4 rw 0 0 >/etc/mtab")
        lab.shell(host, "mkdir -pm 777 /cluster/old; mkdir -p /run/dbus /run/rpcbind /var/lib/ctdb/ganesha")
        lab.shell(host, "dbus-daemon --system --fork")
