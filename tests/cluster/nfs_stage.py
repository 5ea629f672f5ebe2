# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS-Ganesha on the nodes of a lab, and NFS clients on its client hosts."""

from __future__ import annotations

import functools
import json
import re
import shutil
import socket
import subprocess
import sys
import threading
from pathlib import Path
from typing import IO, Any, Final

from ctdbpy.errors import LabError
from ctdbpy.lab import HostProcess, Lab, wait_until
from ctdbpy.lab.services import Cluster

ROOT: Final = Path(__file__).resolve().parents[2]
ADDRESSES: Final = ("10.78.0.200", "10.78.0.201", "10.78.0.202")
#: Grace period of the lab's servers. Clients must be notified and claim their locks in it, on a slow machine,
#: too.
GRACE_S: Final = 20
LIMIT_S: Final = 90.0
_CONFIGURATION: Final = f"""
NFS_CORE_PARAM {{
    Protocols = 3, 4; Enable_NLM = true; mount_path_pseudo = true;
    NFS_Port = 2049; MNT_Port = 597; Rquota_Port = 598; NLM_Port = 599; %s
}}
NFSv4 {{
    Grace_Period = {GRACE_S}; Lease_Lifetime = {GRACE_S // 2};
    RecoveryBackend = fs; RecoveryRoot = /var/lib/ctdb/nfs/ganesha; Server_Scope = "lab";
}}
EXPORT {{
    Export_Id = 1; Filesystem_Id = 77.1; Path = /cluster/share; Pseudo = /share;
    Access_Type = RW; Squash = No_Root_Squash; SecType = sys; Protocols = 3, 4;
    FSAL {{ Name = VFS; }}
}}
"""
#: What release 6 needs (docs/reference/nfs.md), even in a container without CAP_SYS_RESOURCE.
_NEWER: Final = "Allow_Set_Io_Flusher_Fail = true; Enable_UDP = false;"
#: Release 6 does not export tmpfs. The lab's cluster file system is one, so the server is told otherwise.
_MOUNTS: Final = "cluster /cluster ext4 rw 0 0\n"


def for_this_release(configuration: str) -> str:
    """A configuration of NFS-Ganesha, with what the installed release needs."""
    block = "NFS_CORE_PARAM {"
    return configuration.replace(block, f"{block} {_NEWER}") if server_release() >= 6 else configuration


@functools.cache
def server_release() -> int:
    """The first number of the installed NFS-Ganesha's release."""
    said = subprocess.run(["ganesha.nfsd", "-v"], capture_output=True, text=True, timeout=60, check=True)
    found = re.search(r"Release = V(\d+)", said.stdout + said.stderr)
    assert found, said
    return int(found[1])


def hears_udp() -> bool:
    """Whether clients may use UDP. Debian 13's release takes one call at each port, and then no more."""
    return server_release() != 6


class NfsClient:
    """A client program on a client host. Its verbs are in `nfs_client`."""

    def __init__(self, lab: Lab, host: str, machine: str) -> None:
        self.machine = machine
        ours, theirs = socket.socketpair()
        self._complaints = lab.path(host, f"/var/log/{machine}.log")
        with open(theirs.detach(), "r+b", buffering=0) as talking, self._complaints.open("ab") as complaints:
            streams: tuple[IO[bytes], IO[bytes], IO[bytes]] = (talking, talking, complaints)
            argv = [sys.executable, "-P", "-m", "tests.cluster.nfs_client", machine]
            self._process: HostProcess = lab.connect(host, argv, streams, env={"PYTHONPATH": str(ROOT)})
        # Longer than any verb takes.
        ours.settimeout(2 * LIMIT_S)
        self._ours = ours
        self._lines = ours.makefile("r", encoding="utf-8")
        self._turn = threading.Lock()
        assert self._hear() == "ready"

    def ask(self, *words: object) -> Any:
        """Run a verb. Returns its answer."""
        with self._turn:
            self._ours.sendall(json.dumps(words).encode() + b"\n")
            return self._hear()

    def close(self) -> None:
        self._lines.close()
        self._ours.close()
        self._process.close()

    def _hear(self) -> Any:
        line = self._lines.readline()
        assert line, f"'{self.machine}' says nothing: {self._complaints.read_text()}"
        return json.loads(line)


