# SPDX-License-Identifier: GPL-3.0-or-later
"""A main site with an NFS server, and a branch office with the cache, at a distance."""

from __future__ import annotations

import contextlib
import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from ctdbpy.cache.control import socket_path
from ctdbpy.errors import LabError
from ctdbpy.lab import HostProcess, Lab, wait_until
from ctdbpy.lab.bed import CLIENT_NETWORK, Bed
from tests.cluster.guest import KERNEL, Guest
from tests.cluster.nfs_stage import ROOT, for_this_release

SERVER: Final = "n0"
OFFICE: Final = "c0"
LIMIT_S: Final = 60.0
PLACE: Final = "/tmp/nas"
SHARE: Final = "/cluster/share"
ADDRESS: Final = "10.78.0.200"
CACHE: Final = (sys.executable, "-m", "ctdbpy.cache")
_ENVIRONMENT: Final = {"PYTHONPATH": str(ROOT)}
#: Tests change files past the server, as other nodes of a cluster do. So it keeps nothing in its own memory.
_CONFIGURATION: Final = """
NFS_CORE_PARAM {
    Protocols = 3; Enable_RQUOTA = false; NFS_Port = 2049; MNT_Port = 597; NLM_Port = 599;
}
MDCACHE { Dir_Chunk = 0; }
NFSv4 { RecoveryBackend = fs; RecoveryRoot = /var/lib/ctdb/ganesha; Graceless = true; }
EXPORT {
    Export_Id = 1; Filesystem_Id = 77.1; Path = /cluster/share; Pseudo = /share;
    Access_Type = RW; Squash = No_Root_Squash; SecType = sys; Protocols = 3;
    Attr_Expiration_Time = 0; MaxOffsetWrite = 1000000000000000;
    FSAL { Name = VFS; }
}
"""
_MOUNTS: Final = "cluster /cluster ext4 rw 0 0\n"
#: Kinds of exports: what is replaced in NFS-Ganesha's configuration and by what, and the kernel's options.
_EXPORTS: Final = {
    "usual": ("", "", "rw,no_root_squash"),
    "root squash": ("No_Root_Squash", "Root_Squash", "rw,root_squash"),
    "read-only": ("= RW", "= RO", "ro,no_root_squash"),
    "refused": ("= RW", "= None", ""),
    "no READDIRPLUS": ("FSAL", "DisableReaddirPlus = true; FSAL", "rw,no_root_squash,nordirplus"),
    "cookie verifier": ("FSAL", "UseCookieVerifier = true; FSAL", "rw,no_root_squash"),
    "submounts": ("Filesystem_Id = 77.1;", "", "rw,no_root_squash,crossmnt"),
}
_START_NFSD: Final = f"""
set -e; cp {KERNEL}/nfsd/usr/sbin/* /usr/sbin/; modprobe -d {KERNEL}/image nfsd
mount -t nfsd nfsd /proc/fs/nfsd
mkdir -p {SHARE}; mount -t tmpfs share {SHARE}; touch /var/lib/nfs/etab /var/lib/nfs/rmtab
mkdir /run/freezer; mount -t cgroup -o freezer none /run/freezer; mkdir /run/freezer/nfsd
sysctl fs.nfs.nlm_grace_period=1; rpcbind; rpc.statd -L; rpc.mountd -N 4; rpc.nfsd --grace-time 10 -N 4 8
"""
BEHAVIOUR = str(ROOT / "tests" / "cluster" / "file_behaviour.py")
APPENDED = "".join(f"one {number}\nother {number}\n" for number in range(20))
#: What `file_behaviour.py` prints on an NFSv3 mount of Linux 6.1. A long test compares it.
KERNEL_CLIENT = {
    "creation": ["EEXIST", "one", "0o100640", ["file", "new"]],
    "renaming": ["old", "new", ["ENOTEMPTY", "EISDIR"], ["empty", "old"], ["file"]],
    "links": [True, [2, 1], "a", "ENOENT", "EEXIST"],
    "unlinked_while_open": ["before after", False, []],
    "lengths": [
        "012345678901234",
        "012345678901234\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00",
        3000003,
        2999975,
        "end",
    ],
    "appending": APPENDED,
    "times": [[1000000000123456789, 1200000000987654321], True, True, 8],
    "permissions": [["0o104750", "0o100750"], 1234, 2345, 0],
    "extended_attributes": ["ENOTSUP", "ENOTSUP"],
    "names": [True, "ENAMETOOLONG", "ENOTDIR", "EISDIR", "ENOENT", "ENOTDIR"],
    "special_files": [["0o10000", "0o20000", "0o140000"], 259],
    "mapped": [".hello.", ".hello.", 5000],
    "many_names": [100000, 100000, True, True],
    "removed_while_listed": [0, False],
}


