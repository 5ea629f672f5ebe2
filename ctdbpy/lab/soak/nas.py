# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster of a soak: the test bed, or one with Samba's ctdbd. Its nodes boot by themselves."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from subprocess import CompletedProcess
from typing import Final, TypeVar

from ctdbpy.errors import LabError
from ctdbpy.lab import clock, unit
from ctdbpy.lab.bed import SERVICES, Bed, boot_script
from ctdbpy.lab.clients import smb
from ctdbpy.lab.everyday import scene
from ctdbpy.lab.everyday.table import EVENTS, InSoak, possible_events
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces.state_dirs import BOOT_SCRIPT, DATABASE_DIR
from ctdbpy.lab.services import DAEMON_OUTPUT, PASSWORD, RUN_DIRECTORIES, USER, Cluster, Samba
from ctdbpy.lab.soak.history import Crash, Size
from ctdbpy.lab.soak.plan import LOST_MARGIN_S, Handicap, NodeFault, StandingFault
from ctdbpy.lab.soak.sites import REMOTE_CLIENT, Sites
from ctdbpy.lab.stack import Stack, StackSpec
from ctdbpy.lab.stack.storage import FILE_SYSTEMS, CephFs, ClusterFileSystem
from ctdbpy.wire.tunables import Tunables

#: On the first share only the cluster's databases keep two clients apart. The second has the same files, and
#: Samba's default: it also takes the file system's locks.
SHARE, POSIX_SHARE = "share", "posix"
#: The size of each node's /var/lib/ctdb. XFS needs 300 MB.
DISK_MB: Final = 320
#: The scripts that the package enables, and Samba's.
_SCRIPTS: Final = ("00.ctdb", "01.reclock", "05.system", "10.interface", "50.samba", "95.database")
_SMB_OPTIONS: Final = {"posix locking": "no"}
_POSIX_SECTION: Final = (
    f"[{POSIX_SHARE}]\n\tpath = /cluster/{SHARE}\n\tread only = no\n\tposix locking = yes\n"
)
_CANNOT_START: Final = 1
_CONNECT_TIMEOUT_S: Final = 1.0
_COMMAND_TIMEOUT_S: Final = 30.0
#: Sets the shell variable `pid` to the process id of the daemon.
FIND_DAEMON: Final = f"pid=$(cat {' '.join(f'{each}/ctdbd.pid' for each in RUN_DIRECTORIES)} 2>/dev/null)"
AGENT_PID_FILE: Final = "/run/ctdb/agent/pid"
#: Sets `pid`, and fails unless that is the agent. Its file outlasts it.
FIND_AGENT: Final = f"pid=$(cat {AGENT_PID_FILE}) && grep -qx ctdbpy-agent /proc/$pid/comm"
#: Counts the daemon's connections to running smbd processes. A line of `ss` has the inodes of both ends.
_COUNT_SMBD_SOCKETS: Final = """ss -Hxp | awk '
    $5 ~ /ctdbd.socket$/ { peers[$8] }
    /"smbd/ { of_smbd[$6] }
    END { for (each in peers) count += each in of_smbd; print count + 0 }'"""
#: A node that keeps the clients of other addresses has more smbd processes, so their sockets do not count.
_MEASURE: Final = f"""{FIND_DAEMON}
    grep RssAnon /proc/$pid/status | tr -dc '0-9\\n'
    echo $(($(ls /proc/$pid/fd | wc -l) - $({_COUNT_SMBD_SOCKETS})))
    ls -d /proc/[0-9]* | wc -l
    find {DATABASE_DIR} -type f | wc -l
    du -sk {DATABASE_DIR} | cut -f1"""
