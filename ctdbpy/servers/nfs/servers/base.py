# SPDX-License-Identifier: GPL-3.0-or-later
"""The interface of an NFS server, and the helper daemons that both servers use."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Set
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, Final, TypedDict

from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import ServiceError
from ctdbpy.host.files.atomic import replace_file, rewrite_file
from ctdbpy.net.rpc import oncrpc
from ctdbpy.runtime import commands, service_control
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon
from ctdbpy.servers.facts.locations import Share
from ctdbpy.servers.facts.nfs_servers import ConfiguredExport
from ctdbpy.servers.nfs import handover_client
from ctdbpy.servers.nfs.export_table import Export
from ctdbpy.servers.nfs.servers import memory_lists
from ctdbpy.servers.nfs.servers.counters import ReclaimCounts, StateCounts
from ctdbpy.servers.storage import expected_mounts, mount_guard
from ctdbpy.waiting import attempts
from ctdbpy.wire.constants import NFS_DEFAULT_PORT

if TYPE_CHECKING:
    from ctdbpy.servers.nfs.sentinel_locks import Sentinel

DIRECTORY_LABEL: Final = "the export directory"
SKIP_OPTION: Final = "CTDB_NFS_SKIP_SHARE_CHECK"
LOCALHOST: Final = "127.0.0.1"
#: NFS-Ganesha's defaults for a grace period and a lease.
DEFAULT_GRACE_S: Final = 90.0
DEFAULT_LEASE_S: Final = 60.0
COMMAND_TIMEOUT_S: Final = 10.0
#: The lock manager's procedure that the status monitor calls when a client has restarted.
NLM_SM_NOTIFY: Final = 16
_STATUS_MONITOR: Final = oncrpc.RpcService("status", oncrpc.STATUS, 1)
#: Not on a disk: if that is full, rpc.statd cannot note a client, and the lock manager refuses its reclaims.
_STATD_DIR: Final = Path("/run/ctdb/nfs-statd")
_OLD_STATD_DIR: Final = Path("/var/lib/ctdb/nfs/statd")
_PING_TIMEOUT_S: Final = 1.0
#: An idle rpc.statd answers within the first time. A busy one is awaited for the second.
_IDLE_ANSWER_S, _BUSY_TIMEOUT_S = 0.2, 10.0
_RPCBIND: Final = Daemon(("rpcbind",), ("rpcbind", "-w"), "rpcbind")
#: systemd starts this unit with rpcbind, and would start rpcbind again for the next call to its port.
_RPCBIND_SOCKET: Final = Daemon(("rpcbind.socket",), _RPCBIND.command, _RPCBIND.process)
_RQUOTAD: Final = Daemon(("quotarpc", "rpc-rquotad"), ("rpc.rquotad",), "rpc.rquotad")


@dataclass(frozen=True, slots=True)
class ServerProfile:
    """What a server is configured to serve, and where. address: empty for all addresses.

    remote_exports: the paths that clients use for storage which it reaches without a mount; "" if unknown.
    """

    versions: tuple[int, ...] = (3, 4)
    has_lock_manager: bool = True
    serves_udp: bool = True
    address: str = ""
    port: int = NFS_DEFAULT_PORT
    remote_exports: tuple[str, ...] = ()


class Holder(TypedDict):
    """A host for which the server keeps state. A count is None if the server does not tell it."""

    client: str
    version: int
    opens: int | None
    locks: int | None
    files: list[str]


class NfsServer(ABC):
    """One NFS server on this node, with its helpers (rpcbind, rpc.statd)."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.etc = Path(node.option("CTDB_SYS_ETCDIR", "/etc"))
        self._lock_port = node.option_int("CTDB_NFS_LOCK_PORT", 599, minimum=1, maximum=65535)
        self.status_port = node.option_int("CTDB_NFS_STATUS_PORT", 595, minimum=1, maximum=65535)
        self._statd_cwd: Path | None = None
        self._restarted: set[str] = set()

    @property
    def _statd(self) -> Daemon:
        command = ["rpc.statd", "--no-notify", "--port", str(self.status_port)]
        command += ["--state-directory-path", str(self._statd_state)]
        callout = self.node.base / "statd-callout"
        if callout.exists():
            command += ["--ha-callout", str(callout)]
        return Daemon(("rpc-statd", "nfs-statd"), tuple(command), "rpc.statd")

    @property
    def _statd_state(self) -> Path:
        """A server that an older release has started keeps its lists where they are, until `start`."""
        default = _STATD_DIR if _STATD_DIR.exists() else _OLD_STATD_DIR
        return Path(self.node.option("CTDB_NFS_STATD_DIR") or default)

    @property
    def lock_port(self) -> int:
        """The port that is configured for the lock manager. Only the port mapper knows where it listens."""
        return self._lock_port

    # -- lifecycle --------------------------------------------------------------------------

    @property
    def helpers(self) -> tuple[Daemon, ...]:
        """What `start` starts beside the server, in the order in which to stop it."""
        return self._statd, _RPCBIND_SOCKET, _RPCBIND

    def start(self) -> None:
        """Start the server and its helpers. Raises ServiceError."""
        self.start_helpers()
        self.start_nfs()

    def start_helpers(self) -> None:
        """Start all but the server itself. Raises ServiceError."""
        if not service_control.is_running(self.node, _RPCBIND):
            service_control.start(self.node, _RPCBIND)
        if not self.node.option("CTDB_NFS_STATD_DIR"):
            _create_statd_directory()
        _clear_statd_lists(self._statd_state)
        service_control.restart(self.node, self._statd)
        if not self.node.option("CTDB_NFS_STATD_DIR") and service_control.is_systemd(self.node):
            self._prepare_statd_unit()

    def _prepare_statd_unit(self) -> None:
        """A systemd unit has a directory of its own, which only the running process shows."""
        directory = self.statd_directory()
        if _clear_statd_lists(directory):
            service_control.restart(self.node, self._statd)
        try:
            memory_lists.mount(directory / "sm")
        except (ServiceError, OSError) as error:
            self.node.warnings.append(f"{error}; NFSv3 clients get no locks while '{directory}' is full")

    def stop(self) -> None:
        """Stop the server and rpc.statd.

        The port mapper stays, as it may have other users. Raises ServiceError.
        """
        self.stop_nfs()
        service_control.stop(self.node, self._statd)
        memory_lists.unmount()

    def restart(self, service: str) -> None:
        """Restart the daemon that answers for an RPC service. Raises ServiceError."""
        part = service if service in ("portmapper", "status", "rquotad") else "nfs"
        if part in self._restarted:
            return  # It was restarted for another of its services.
        self._restarted.add(part)
        if part == "portmapper":
            service_control.restart(self.node, _RPCBIND)
        elif part == "status":
            # Its lists stay, so it keeps monitoring the same clients.
            service_control.restart(self.node, self._statd)
        elif part == "rquotad":
            service_control.restart(self.node, _RQUOTAD)
            if not service_control.processes(_RQUOTAD):
                # Debian's unit starts it only if /etc/fstab has quotas, and cluster file systems are not in
                # there.
                commands.run(_RQUOTAD.command, timeout_s=COMMAND_TIMEOUT_S)
        else:
            self._restart_nfs()

    def repair_status_monitor(self) -> None:
        """Restart rpc.statd if it is gone, without waiting for `monitor`. Raises ServiceError.

        Without it the lock manager refuses each reclaim, and clients do not retry.
        """
        try:
            oncrpc.null(LOCALHOST, _STATUS_MONITOR, timeout_s=_PING_TIMEOUT_S)
        except (oncrpc.RpcTimeoutError, oncrpc.RpcRefusedError):
            pass  # It runs, and may be waiting for its callout.
        except ServiceError as error:
            self.node.warnings.append(f"{error}; status is restarted")
            service_control.restart(self.node, self._statd)

    def wait_for_status_monitor(self) -> None:
        """Wait until rpc.statd has no more calls of the lock manager to answer, or until a timeout.

        It answers one call at a time, and its callout or a name lookup can take seconds. The lock manager
        has checked for a grace period before that call, and does not check again. From 6.5 on, NFS-Ganesha
        also begins a grace period without waiting for such requests, unless `Sticky_Grace` is set.
        """
        for _ in attempts(_IDLE_ANSWER_S, _BUSY_TIMEOUT_S):
            try:
                oncrpc.null(LOCALHOST, _STATUS_MONITOR, timeout_s=_IDLE_ANSWER_S)
            except oncrpc.RpcTimeoutError:
                continue
            except ServiceError:
                pass  # It does not run, so nothing waits for it.
            return

    def is_starting(self, port: int) -> bool:
        """Whether the server has been started a short while ago, and does not listen at its port yet."""
        return False

    def _restart_nfs(self) -> None:
        if not mount_guard.is_stopped(self.node, "nfs"):
            self.stop_nfs()
            self.start_nfs()

    def monitored_clients(self, file: str) -> frozenset[str]:
        """The lock manager's names for the client in a file of rpc.statd: one for each of its addresses."""
        # A line has the numbers of the program to notify, then the client's name and the server's.
        lines = read_optional(self.statd_directory() / "sm" / file).splitlines()
        return frozenset(name for line in lines for name in line.split()[-2:-1])

    def statd_directory(self) -> Path:
        """The directory where the status monitor lists the clients that it watches: its working directory."""
        if self._statd_cwd is None:
            pid = service_control.main_process(self._statd)
            if pid is None:
                return self._statd_state
            with suppress(OSError):
                self._statd_cwd = Path(os.readlink(f"/proc/{pid}/cwd"))
        return self._statd_cwd or self._statd_state

    def v4_clients(self) -> set[str] | None:
        """The NFSv4 clients of this node, by the server's own names.

        None if no other server can take them over.
        """
        return None

    def v4_recovery_dirs(self) -> list[Path]:
        """The directories that change when an NFSv4 client comes or goes."""
        return []

    @abstractmethod
    def unlist_v4_clients(self, clients: Collection[str]) -> None:
        """Take clients off `v4_clients` until they come again."""

    @abstractmethod
    def release_v4_clients(self, address: str, owners: Collection[str]) -> None:
        """Release what NFSv4 clients hold through an address. owners: what they call themselves."""

    def v4_state_counts(self) -> dict[str, StateCounts]:
        """What each host has here by NFSv4, as far as the server tells. Raises ServiceError."""
        return {}

    def count_reclaims(self) -> ReclaimCounts:
        """Raises ServiceError."""
        return ReclaimCounts()

    @property
    def releases_by_address(self) -> bool:
        """Whether `release_v4_clients` also releases the NFSv3 locks that were taken at the address."""
        return False

    @abstractmethod
    def configuration_warnings(self) -> list[Condition]:
        """The settings and known faults that harm clients."""

    @property
    def serves_udp(self) -> bool:
        """Whether its lock manager answers clients and the status monitor by UDP."""
        return True

    @property
    def has_quotas(self) -> bool:
        """Whether quotas are answered by a separate daemon (rpc.rquotad) that can be started here."""
        return False

    def start_nfs(self) -> None:
        """Start the server, once no client can reach it too early."""
        handover_client.announce(self.node, "start")
        self._start_nfs()

    def stop_nfs(self) -> None:
        """Stop the server, once no other node can grant its clients' locks."""
        handover_client.announce(self.node, "stop")
        self._stop_nfs()

    def kill_nfs(self) -> None:
        """Stop the server without letting it close its files, as far as that is possible."""
        self._stop_nfs()

    @abstractmethod
    def _start_nfs(self) -> None: ...

    @abstractmethod
    def _stop_nfs(self) -> None: ...

    # -- locks -------------------------------------------------------------------------------

    #: Whether it can begin a grace period without being restarted.
    has_online_grace: ClassVar[bool]

    @property
    def grace_s(self) -> float:
        """The length of its grace periods."""
        return DEFAULT_GRACE_S

    @property
    def lease_s(self) -> float:
        """The time within which each NFSv4 client calls the server, and so notices a failover."""
        return DEFAULT_LEASE_S

    def sentinels(self, role: str) -> list[Sentinel]:
        """A sentinel for each session of a file system in which it holds locks. May hang."""
        from ctdbpy.servers.nfs.sentinel_locks import on_mounts

        if mount_guard.is_stopped(self.node, "nfs"):
            raise ServiceError("a file system is not mounted")
        writable = {share.directory for share in self.exports() if share.is_writable}
        return on_mounts(writable - self.unmounted_exports(), role)

    @abstractmethod
    def renew_grace(self) -> None:
        """Restart the timer of the grace period, if it `has_online_grace`."""

    @abstractmethod
    def begin_grace(self, clients: Collection[str]) -> None:
        """Begin a grace period in which these NFSv4 clients may reclaim what other nodes gave them."""

    @abstractmethod
    def check_grace(self) -> None:
        """Raise ServiceError if the server could certainly not begin a grace period now."""

    @abstractmethod
    def drop_locks(self, clients: list[str]) -> None:
        """Release all NLM locks of these clients: from now on another server grants these locks."""

    @abstractmethod
    def incarnation(self) -> str:
        """An identifier that changes with each start of the server, which loses its locks.

        Empty if it does not run.
        """

    @abstractmethod
    def exports(self) -> list[Share]:
        """The directories of this host that it exports."""

    def direct_storage(self) -> set[tuple[str, str]]:
        """See `shares.FileServer`."""
        return set()

    @abstractmethod
    def profile(self) -> ServerProfile:
        """What it is configured to serve."""

    # -- exports without their storage; see `file_server.Gate` --------------------------------

    #: Whether it goes on using a file system after that was unmounted, and not the directory below.
    holds_file_systems: ClassVar[bool]

    def unmounted_exports(self) -> set[str]:
        """The directories that it must not serve now. If they are unknown, `mount_guard` stops it."""
        with suppress(ServiceError):
            if not self.node.option_bool(SKIP_OPTION, default=False):
                memory = expected_mounts.REMEMBERED.of("nfs")
                found = expected_mounts.find_unmounted_paths(
                    self.node, memory, DIRECTORY_LABEL, lambda: [each.directory for each in self.exports()]
                )
                return set(found)
        return set()

    def should_stop_without(self, directories: Set[str]) -> bool:
        """See `Gate.should_stop`."""
        return False

    @abstractmethod
    def close_exports(self, directories: Set[str]) -> None:
        """Have the running server stop serving these directories. Its files stay as they are."""

    @abstractmethod
    def open_exports(self, directories: Set[str]) -> None:
        """Undo `close_exports`."""

    @property
    @abstractmethod
    def reload_witness(self) -> Path:
        """A file that changes when the server reads its exports again."""

    # -- users and clients -------------------------------------------------------------------

    @property
    def keytab(self) -> Path:
        return self.etc / "krb5.keytab"

    @abstractmethod
    def forget_groups(self) -> None:
        """Empty its cache of users' groups. Raises ServiceError."""

    @abstractmethod
    def v4_holders(self) -> list[Holder]:
        """The hosts that have mounted it by NFSv4."""

    @abstractmethod
    def free_v4_state(self, host: str) -> str:
        """End a host's opens and locks. Returns why it cannot, or ""."""

    @abstractmethod
    def free_v3_locks(self, names: list[str]) -> None:
        """End the locks of the clients with these names, and no others."""

    # -- exports of `ctdbctl export` -----------------------------------------------------------

    @abstractmethod
    def exports_by_hand(self) -> list[ConfiguredExport]:
        """The exports in all its files but that of `write_exports`."""

    @abstractmethod
    def ids_by_hand(self) -> dict[str, str]:
        """For each of those, by the path that clients mount, the settings that go into its file handles."""

    @abstractmethod
    def all_exports(self) -> list[ConfiguredExport]:
        """The managed exports, and those by hand."""

    @abstractmethod
    def read_by_hand(self, export: ConfiguredExport, path: str) -> Export:
        """One of `exports_by_hand` as a managed export of this directory. Raises InvalidArgument."""

    @abstractmethod
    def write_exports(self, exports: list[Export]) -> None:
        """Write these exports to a file of their own, which it reads when it starts."""

    @abstractmethod
    def has_written(self, exports: list[Export]) -> bool:
        """Whether that file has the text for these exports."""

    @abstractmethod
    def read_back(self, exports: list[Export]) -> dict[int, str]:
        """Ask the running server for these exports. Returns how they differ, by id."""

    def read_back_pause_s(self, exports: list[Export]) -> float:
        """The least time between two routine calls of `read_back` for these exports."""
        return 0.0

    @abstractmethod
    def update_exports(self, exports: list[Export], changed: dict[int, str]) -> dict[str, str]:
        """Have the running server follow that file. Returns why it refuses exports, by path.

        changed: the paths of new, changed and removed exports, by id.
        """