class Stage:
    """One server and one mount."""

    #: The server's network interface.
    interface = "pub0"

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.server: HostProcess | None = None
        self.source = f"{lab.address(SERVER)}:{SHARE}"
        #: The release whose cache is run.
        self.tree = ROOT
        self._pids: dict[tuple[str, str], int] = {}

    def start_server(self, host: str = SERVER, kind: str = "usual") -> None:
        configuration = for_this_release(_CONFIGURATION.replace(*_EXPORTS[kind][:2]))
        etc = self.lab.path(host, "/etc")
        (etc / "ganesha").mkdir(exist_ok=True)
        (etc / "ganesha" / "ganesha.conf").write_text(configuration, encoding="ascii")
        # Ganesha finds file systems there. The machine's own file is a link to the kernel's table.
        (etc / "mtab").unlink(missing_ok=True)
        below = self.lab.shell(host, f"grep ' {SHARE}/' /proc/mounts | sed 's/ tmpfs / ext4 /'")
        (etc / "mtab").write_text(_MOUNTS + below, encoding="ascii")
        self.share.mkdir(exist_ok=True)
        self.share.chmod(0o1777)
        self.lab.run(
            host,
            ["mkdir", "-p", "/run/rpcbind", "/run/ganesha", "/var/lib/ctdb/ganesha"],
            timeout_s=LIMIT_S,
        )
        if not self.lab.path(host, "/run/statd").exists():
            helpers = "rpcbind && mkdir -p /run/statd/sm /run/statd/sm.bak && rpc.statd -L -P /run/statd"
            self.lab.run(host, ["sh", "-c", helpers], timeout_s=LIMIT_S)
        log = self.lab.path(host, "/var/log/ganesha.log")
        argv = ["ganesha.nfsd", "-F", "-L", "/var/log/ganesha.log", "-f", "/etc/ganesha/ganesha.conf"]
        self.server = self.lab.spawn(host, [*argv, "-p", "/run/ganesha/pid"], log)
        ask = ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/2049 && exec 3<>/dev/tcp/127.0.0.1/597"]
        wait_until(
            "the server listens",
            lambda: self.lab.run(host, ask, timeout_s=LIMIT_S, check=False).returncode == 0,
            timeout_s=LIMIT_S,
            pause_s=0.2,
        )

    def export(self, kind: str) -> None:
        """Serve the directory as one of `_EXPORTS`."""
        if self.server:
            self.server.kill()
        self.start_server(kind=kind)

    def pause_server(self, seconds: float) -> None:
        """Its host still acknowledges the calls."""
        assert self.server is not None
        self.main(f"kill -STOP {self.server.pid}; sleep {seconds}; kill -CONT {self.server.pid}")

    def main(self, script: str) -> str:
        """The output of a shell script that runs in the exported directory, without the last newline."""
        return self.lab.shell(SERVER, f"cd {SHARE}; {script}", timeout_s=5 * LIMIT_S).rstrip("\n")

    @property
    def share(self) -> Path:
        """The exported directory, as this machine sees it."""
        return self.lab.path(SERVER, SHARE)

    def sh(self, script: str, host: str = OFFICE) -> str:
        """The output of a shell script that runs in the mounted directory."""
        return self.lab.run(host, ["sh", "-ec", f"cd {PLACE}; {script}"], timeout_s=LIMIT_S).stdout

    def tool(
        self, *words: str, host: str = OFFICE, check: bool = True, timeout_s: float = LIMIT_S
    ) -> subprocess.CompletedProcess[str]:
        """Run `ctdbpy-cache`."""
        environment = {"PYTHONPATH": str(self.tree), "PYTHONSAFEPATH": "1"}
        return self.lab.run(host, [*CACHE, *words], timeout_s=timeout_s, env=environment, check=check)

    def mount(
        self,
        *options: str,
        cache: str = "/var/lib/ctdb/cache",
        place: str = PLACE,
        host: str = OFFICE,
        source: str = "",
    ) -> None:
        self.lab.path(host, place).mkdir(exist_ok=True)
        self.tool("mount", source or self.source, place, "--cache", cache, *options, host=host)
        self._pids[host, place] = self.status(place, host)["pid"]

    def unmount(self, place: str = PLACE, host: str = OFFICE) -> None:
        """Unmount, and wait until the process has ended."""
        self._end(f"umount {place}", place, host)

    def kill(self, place: str = PLACE, host: str = OFFICE) -> None:
        """SIGKILL the cache behind a mount."""
        self._end("kill -KILL $0 || true", place, host)

    def _end(self, command: str, place: str, host: str) -> None:
        script = f"{command}; while test -e /proc/$0; do sleep 0.05; done"
        self.lab.run(host, ["sh", "-ec", script, str(self._pids[host, place])], timeout_s=LIMIT_S)

    @contextlib.contextmanager
    def mounted(
        self, *options: str, cache: str = "/var/lib/ctdb/cache", host: str = OFFICE, source: str = ""
    ) -> Iterator[None]:
        """The mount, during a `with` block."""
        self.mount(*options, cache=cache, host=host, source=source)
        try:
            yield
        except BaseException:
            self.kill(host=host)
            self.lab.run(host, ["umount", "--lazy", PLACE], timeout_s=LIMIT_S, check=False)
            raise
        self.unmount(host=host)

    def status(self, place: str = PLACE, host: str = OFFICE) -> dict[str, Any]:
        """What `status --json` prints, without starting a program."""
        with socket.socket(socket.AF_UNIX) as asking, asking.makefile("rb") as lines:
            asking.settimeout(LIMIT_S)
            with contextlib.chdir(self.lab.path(host, "/run/ctdbpy-cache")):  # the whole path may be too long
                asking.connect(socket_path(place).name)
            asking.shutdown(socket.SHUT_WR)
            said: dict[str, Any] = json.loads(lines.readline())
        return said

    def wait_for(self, field: str, value: float, host: str = OFFICE) -> None:
        """Wait until the status has this value."""
        try:
            wait_until(
                f"{field} is {value}",
                lambda: self.status(host=host)[field] == value,
                timeout_s=LIMIT_S,
                pause_s=0.1,
            )
        except LabError as error:
            error.add_note(f"The cache's status: {self.status(host=host)}")
            for node in self.lab.nodes:
                for log in self.lab.path(node, "/var/log").glob("ctdbpy.api.*.log"):
                    error.add_note(f"{log.name} of '{node}' ends:\n{log.read_text()[-2000:]}")
            raise

    def run(self, program: str, *arguments: str, timeout_s: float = LIMIT_S, host: str = OFFICE) -> Any:
        """Run a Python program in the mounted directory. Returns its output, read as JSON."""
        said = self.lab.run(host, _program(program, arguments), timeout_s=timeout_s).stdout
        return json.loads(said) if said else None

    def start(self, program: str, *arguments: str, host: str = OFFICE) -> HostProcess:
        """Start such a program. It appends its output to the office's `program.log`."""
        return self.lab.spawn(host, _program(program, arguments), self.log)

    @property
    def log(self) -> Path:
        return self.lab.path(OFFICE, "/var/log/program.log")