_TRACEBACK: Final = re.compile(
    r"Traceback \(most recent call last\)(?:.*\n)+?.*?(\w+(?:Error|Exception)\b.*)"
)

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class NasSpec:
    """`stack`: None for this machine's Samba and a shared directory.

    `lock`: the setting `cluster lock`, "none", or None for a file if the cluster cannot do without.
    `tolerance_s`: None for the default of `PauseTolerance`. `services`: ctdbd serves only SMB.
    `has_sites`: the last node is at a remote site.
    """

    nodes: int
    stack: StackSpec | None
    flavour: str
    fencing: bool = False
    lock: str | None = None
    tolerance_s: int | None = None
    services: Collection[str] = SERVICES
    has_sites: bool = False

    def serves(self, service: str) -> bool:
        if self.stack and service not in FILE_SYSTEMS[self.stack.fs].services:
            return False
        return service == "smb" or (self.flavour == "ctdbpy" and service in self.services)

    @property
    def can_stall(self) -> bool:
        """A shared directory can be paused only behind FUSE, from where NFS-Ganesha cannot export it."""
        if self.stack is None or FILE_SYSTEMS[self.stack.fs].has_pacemaker:
            return False
        return self.stack.fs != "shared" or not self.serves("nfs")

    @property
    def has_survivor(self) -> bool:
        """Whether it is a pair whose own quorum knows which node was left out. A lock program does not."""
        storage = FILE_SYSTEMS[self.stack.fs if self.stack else "shared"]
        if self.nodes != 2 or self.flavour != "ctdbpy" or storage.has_pacemaker:
            return False
        return bool(self.stack and self.stack.arbiter) or (self.lock or storage.lock).startswith("/")

    @property
    def lost_s(self) -> float:
        """A little more than the time after which ctdbpyd gives up a silent node."""
        return (Tunables().pause_tolerance if self.tolerance_s is None else self.tolerance_s) + LOST_MARGIN_S

    def __str__(self) -> str:
        daemon = "ctdbpyd" if self.flavour == "ctdbpy" else "Debian's ctdbd"
        sites = ", two sites" if self.has_sites else ""
        return f"{self.stack or f'{self.nodes} nodes, a shared directory'}{sites}, {daemon}"


