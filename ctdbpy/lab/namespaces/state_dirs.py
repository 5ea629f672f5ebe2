# SPDX-License-Identifier: GPL-3.0-or-later
"""Where a lab keeps its state, which processes keep it alive, and how labs of dead owners are removed.

A lab named NAME is one directory:

    layout.json        the lab's hosts, and what they are made of
    booted             exists if the nodes boot systemd
    keeper.json        pid and start time of the supervisor, and of the owner if the lab has one
    keeper.log         messages of the supervisor, the switch and the hosts
    inside             link to the root directory of the switch, which sees the mounts of the lab
    cgroup             link to the cgroup of a lab whose nodes boot systemd
    control            Unix socket of the switch
    power/switch       Unix socket for fencing, /power/switch on every node
    cluster/           stands in for the cluster file system, /cluster on every node
    shared.disk        the disk that nodes with a kernel of their own share
    hosts/HOST/console Unix socket on which the host takes commands
    hosts/HOST/live    link to the root directory of the running host
    hosts/HOST/disk/   the host's own /etc, /run, /tmp and parts of /var
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Literal

from ctdbpy.errors import LabError
from ctdbpy.lab.namespaces import cgroups

# The path of a Unix socket has at most 107 bytes.
_SOCKET_PATH_MAX = 100
_SPACE_BYTES_MIN = 1 << 30
_MIN_AGE_S = 60.0

# A host's private directories: those that survive a power cut, and those that do not. Everything else is
# shared with the machine, read-only.
PERSISTENT_DIRS = (
    "/etc",
    "/var/lib/ctdb",
    "/var/lib/samba",
    "/var/log",
    "/var/cache/samba",
    "/var/spool/samba",
    "/var/lib/glusterd",
    "/var/lib/ceph",
    "/var/local",
)
VOLATILE_DIRS = ("/run", "/tmp", "/var/tmp")
#: On nodes this is a file system of its own, which only the lab's namespaces have mounted.
DATABASE_DIR = "/var/lib/ctdb"
#: If a host has this shell script, the host runs it at each boot.
BOOT_SCRIPT = "/etc/lab/boot"
#: A host's directory for programs that a package of this tree would install. It comes last in PATH.
TOOLS = "/etc/lab/bin"

HostKind = Literal["node", "client", "server"]
ClusterMount = Literal["directory", "fuse", "empty"]
DiskKind = Literal["ext4", "xfs", "directory"]


@dataclass(frozen=True, slots=True)
class Layout:
    """The hosts of a lab, and what they are made of.

    - servers: names of the hosts that nodes depend on, such as storage or a domain controller.
    - image: the root directory of nodes and servers. Clients always have the machine's.
    - cluster: what nodes find at /cluster. "directory": one directory that all of them share. "fuse": the
      same behind one FUSE server, which can be paused. "empty": a mount point for a cluster file system.
    - disk: what nodes find at /var/lib/ctdb. "ext4", "xfs": a file system that loses unsynced data in a power
      cut. "directory" loses nothing, and takes their place on a machine without loop devices.
    - kernel: the directory of a kernel that each node boots (`guest`); "" if nodes share the machine's.
    - booted: process 1 of each node is systemd (`systemd`).
    """

    nodes: int
    clients: int
    servers: Sequence[str] = ()
    image: str = "/"
    cluster: ClusterMount = "directory"
    disk: DiskKind = "ext4"
    kernel: str = ""
    booted: bool = False

    def root_of(self, kind: HostKind) -> Path:
        """Return the root directory that a host of this kind is made from."""
        return Path("/" if kind == "client" else self.image)


@dataclass(frozen=True, slots=True)
class ProcessIdentity:
    """A process, described so that a later one with the same pid is not mistaken for it."""

    pid: int
    start_ticks: int

    @classmethod
    def of(cls, pid: int) -> ProcessIdentity:
        """Return the process that has this pid now. Raises `LabError` if there is none."""
        ticks = _start_ticks(pid)
        if ticks is None:
            raise LabError(f"cannot watch process {pid}: it does not exist")
        return cls(pid, ticks)

    def is_alive(self) -> bool:
        return _start_ticks(self.pid) == self.start_ticks


def _pid_namespace() -> int:
    """Return the inode number of this process's pid namespace."""
    return os.stat("/proc/self/ns/pid").st_ino