class KernelStage(Stage):
    """The server is the kernel's, in a guest. Only `main` sees its files."""

    interface = "eth0"

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.guest = Guest(lab, SERVER, ADDRESS)
        self.source = f"{ADDRESS}:{SHARE}"
        self.guest.run(_START_NFSD, timeout_s=5 * LIMIT_S)

    def export(self, kind: str) -> None:
        self.main("exportfs -ua; exportfs -f")
        if options := _EXPORTS[kind][2]:
            self.main(f"exportfs -i -o {options},no_subtree_check,fsid=77 '*:{SHARE}'")

    def pause_server(self, seconds: float) -> None:
        self.main(
            "cd /run/freezer/nfsd; for each in $(pgrep -x nfsd); do echo $each >tasks; done;"
            f"echo FROZEN >freezer.state; sleep {seconds}; echo THAWED >freezer.state"
        )

    def main(self, script: str) -> str:
        return self.guest.run(f"set -e; cd {SHARE}; {script}", timeout_s=5 * LIMIT_S)


class ClusterStage(Stage):
    """Offices that mount a test bed at its first address. Each node runs a watcher and the API."""

    #: The options of a mount that is told of changes.
    TOLD: Final = ("--api", ADDRESS, "--credentials", "/etc/office.pem")

    def __init__(self, bed: Bed) -> None:
        super().__init__(bed.lab)
        self.bed = bed
        self.source = f"{ADDRESS}:{SHARE}"
        self.watchers: dict[str, HostProcess] = {}
        bed.ctl(f"export add {SHARE} {CLIENT_NETWORK} --no-root-squash")
        for host in bed.lab.nodes:
            self._report_changes(host)
        bed.ctl("api grant office -o /tmp/pem")
        for host in bed.lab.clients:
            bed.lab.path(host, "/etc/office.pem").write_text(bed.lab.path(SERVER, "/tmp/pem").read_text())
        bed.wait_balanced()

    def boot(self, host: str) -> None:
        """Power a node on, and wait until it serves."""
        self.bed.boot(host)
        self._report_changes(host)
        self.bed.wait_balanced()

    def watch(self, host: str) -> None:
        self.watchers[host] = self._spawn(host, "ctdbpy.api.changes.watcher", SHARE)

    def head(self) -> str:
        """The node that has the address. Waits until one has."""
        found: list[str] = []

        def is_served() -> bool:
            found[:] = [host for host, own in self.bed.holders().items() if ADDRESS in own]
            return len(found) == 1

        wait_until("one node has the address", is_served, timeout_s=LIMIT_S, pause_s=0.2)
        return found[0]

    def move_address(self) -> None:
        """Exchange the address with that of the next node, so that no takeover run moves it back."""
        old, nodes = self.head(), self.lab.nodes
        new = nodes[(nodes.index(old) + 1) % len(nodes)]
        (other,) = self.bed.holders()[new]
        self.bed.ctl(f"ip move --now {ADDRESS} {new[1:]}")
        self.bed.ctl(f"ip move --now {other} {old[1:]}")
        assert self.head() == new

    def _report_changes(self, host: str) -> None:
        """Start what the units ctdbpy-watch@ and ctdbpy-api would."""
        self.watch(host)
        self._spawn(host, "ctdbpy.api.server", "--listen", "0.0.0.0")

    def _spawn(self, host: str, module: str, *arguments: str) -> HostProcess:
        log = self.lab.path(host, f"/var/log/{module}.log")
        return self.lab.spawn(host, [sys.executable, "-m", module, *arguments], log, env=_ENVIRONMENT)


def _program(program: str, arguments: tuple[str, ...]) -> list[str]:
    return ["sh", "-c", f'cd {PLACE} && exec "$@"', "sh", sys.executable, "-c", program, *arguments]