class Nas:
    """The nodes, a host for clients (c0), and one that watches the addresses (c1). See also `Sites`."""

    def __init__(self, spec: NasSpec, name: str | None, *, stays_up: bool) -> None:
        self.spec = spec
        self.is_ours = spec.flavour == "ctdbpy"
        lock = spec.lock is None or (spec.lock != "none" and spec.lock)
        self.addresses = [f"10.78.0.{200 + number}" for number in range(spec.nodes)]
        self.user = USER
        self.storage: ClusterFileSystem | None = None
        self._stack: Stack | None = None
        self.bed: Bed | None = None
        self.sites: Sites | None = None
        if self.is_ours:
            options = {"--lock": spec.lock, "--pause-tolerance": spec.tolerance_s}
            if spec.has_sites and spec.nodes == 3:
                # A remote node counts for no majority.
                options["--lock"] = spec.lock or FILE_SYSTEMS["shared"].lock
            self.bed = bed = Bed(
                spec.stack or spec.nodes,
                list(filter(spec.serves, SERVICES)),
                name=name,
                clients=4 if spec.has_sites else 2,
                stays_up=stays_up,
                share=POSIX_SHARE,
                init_options=[f"{option}={value}" for option, value in options.items() if value is not None],
                fencing=spec.fencing,
                can_stall=spec.can_stall,
                packages=scene.PACKAGES,
                environ=scene.ENVIRON,
            )
            self.cluster, self.storage, self.user = bed.cluster, bed.storage, bed.user
            self.sites = Sites(bed) if spec.has_sites else None
        elif spec.stack:
            self._stack = stack = Stack(
                spec.stack,
                spec.flavour,
                name=name,
                clients=2,
                stays_up=stays_up,
                share=SHARE,
                fencing=spec.fencing,
                smb_options=_SMB_OPTIONS,
                cluster_lock=lock,
                environ=clock.ENVIRON,
            )
            self.cluster, self.storage, self.user = stack.cluster, stack.storage, stack.user
        else:
            self.cluster = Cluster(
                Lab(name, spec.nodes, 2, stays_up=stays_up),
                spec.flavour,
                scripts=_SCRIPTS,
                public_addresses=[f"{address}/24" for address in self.addresses],
                fencing=spec.fencing,
                cluster_lock=lock,
                environ=clock.ENVIRON,
                priority=True,
            )
        self.cluster.is_supervised = True
        self.lab = self.cluster.lab
        self.hosts = self.lab.nodes
        #: A node, and from when to when its disk was dead. A daemon rightly refuses to start there.
        self.dead_disks: list[tuple[str, float, float]] = []
        self._logs_read: dict[Path, int] = {}

    @property
    def stops_late_writes(self) -> bool:
        """Whether something keeps a lost node from writing: a power switch, or the eviction of CephFS."""
        return self.is_fenced or (self.is_ours and isinstance(self.storage, CephFs))

    @property
    def is_fenced(self) -> bool:
        """Whether the cluster daemon or Pacemaker powers lost nodes off."""
        return self.spec.fencing or bool(self.storage and self.storage.has_pacemaker)

    @property
    def everyday_events(self) -> list[str]:
        """The names of those that it can have. Their times are made for the default of `PauseTolerance`."""
        tolerance_s = self.spec.tolerance_s
        if self.bed is None or (tolerance_s is not None and tolerance_s < Tunables().pause_tolerance):
            return []
        return [each.name for each in possible_events(self.bed) if each.in_soak is not InSoak.NEVER]

    @property
    def fault_pairs(self) -> list[tuple[StandingFault, NodeFault]]:
        """The standing faults that it can have, each with each fault of one node."""
        if self.bed is None:
            return []
        standing, of_node = list(StandingFault), list(NodeFault)
        if EVENTS["share-hangs"] not in possible_events(self.bed):
            standing.remove(StandingFault.HUNG_SHARE)
        if self.lab.layout.kernel:
            of_node.remove(NodeFault.OWN_CHECK)  # The lab cannot have such a node check at once.
        return list(product(standing, of_node))

    @property
    def handicaps(self) -> list[Handicap]:
        """Those that two nodes can have. On CephFS, an eviction stands in for a dead fence device."""
        handicaps = [] if self.lab.layout.kernel else [Handicap.SLOW_DISKS]
        if self.spec.stack and self.spec.stack.arbiter:
            handicaps.append(Handicap.SLOW_ARBITER)
        if self.spec.fencing and not isinstance(self.storage, CephFs):
            handicaps.append(Handicap.DEAD_FENCE_DEVICE)
        return handicaps

    def start(self) -> None:
        """Set the cluster up in its lab, which is up. Raises `LabError`."""
        scene.install(self.lab)
        for host in self.hosts:
            self.lab.power_off(host)
            self.lab.limit_disk(host, DISK_MB)
            self.lab.power_on(host)
        if self.bed:
            self.bed.start()
            if self.sites:
                self.sites.stretch()
            # `share add` cannot switch POSIX locks off, so the other share is a copy that is made by hand.
            settings = self.lab.shell("n0", f"net conf showshare {POSIX_SHARE}").partition("\n")[2]
            section = f"[{SHARE}]\n{settings}\tposix locking = no\n"
        else:
            self._start_ctdbd()
            section = (
                f"{self._stack.section(POSIX_SHARE)}\tposix locking = yes\n"
                if self._stack
                else _POSIX_SECTION
            )
        for host in self.hosts:
            with self.lab.path(host, "/etc/samba/smb.conf").open("a", encoding="utf-8") as file:
                file.write(section)

    def _start_ctdbd(self) -> None:
        if self._stack:
            self._stack.start()
        else:
            samba = Samba(self.lab, options=_SMB_OPTIONS)
            samba.configure()
            self.cluster.configure()
            self.on_all_nodes(self.cluster.start)
            self.cluster.wait_healthy()
            samba.add_user(USER, PASSWORD)
        for host in self.hosts:
            self.lab.path(host, BOOT_SCRIPT).write_text(
                boot_script(self.cluster, self.storage, host), "utf-8"
            )

    def run(
        self, host: str, script: str, timeout_s: float = _COMMAND_TIMEOUT_S
    ) -> CompletedProcess[str] | None:
        """Run lines of shell on a node. Returns None if the node is off or paused, or they do not end."""
        try:
            if self.lab.power(host) == "on":
                argv = ["sh", "-c", script]
                done = self.lab.run(host, argv, timeout_s=timeout_s, check=False, env=clock.ENVIRON)
                return done if done.returncode >= 0 else None
        except LabError:
            pass
        return None

    def client_of(self, address: str) -> str:
        """Return the host of the clients that use an address."""
        return REMOTE_CLIENT if self.sites and address == self.sites.remote_address else "c0"

    def connect(
        self, address: str, timeout_s: float = smb.RESPONSE_TIMEOUT_S, share: str = SHARE, user: str = ""
    ) -> smb.SmbConnection:
        """Log in from a thread that is in the clients' network. Raises `OSError` and `smb.SmbError`."""
        sites, user = self.sites, user or self.user
        with sites.remote_network() if sites and address == sites.remote_address else nullcontext():
            return smb.SmbConnection(
                address, share, user, PASSWORD, connect_timeout_s=_CONNECT_TIMEOUT_S, timeout_s=timeout_s
            )

    def on_all_nodes(self, action: Callable[[str], _T]) -> list[_T]:
        """Call a function for all nodes at once."""
        with ThreadPoolExecutor(len(self.hosts)) as pool:
            return list(pool.map(action, self.hosts))

    def ask_unit(self, host: str, request: str) -> None:
        """Send a request to the unit of a node's daemon, if that runs (`lab.unit`)."""
        with suppress(LabError):
            self.cluster.ask_unit(host, request)

    def has_agent(self, host: str) -> bool:
        """Return whether a node has an agent that is not stopped."""
        done = self.run(host, f"{FIND_AGENT} && grep -q '^State:.[RSD]' /proc/$pid/status")
        return done is not None and done.returncode == 0

    def measure(self, host: str) -> Size | None:
        """Return the present size of a node; None if its daemon does not run."""
        done = self.run(host, _MEASURE)
        if done is None or len(numbers := done.stdout.split()) != 5:
            return None
        started_s = max(at_s for at_s, kind, _pid in self._unit_events(host) if kind == unit.STARTED)
        return Size(time.monotonic(), host, started_s, *map(int, numbers))

    def crashes(self) -> Iterator[Crash]:
        """Yield the exits that nobody has asked for, and the tracebacks, since the last call."""
        for host in self.hosts:
            for path in sorted(filter(Path.is_file, self.cluster.log(host).parent.iterdir())):
                text = self._read_new(path)
                for at_s, kind, number in unit.read_events(text):
                    lacks_disk = any(each == host and a <= at_s <= b for each, a, b in self.dead_disks)
                    if kind == unit.ENDED and not (lacks_disk and number == _CANNOT_START):
                        yield Crash(at_s, host, f"the daemon ended with status {number}")
                    elif kind == unit.START_LIMIT:
                        yield Crash(at_s, host, f"the daemon stays down after {number} starts")
                for error in dict.fromkeys(_TRACEBACK.findall(text)):
                    yield Crash(time.monotonic(), host, f"a traceback in {path.name}: {error}")

    def samba_panics(self) -> list[str]:
        """Return the reason of each panic in Samba's logs."""
        logs = [path for host in self.hosts for path in self.lab.path(host, "/var/log/samba").glob("log.*")]
        texts = (path.read_text(encoding="utf-8", errors="replace") for path in logs)
        return [reason for text in texts for reason in re.findall(r"PANIC \(pid \d+\): (.*) in \d", text)]

    def _unit_events(self, host: str) -> list[tuple[float, str, int]]:
        return unit.read_events(self.lab.path(host, DAEMON_OUTPUT).read_text("utf-8", "replace"))

    def _read_new(self, path: Path) -> str:
        with path.open("rb") as file:
            file.seek(self._logs_read.get(path, 0))
            data = file.read()
        lines = data[: data.rfind(b"\n") + 1]
        self._logs_read[path] = self._logs_read.get(path, 0) + len(lines)
        return lines.decode(errors="replace")