@dataclass(frozen=True, slots=True)
class Ownership:
    """A lab's supervisor (`keeper`) and its owner (None: the lab stays up until it is taken down).

    processes: the pid namespace in which their pids are valid.
    """

    keeper: ProcessIdentity
    owner: ProcessIdentity | None
    processes: int = field(default_factory=_pid_namespace)

    def is_leftover(self) -> bool:
        if self.processes != _pid_namespace():
            return False  # The lab belongs to another container, or to this container's host.
        return not self.keeper.is_alive() or (self.owner is not None and not self.owner.is_alive())


@dataclass(frozen=True, slots=True)
class StateDir:
    """The paths of one lab."""

    name: str
    root: Path

    @property
    def control(self) -> Path:
        return self.root / "control"

    @property
    def inside(self) -> Path:
        return self.root / "inside"

    @property
    def power(self) -> Path:
        return self.root / "power"

    @property
    def supervisor_log(self) -> Path:
        return self.root / "keeper.log"

    @property
    def cluster(self) -> Path:
        return self.root / "cluster"

    @property
    def cgroup(self) -> Path:
        return self.root / "cgroup"

    def live_root(self, host: str) -> Path:
        return self.root / "hosts" / host / "live"

    def console(self, host: str) -> Path:
        return self.root / "hosts" / host / "console"

    def disk(self, host: str) -> Path:
        return self.root / "hosts" / host / "disk"

    def new_root(self, host: str) -> Path:
        """Where the host builds its root directory. From outside, it looks empty."""
        return self.root / "hosts" / host / "root"

    def write_layout(self, layout: Layout) -> None:
        fields = asdict(layout)
        # Older trees on this machine read the layouts of all labs, and refuse a field that they do not know.
        if fields.pop("booted"):
            (self.root / "booted").touch()
        self._write("layout.json", fields)

    def layout(self) -> Layout:
        """Return the lab's layout. It has no hosts while the lab's directory is being made or removed."""
        try:
            fields = json.loads((self.root / "layout.json").read_text(encoding="utf-8"))
        except FileNotFoundError:
            return Layout(0, 0)
        return Layout(**fields, booted=(self.root / "booted").exists())

    def write_ownership(self, ownership: Ownership) -> None:
        self._write("keeper.json", asdict(ownership))

    def ownership(self) -> Ownership | None:
        """Return the lab's supervisor and owner; None while the lab is being built or removed."""
        try:
            fields = json.loads((self.root / "keeper.json").read_text(encoding="utf-8"))
        except FileNotFoundError:
            return None
        owner = fields["owner"]
        return Ownership(
            ProcessIdentity(**fields["keeper"]),
            ProcessIdentity(**owner) if owner else None,
            fields.get("processes") or _pid_namespace(),
        )

    def _write(self, name: str, fields: dict[str, object]) -> None:
        temporary = self.root / f"{name}.new"
        temporary.write_text(json.dumps(fields), encoding="utf-8")
        temporary.rename(self.root / name)