def _create_statd_directory() -> None:
    """rpc.statd runs as the owner of its directory, so one that the site has chosen carries over."""
    for name in ("", "sm", "sm.bak"):
        (_STATD_DIR / name).mkdir(parents=True, exist_ok=True)
        with suppress(FileNotFoundError):
            old = (_OLD_STATD_DIR / name).stat()
            os.chown(_STATD_DIR / name, old.st_uid, old.st_gid, follow_symlinks=False)


def _clear_statd_lists(directory: Path) -> bool:
    """True if they had a client. Its locks are gone, and the cluster's database says whom to notify."""
    entries: list[Path] = []
    for part in (directory / "sm", directory / "sm.bak"):
        part.mkdir(parents=True, exist_ok=True)
        entries += part.iterdir()
    for entry in entries:
        entry.unlink(missing_ok=True)
    return bool(entries)


def edit_files(files: Iterable[Path], edit: Callable[[str], str]) -> None:
    """Change those of an administrator's files that exist. Raises OSError."""
    for file in filter(Path.exists, files):
        if (new := edit(old := file.read_bytes().decode(errors="surrogateescape"))) != old:
            rewrite_file(file.resolve(), new.encode(errors="surrogateescape"))


def write_if_changed(path: Path, text: str) -> None:
    """Replace a file, unless it has this text. Raises OSError."""
    if read_optional(path) != text:
        path.parent.mkdir(exist_ok=True)
        replace_file(path, text.encode(), 0o644)


def read_optional(path: Path) -> str:
    """The text of a file; empty if it does not exist."""
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return ""