class NfsCluster:
    """Three nodes with Ganesha and both scripts, addresses for each, and clients."""

    def __init__(
        self, lab: Lab, scripts: tuple[str, ...] = ("60.nfs", "61.nlm-forward"), **options: str
    ) -> None:
        self.lab = lab
        self.cluster = Cluster(
            lab,
            "ctdbpy",
            scripts=scripts,
            options={"CTDB_NFS_SERVER": "ganesha", **options},
            public_addresses=[f"{address}/24" for address in ADDRESSES],
            tunables={"MonitorInterval": 2},
            patient=True,
        )
        self.clients: list[NfsClient] = []

    def start(self, *changes: tuple[str, str]) -> None:
        """Start all nodes and wait until each is healthy and has an address.

        changes: texts of NFS-Ganesha's configuration, each with its replacement.
        """
        share = self.lab.path("n0", "/cluster/share")
        share.mkdir()
        share.chmod(0o1777)
        self.cluster.configure()
        for host in self.lab.nodes:
            etc = self.lab.path(host, "/etc")
            (etc / "ganesha").mkdir(exist_ok=True)
            configuration = _CONFIGURATION % ("" if hears_udp() else _NEWER)
            for old, new in changes:
                assert old in configuration
                configuration = configuration.replace(old, new)
            (etc / "ganesha" / "ganesha.conf").write_text(configuration, encoding="ascii")
            # Ganesha finds file systems there. The machine's own file is a link to the kernel's table.
            (etc / "mtab").unlink(missing_ok=True)
            (etc / "mtab").write_text(_MOUNTS, encoding="ascii")
            # Upstream's files require a quota server.
            shutil.rmtree(etc / "ctdb" / "nfs-checks.d", ignore_errors=True)
            shutil.copy(ROOT / "eventscripts" / "statd-callout", etc / "ctdb")
            self.boot(host)
        self.cluster.wait_healthy()
        try:
            wait_until(
                "each node has an address",
                lambda: len(set(self.places().values())) == 3,
                timeout_s=2 * LIMIT_S,
                pause_s=0.5,
            )
        except LabError as error:
            raise LabError(f"{error}; the nodes say:\n{self.story()}") from None

    def boot(self, host: str) -> None:
        """Start the services that a machine starts by itself, and the daemon.

        rpc.statd runs as the owner of its directories: an ordinary user, as with Debian's own.
        """
        watched = [f"/var/lib/ctdb/nfs/statd/{part}" for part in ("sm", "sm.bak")]
        directories = ["/run/dbus", "/run/rpcbind", "/var/lib/ctdb/nfs/ganesha", *watched]
        self.lab.run(host, ["mkdir", "-p", *directories], timeout_s=LIMIT_S)
        self.lab.run(host, ["chown", "-R", "statd", "/var/lib/ctdb/nfs/statd"], timeout_s=LIMIT_S)
        self.lab.run(host, ["dbus-daemon", "--system", "--fork"], timeout_s=LIMIT_S)
        self.cluster.start(host)

    def client(self, host: str, machine: str) -> NfsClient:
        """Start one more client."""
        client = NfsClient(self.lab, host, machine)
        self.clients.append(client)
        if not hears_udp():
            client.ask("over", "tcp")
        return client

    def close(self) -> None:
        for client in self.clients:
            client.close()

    # -- questions ---------------------------------------------------------------------------

    def places(self, asked: str = "n0") -> dict[str, str]:
        """By public address, the node that has it, according to one node."""
        said = self.cluster.tool(asked, "ip", "all").stdout
        return {address: f"n{pnn}" for address, pnn in re.findall(r"^(10\.\S+) (\d+)$", said, re.MULTILINE)}

    def address_of(self, host: str, asked: str = "n0") -> str:
        """A public address of this node."""
        return next(address for address, place in self.places(asked).items() if place == host)

    def lock_node(self, asked: str = "n0") -> str:
        """The lock node according to this node's copy of the record."""
        said = self.cluster.tool(asked, "pfetch", "ctdb_nfs.tdb", "lock-node").stdout
        return f"n{said.split()[0]}"

    def holders(self, asked: str) -> set[str]:
        """The clients that are recorded as lock holders."""
        said = self.cluster.tool(asked, "catdb", "ctdb_nfs.tdb").stdout
        pairs = re.findall(r'^key\(\d+\) = "client@([^"]+)"\n.*\n.*\n.*\ndata\((\d+)\)', said, re.MULTILINE)
        return {client for client, size in pairs if int(size)}

    def story(self) -> str:
        """The latest output of the scripts on all nodes, shown if a test fails."""
        logs = [re.sub(r".*cannot connect to node.*\n", "", self.log(host)) for host in self.lab.nodes]
        lines = [line for log in logs for line in log.splitlines()[-40:]]
        return "\n".join(sorted(lines))

    def log(self, host: str) -> str:
        """The log of a node's daemon."""
        return self.cluster.log(host).read_text(encoding="utf-8", errors="replace")