def create(name: str, *, on_disk: bool = False) -> StateDir:
    """Create the directory of a new lab. Raises `LabError` if the name is taken or not valid."""
    if not name or not all(letter.isalnum() or letter in "-_." for letter in name) or name.startswith("."):
        raise LabError(f"cannot name a lab '{name}': use letters, digits, '-', '_' and '.'")
    if find(name) is not None:
        raise LabError(
            f"cannot build lab '{name}': it is there already (take it down, or give another --name)"
        )
    state_dir = StateDir(name, (_bases()[-1] if on_disk else _base()) / name)
    longest = str(state_dir.console("n000"))
    if len(longest) > _SOCKET_PATH_MAX:
        raise LabError(
            f"cannot build lab '{name}' in '{state_dir.root}': '{longest}' is too long for a Unix socket "
            f"({len(longest)} of {_SOCKET_PATH_MAX} bytes; set CTDBPY_LAB_DIR to a shorter directory)"
        )
    state_dir.root.mkdir(parents=True, mode=0o700)
    # Programs on a host that do not run as root have to pass through it to the host's own parts.
    state_dir.root.parent.chmod(0o755)
    state_dir.root.chmod(0o755)
    for shared in (state_dir.cluster, state_dir.power):
        shared.mkdir()
        shared.chmod(0o755)
    return state_dir


def find(name: str) -> StateDir | None:
    """Return the lab with this name, even if it is a leftover; None if there is none."""
    return next((each for each in list_all() if each.name == name), None)


def list_all() -> Iterator[StateDir]:
    """Yield every lab on this machine, including leftovers."""
    for base in _bases():
        if base.is_dir():
            for root in sorted(base.iterdir()):
                if root.is_dir():
                    yield StateDir(root.name, root)


def sweep(*, timeout_s: float = 5.0) -> list[str]:
    """Remove labs whose owner or supervisor has died, and return their names. Labs in use are not touched."""
    swept = []
    for state_dir in list_all():
        ownership = state_dir.ownership()
        if ownership is None:
            if not _is_old(state_dir.root):
                continue
        elif not ownership.is_leftover():
            continue
        else:
            stop_supervisor(ownership.keeper, timeout_s=timeout_s)
        remove(state_dir)
        swept.append(state_dir.name)
    return swept


def stop_supervisor(supervisor: ProcessIdentity, *, timeout_s: float) -> None:
    """Wait for a supervisor to exit, and kill it after the timeout. Its lab goes down with it."""
    if wait_gone(supervisor, timeout_s=timeout_s):
        return
    os.kill(supervisor.pid, signal.SIGKILL)
    if not wait_gone(supervisor, timeout_s=timeout_s):
        raise LabError(
            f"cannot stop lab supervisor {supervisor.pid}: it survived SIGKILL for {timeout_s:g} s"
        )


def wait_gone(process: ProcessIdentity, *, timeout_s: float) -> bool:
    """Wait until a process has exited; False if it has not within `timeout_s`."""
    deadline_s = time.monotonic() + timeout_s
    while process.is_alive():
        if time.monotonic() >= deadline_s:
            return False
        time.sleep(0.01)
    return True


def remove(state_dir: StateDir) -> None:
    """Delete a lab's directory. Does nothing if it is gone already."""
    cgroups.remove(state_dir.cgroup)
    shutil.rmtree(state_dir.root, ignore_errors=True)
    try:
        state_dir.root.parent.rmdir()
    except OSError:
        pass  # There are other labs in it, or it is gone.


def _bases() -> list[Path]:
    chosen = os.environ.get("CTDBPY_LAB_DIR")
    if chosen:
        return [Path(chosen)]
    # Memory first, because a lab writes many small files and syncs them often.
    return [Path("/dev/shm/ctdbpy-lab"), Path(tempfile.gettempdir()) / "ctdbpy-lab"]


def _base() -> Path:
    bases = _bases()
    for base in bases[:-1]:
        if base.parent.is_dir():
            usage = os.statvfs(base.parent)
            if usage.f_bavail * usage.f_frsize >= _SPACE_BYTES_MIN:
                return base
    return bases[-1]


def _is_old(root: Path) -> bool:
    try:
        return time.time() - root.stat().st_mtime > _MIN_AGE_S
    except FileNotFoundError:
        return False


def _start_ticks(pid: int) -> int | None:
    """Return field 22 of /proc/PID/stat; None if the process does not exist or is dead."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
    except (FileNotFoundError, ProcessLookupError):
        return None
    fields = stat.rpartition(")")[2].split()
    return None if fields[0] in "ZX" else int(fields[19])
