# SPDX-License-Identifier: GPL-3.0-or-later
"""The two NFS servers, NFS-Ganesha and the kernel's: how each starts, stops, and begins a grace period."""

from __future__ import annotations

import os
import random
import re
import shutil
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, Final

from ctdbpy.config.schema import mounts
from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService, opaque, uint
from ctdbpy.services.nfs.servers.ganesha_configuration import (
    TAKEOVER_ADDRESS,
    GaneshaConfiguration,
    client_names,
)
from ctdbpy.services.runtime import commands, port_block, service_control
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.service_control import Daemon
from ctdbpy.services.storage import shares
from ctdbpy.services.storage.shares import Share

if TYPE_CHECKING:
    from ctdbpy.services.nfs.sentinel_locks import Sentinel

LOCALHOST: Final = "127.0.0.1"
#: NFS-Ganesha's defaults for a grace period and a lease.
_GRACE_S: Final = 90.0
_LEASE_S: Final = 60.0
#: lockd's grace period is 50 s by default. It is renewed at this age, which leaves clients 30 s.
_LOCKD_RENEW_S: Final = 20.0
_COMMAND_TIMEOUT_S: Final = 10.0
_DBUS_TIMEOUT_S: Final = 3.0
_RPC_TIMEOUT_S: Final = 2.0
_BUS_NAME: Final = "org.ganesha.nfsd"
#: NFS-Ganesha's grace event codes. _RELEASE_IP takes a part of a client's name, or
#: in new releases an address. _TAKE_IP takes an address.
_JUST_GRACE: Final = 0
_RELEASE_IP: Final = 2
_TAKE_IP: Final = 5
_ONE_BY_ONE_MAX: Final = 50
#: Words for "no" in NFS-Ganesha's configuration.
_OFF: Final = ("false", "no", "off")
#: The lock manager's procedure that the status monitor calls when a client has restarted.
NLM_SM_NOTIFY: Final = 16
#: The client's state number in the call. NFS-Ganesha keeps locks that were taken in this state; clients take
#: locks only in states with odd numbers, so none are kept.
_RESTARTED_STATE: Final = 2
_PRIVATE: Final = b"\0" * 16

#: Names of upstream's callouts. This package does their work itself.
_CALLOUTS: Final = ("", "nfs-linux-kernel-callout", "nfs-ganesha-callout")

_RPCBIND: Final = Daemon(("rpcbind",), ("rpcbind", "-w"), "rpcbind")
_RQUOTAD: Final = Daemon(("quotarpc", "rpc-rquotad"), ("rpc.rquotad",), "rpc.rquotad")


@dataclass(frozen=True, slots=True)
class ServerProfile:
    """What a server is configured to serve, and where. address: empty for all addresses.

    has_remote_storage: it may wait for storage that is not mounted on this host.
    """

    versions: tuple[int, ...] = (3, 4)
    has_lock_manager: bool = True
    serves_udp: bool = True
    address: str = ""
    port: int = 2049
    has_remote_storage: bool = False


def configured_server(event: ScriptEvent) -> NfsServer:
    """The server that the options select. Raises ServiceError."""
    kind = event.option("CTDB_NFS_SERVER")
    if not kind:
        # Configurations made for upstream's scripts choose the server by the name of its callout.
        kind = "ganesha" if "ganesha" in event.option("CTDB_NFS_CALLOUT") else "kernel"
    if kind == "ganesha":
        return Ganesha(event)
    if kind == "kernel":
        return KernelServer(event)
    raise event.option_error("CTDB_NFS_SERVER", "it must be 'kernel' or 'ganesha'")


def custom_callout(event: ScriptEvent) -> str:
    """The administrator's own callout, which is not run; empty if there is none."""
    callout = event.option("CTDB_NFS_CALLOUT")
    is_known = event.option("CTDB_NFS_SERVER") or Path(callout).name in _CALLOUTS
    return "" if is_known else callout


class NfsServer(ABC):
    """One NFS server on this node, with its helpers (rpcbind, rpc.statd)."""

    def __init__(self, event: ScriptEvent) -> None:
        self.event = event
        self.lock_port = event.option_int("CTDB_NFS_LOCK_PORT", 599, minimum=1, maximum=65535)
        self.status_port = event.option_int("CTDB_NFS_STATUS_PORT", 595, minimum=1, maximum=65535)
        state = event.option("CTDB_NFS_STATD_DIR", "/var/lib/ctdb/nfs/statd")
        callout = event.base / "statd-callout"
        command = ["rpc.statd", "--no-notify", "--port", str(self.status_port)]
        command += ["--state-directory-path", state]
        if callout.exists():
            command += ["--ha-callout", str(callout)]
        self._statd_state = Path(state)
        self._statd_cwd: Path | None = None
        self._restarted: set[str] = set()
        self._statd = Daemon(("rpc-statd", "nfs-statd"), tuple(command), "rpc.statd")

    # -- lifecycle --------------------------------------------------------------------------

    def start(self) -> None:
        """Start the server and its helpers. Raises ServiceError."""
        if not service_control.is_running(self.event, _RPCBIND):
            service_control.start(self.event, _RPCBIND)
        for part in ("sm", "sm.bak"):
            # Clear rpc.statd's own lists. Those clients have lost their locks, and the cluster's database
            # says which clients to notify.
            directory = self._statd_state / part
            directory.mkdir(parents=True, exist_ok=True)
            for entry in directory.iterdir():
                entry.unlink()
        service_control.restart(self.event, self._statd)
        self.start_nfs()

    def stop(self) -> None:
        """Stop the server and rpc.statd.

        The port mapper stays, as it may have other users. Raises ServiceError.
        """
        self.stop_nfs()
        service_control.stop(self.event, self._statd)

    def restart(self, service: str) -> None:
        """Restart the daemon that answers for an RPC service. Raises ServiceError."""
        part = service if service in ("portmapper", "status", "rquotad") else "nfs"
        if part in self._restarted:
            return  # It was restarted for another of its services.
        self._restarted.add(part)
        if part == "portmapper":
            service_control.restart(self.event, _RPCBIND)
        elif part == "status":
            # Its lists stay, so it keeps monitoring the same clients.
            service_control.restart(self.event, self._statd)
        elif part == "rquotad":
            service_control.restart(self.event, _RQUOTAD)
            if not service_control.processes(_RQUOTAD):
                # Debian's unit starts it only if /etc/fstab has quotas, and cluster file systems are not in
                # there.
                commands.run(_RQUOTAD.command, timeout_s=_COMMAND_TIMEOUT_S)
        else:
            self._restart_nfs()

    def _restart_nfs(self) -> None:
        if not shares.is_stopped(self.event, "nfs"):
            self.stop_nfs()
            self.start_nfs()

    def monitored_clients(self, files: Iterable[str] | None = None) -> dict[str, float]:
        """The clients that rpc.statd monitors because they hold locks here: name -> time since when.

        files: the names of the status monitor's files to read, or None for all.
        """
        directory = self.statd_directory() / "sm"
        found = {}
        for file in directory.glob("*") if files is None else map(directory.joinpath, files):
            # A file has the numbers of the program to notify, then the client's name and the server's.
            with suppress(FileNotFoundError):  # The client holds no locks any more.
                words = file.read_text(encoding="utf-8", errors="replace").split()
                found.update(dict.fromkeys(words[-2:-1], file.stat().st_mtime))
        return found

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

    def reclaimable_v4_clients(self) -> set[str]:
        """The NFSv4 clients of this node, with those from before the server's start."""
        return set()

    def v4_recovery_dirs(self) -> list[Path]:
        """The directories that change when an NFSv4 client comes or goes."""
        return []

    @abstractmethod
    def release_v4_clients(self, address: str) -> set[str]:
        """Release what NFSv4 clients hold through an address that leaves: its next node grants it again.

        Returns these clients.
        """

    @property
    def releases_by_address(self) -> bool:
        """Whether `release_v4_clients` also releases the NFSv3 locks that were taken at the address."""
        return False

    @abstractmethod
    def unblock_address(self, address: str) -> None:
        """Let clients reach the server at an arriving address, even if it left this node a moment ago."""

    def configuration_warnings(self) -> list[str]:
        """The settings that make clients lose their locks, each with its fix."""
        return []

    @property
    def serves_udp(self) -> bool:
        """Whether its lock manager answers clients and the status monitor by UDP."""
        return True

    @property
    def has_quotas(self) -> bool:
        """Whether quotas are answered by a separate daemon (rpc.rquotad) that can be started here."""
        return False

    @abstractmethod
    def start_nfs(self) -> None: ...

    @abstractmethod
    def stop_nfs(self) -> None: ...

    # -- locks -------------------------------------------------------------------------------

    #: Whether it can begin a grace period without being restarted.
    has_online_grace: ClassVar[bool]

    @property
    def grace_s(self) -> float:
        """The length of its grace periods."""
        return _GRACE_S

    @property
    def lease_s(self) -> float:
        """The time within which each NFSv4 client calls the server, and so notices a failover."""
        return _LEASE_S

    def sentinels(self, role: str) -> list[Sentinel]:
        """A sentinel for each session of a file system in which it holds NFSv3 locks. May hang."""
        from ctdbpy.services.nfs.sentinel_locks import on_mounts

        if shares.is_stopped(self.event, "nfs"):
            raise ServiceError("a file system is not mounted")
        return on_mounts((share.directory for share in self.exports() if share.is_writable), role)

    @abstractmethod
    def renew_grace(self) -> None:
        """Make sure that most of a grace period is still to come. No client may have reclaimed a lock yet."""

    @abstractmethod
    def extend_grace(self) -> None:
        """Restart the timer of a running grace period, if that costs no locks."""

    def begin_takeover_grace(self, clients: set[str]) -> None:
        """Begin a grace period in which these NFSv4 clients may reclaim locks that other nodes gave them."""
        self.begin_grace("")

    @abstractmethod
    def begin_grace(self, address: str) -> None:
        """Begin a grace period, or extend the current one. address: the arriving one, for the log."""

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

    @abstractmethod
    def profile(self) -> ServerProfile:
        """What it is configured to serve."""


class Ganesha(NfsServer):
    """NFS-Ganesha. Its grace periods are begun over D-Bus."""

    has_online_grace = True

    def __init__(self, event: ScriptEvent) -> None:
        super().__init__(event)
        self._config = Path(event.option("CTDB_GANESHA_CONF", "/etc/ganesha/ganesha.conf"))
        log = event.option("CTDB_GANESHA_LOG", "/var/log/ganesha/ganesha.log")
        pid_file = Path("/run/ganesha.pid")
        # NFS-Ganesha's default epoch is the second of its start. Two nodes that start in the same second
        # would have the same epoch, and each would mistake the other's clients for its own.
        epoch = str(random.randrange(1, 1 << 31))
        command = ("ganesha.nfsd", "-f", str(self._config), "-L", log, "-p", str(pid_file), "-E", epoch)
        self._daemon = Daemon(("nfs-ganesha", "ganesha"), command, "ganesha.nfsd", pid_file)
        self._log = Path(log)

    @property
    def daemon(self) -> Daemon:
        """Its program and unit."""
        return self._daemon

    def start_nfs(self) -> None:
        self._log.parent.mkdir(parents=True, exist_ok=True)
        service_control.start(self.event, self._daemon)

    def stop_nfs(self) -> None:
        service_control.stop(self.event, self._daemon)

    @property
    def grace_s(self) -> float:
        value = self.configuration().value("Grace_Period")
        return float(value) if value.isdigit() else _GRACE_S

    @property
    def lease_s(self) -> float:
        value = self.configuration().value("Lease_Lifetime")
        return float(value) if value.isdigit() else _LEASE_S

    def sentinels(self, role: str) -> list[Sentinel]:
        from ctdbpy.net.rpc.nfs3 import Nfs3Client
        from ctdbpy.services.nfs.sentinel_locks import ServerSentinel

        profile = self.profile()
        if 3 not in profile.versions or not profile.has_lock_manager:
            return []
        return super().sentinels(role) + [
            ServerSentinel(path, role, Nfs3Client(profile.address or LOCALHOST, profile.port, self.lock_port))
            for path in self.configuration().remote_v3_exports()
        ]

    def configuration(self) -> GaneshaConfiguration:
        """Its configuration as it is now. Raises ServiceError."""
        return GaneshaConfiguration(self._config)

    def v4_clients(self) -> set[str] | None:
        configuration = self.configuration()
        return configuration.clients() if configuration.supports_takeover else None

    def reclaimable_v4_clients(self) -> set[str]:
        configuration = self.configuration()
        return (
            configuration.clients() | configuration.old_clients()
            if configuration.supports_takeover
            else set()
        )

    def v4_recovery_dirs(self) -> list[Path]:
        if not self.configuration().supports_takeover:
            return []
        shared = self.configuration().recovery_dir
        return [shared, *(each for each in shared.glob("node*") if each.is_dir())]

    def begin_takeover_grace(self, clients: set[str]) -> None:
        configuration = self.configuration()
        if configuration.supports_takeover:
            configuration.write_takeover_clients(clients, with_marker=bool(clients) and self._reads_marker())
        self.begin_grace(TAKEOVER_ADDRESS)

    def _reads_marker(self) -> bool:
        """Whether the running server looks for the file `reclaim_complete` in a client's directory.

        Older releases ignore a client that has this file. The first release that reads it is not known, so
        this looks for the name of that function in the server's library.
        """
        with suppress(OSError):
            maps = _read(Path(f"/proc/{service_control.main_process(self._daemon)}/maps"))
            if library := re.search(r"/\S*libganesha_nfsd\S*", maps):
                return b"fs_check_reclaim_complete" in Path(library[0]).read_bytes()
        return False

    def release_v4_clients(self, address: str) -> set[str]:
        port = int(self.configuration().value("NFS_Port", "2049"))
        clients = self.v4_clients()
        if not clients:
            return set()
        # Imported here: no other event needs it, and the import takes as long as all the others together.
        from ctdbpy.services.runtime import connections

        peers = connections.clients(address, port)
        names = client_names(clients, peers)
        if not names:
            return set()
        port_block.block(address, port)
        # For many clients one call releases the locks of all clients. Those of other addresses then reclaim
        # their locks here again.
        is_all = len(names) > _ONE_BY_ONE_MAX
        if self.releases_by_address:
            self._call_grace(f"{_RELEASE_IP}:{address}")
        try:
            for name in [""] if is_all else names:
                self._call_grace(f"{_RELEASE_IP}:{name}")
        except ServiceError:
            if not self.releases_by_address:
                raise
        return {client for client in clients if is_all or client_names([client], peers)}

    @property
    def releases_by_address(self) -> bool:
        # Up to 7-dev.11 the argument is a part of a client's name. Some later release refuses names.
        return self._major_version >= 7

    def unblock_address(self, address: str) -> None:
        port_block.unblock(address, int(self.configuration().value("NFS_Port", "2049")))

    def configuration_warnings(self) -> list[str]:
        configuration = self.configuration()
        found = configuration.warnings()
        if configuration.supports_takeover and not configuration.value("Grace_Period"):
            found.append(
                "NFSv4 clients wait 90 s for new opens and locks after an address moves: "
                "set 'Grace_Period = 10' in the block NFSv4 on all nodes; "
                "the cluster extends it while clients are missing"
            )
        # glusterfs_lock_op2: 4.3 closes the file of an NFSv4 lock at once; 6.5 and 9.14 ignore a denial.
        if configuration.uses_fsal("GLUSTER", 4):
            found.append(
                "with the FSAL GLUSTER, NFSv4 clients of two nodes can get the same lock: "
                "set 'Protocols = 3' for exports whose clients need locks, and enable 61.nlm-forward"
            )
        elif configuration.uses_fsal("GLUSTER", 3) and self._major_version >= 6:
            found.append(
                "the FSAL GLUSTER of this NFS-Ganesha grants locks that GlusterFS denies: "
                "it needs 61.nlm-forward, and SMB clients must not lock the same files"
            )
        # Source: nfs-ganesha/ntirpc issue 326. Debian 13 has a library with this fault.
        if configuration.value("Enable_UDP").lower() not in _OFF and self._major_version == 6:
            found.append(
                "NFS-Ganesha 6 answers one UDP call, then keeps a CPU busy; 'mount' for NFSv3 "
                "makes such a call: set 'Enable_UDP = false' in the block NFS_CORE_PARAM on all nodes"
            )
        return found

    @property
    def serves_udp(self) -> bool:
        return self.configuration().value("Enable_UDP").lower() not in (*_OFF, "mount")

    @cached_property
    def _major_version(self) -> int:
        """The first number of its release; 0 if it is unknown."""
        try:
            result = commands.run([self._daemon.command[0], "-v"], timeout_s=_COMMAND_TIMEOUT_S)
        except ServiceError:
            return 0  # The start of the server reports the reason.
        found = re.search(r"Release = V(\d+)", result.output + result.stderr)
        return int(found[1]) if found else 0

    def begin_grace(self, address: str) -> None:
        self._call_grace(f"{_TAKE_IP}:{address}")

    def renew_grace(self) -> None:
        self._call_grace(f"{_JUST_GRACE}:")

    def extend_grace(self) -> None:
        # The answer has two booleans: whether a grace period runs, and whether the call has succeeded.
        if "boolean false" not in self._call_admin("get_grace"):
            self.renew_grace()

    def _call_admin(self, method: str, *arguments: str) -> str:
        argv = ["dbus-send", "--system", "--print-reply", f"--reply-timeout={_DBUS_TIMEOUT_S * 1000:.0f}"]
        argv += [f"--dest={_BUS_NAME}", "/org/ganesha/nfsd/admin", f"org.ganesha.nfsd.admin.{method}"]
        return commands.run([*argv, *arguments], timeout_s=_DBUS_TIMEOUT_S + 1).output

    def _call_grace(self, argument: str) -> None:
        reply = self._call_admin("grace", f"string:{argument}")
        if "boolean true" not in reply:
            raise ServiceError(f"cannot begin a grace period: NFS-Ganesha says '{' '.join(reply.split())}'")

    def check_grace(self) -> None:
        if not service_control.is_running(self.event, self._daemon):
            return  # The checks of its RPC services report that, and count the failures.
        argv = ["dbus-send", "--system", "--print-reply=literal", "--dest=org.freedesktop.DBus"]
        argv += ["/org/freedesktop/DBus", "org.freedesktop.DBus.NameHasOwner", f"string:{_BUS_NAME}"]
        reply = commands.run(argv, timeout_s=_DBUS_TIMEOUT_S + 1).output
        if "true" not in reply:
            raise ServiceError("cannot begin grace periods: NFS-Ganesha does not listen on D-Bus")

    def drop_locks(self, clients: list[str]) -> None:
        """Tell NFS-Ganesha that these clients have restarted, as rpc.statd would: it frees their locks."""
        lock_manager = RpcService("nlockmgr", oncrpc.LOCK_MANAGER, 4, self.lock_port)
        try:
            for client in clients:
                restarted = opaque(client.encode()) + uint(_RESTARTED_STATE) + _PRIVATE
                oncrpc.call(LOCALHOST, lock_manager, NLM_SM_NOTIFY, restarted, timeout_s=_RPC_TIMEOUT_S)
        except ServiceError:
            # A server that does not answer must not keep the locks.
            service_control.stop(self.event, self._daemon)

    def incarnation(self) -> str:
        pid = service_control.main_process(self._daemon)
        if pid is None:
            return ""
        try:
            stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
        except OSError:
            return ""
        return f"{pid} {stat.rpartition(')')[2].split()[19]}"

    def exports(self) -> list[Share]:
        return self.configuration().exports()

    def profile(self) -> ServerProfile:
        configuration = self.configuration()
        address = configuration.value("Bind_addr")
        return ServerProfile(
            configuration.versions,
            configuration.value("Enable_NLM").lower() not in _OFF,
            self.serves_udp,
            "" if address in ("0.0.0.0", "::") else address,
            int(configuration.value("NFS_Port", "2049")),
            configuration.has_remote_storage,
        )


class KernelServer(NfsServer):
    """The kernel's server.

    It begins a grace period only when it starts, so this stops and starts its threads.
    """

    has_online_grace = False

    _ETAB: Final = Path("/var/lib/nfs/etab")
    _VERSIONS: Final = Path("/proc/fs/nfsd/versions")

    def __init__(self, event: ScriptEvent) -> None:
        super().__init__(event)
        self._threads = str(event.option_int("CTDB_NFS_THREADS", 8, minimum=1, maximum=10000))
        mount_port = event.option_int("CTDB_NFS_MOUNT_PORT", 597, minimum=1, maximum=65535)
        # The systemd unit runs exportfs and rpc.mountd as well. The server's threads belong to the kernel.
        self._unit = Daemon(("nfs-kernel-server", "nfs-server"), ("rpc.nfsd", self._threads), "nfsd")
        self._mountd = Daemon(("nfs-mountd",), ("rpc.mountd", "--port", str(mount_port)), "rpc.mountd")

    def start_nfs(self) -> None:
        self._start_threads()
        self._record_incarnation()

    def _start_threads(self) -> None:
        # These settings exist only with the module. If lockd is built into the kernel, modprobe may fail.
        with suppress(ServiceError):
            commands.run(["modprobe", "lockd"], timeout_s=_COMMAND_TIMEOUT_S)
        ports = [f"fs.nfs.{name}={self.lock_port}" for name in ("nlm_tcpport", "nlm_udpport")]
        commands.run(["sysctl", "-q", "-w", *ports], timeout_s=_COMMAND_TIMEOUT_S)
        if not service_control.is_systemd(self.event):
            commands.run(["exportfs", "-ra"], timeout_s=_COMMAND_TIMEOUT_S)
            service_control.restart(self.event, self._mountd)
        service_control.start(self.event, self._unit)

    def stop_nfs(self) -> None:
        if service_control.is_systemd(self.event):
            service_control.stop(self.event, self._unit)
            return
        commands.run(["rpc.nfsd", "0"], timeout_s=_COMMAND_TIMEOUT_S)
        service_control.stop(self.event, self._mountd)

    def begin_grace(self, address: str) -> None:
        self._restart_nfs()

    def renew_grace(self) -> None:
        age_s = time.time() - self._incarnation_file().stat().st_mtime
        if age_s > _LOCKD_RENEW_S and not shares.is_stopped(self.event, "nfs"):
            self.stop_nfs()
            self._start_threads()
            self._incarnation_file().touch()  # Same incarnation: the server had no locks to lose.

    def extend_grace(self) -> None:
        """Does nothing: a restart would drop the locks that clients have reclaimed."""

    def configuration_warnings(self) -> list[str]:
        # lockd opens its ports and begins a grace period only for its first user (fs/lockd/svc.c).
        return [
            f"the NFSv3 mount '{mount.mount_point}' keeps lockd running, which then begins no grace period "
            "and ignores CTDB_NFS_LOCK_PORT: mount it with 'nolock' or by NFSv4"
            for mount in mounts.mounts_of("nfs")
            if "nolock" not in mount.options.split(",")
        ]

    def check_grace(self) -> None:
        """Nothing to check: the server begins a grace period by itself when it starts."""

    def release_v4_clients(self, address: str) -> set[str]:
        """Does nothing. Only this server knows its NFSv4 clients, so they lose their locks."""
        return set()

    def unblock_address(self, address: str) -> None:
        """Does nothing: `release_v4_clients` blocks no port."""

    def drop_locks(self, clients: list[str]) -> None:
        self.begin_grace("")

    def incarnation(self) -> str:
        try:
            return self._incarnation_file().read_text(encoding="ascii")
        except OSError:
            return ""

    @property
    def has_quotas(self) -> bool:
        return shutil.which("rpc.rquotad") is not None

    def exports(self) -> list[Share]:
        etc = Path(self.event.option("CTDB_SYS_ETCDIR", "/etc"))
        # The table of what is exported now is empty while the server is stopped.
        text = _read(self._ETAB) or "\n".join(map(_read, [etc / "exports", *etc.glob("exports.d/*.exports")]))
        lines = re.findall(r'^[ \t]*(?:"(/[^"]*)"|(/\S*))([^#\n]*)', text.replace("\\\n", " "), re.MULTILINE)
        found = (
            Share(_unescape(quoted or plain), re.search(r"[(,-]rw\b", options) is not None)
            for quoted, plain, options in lines
        )
        return list(dict.fromkeys(found))

    def profile(self) -> ServerProfile:
        # Such as "-2 +3 +4 +4.1". A server that does not run may have all versions turned off.
        versions = tuple(version for version in (3, 4) if f"+{version}" in _read(self._VERSIONS).split())
        return ServerProfile(versions) if versions else ServerProfile()

    def _record_incarnation(self) -> None:
        """Record when the server was started, because the kernel does not expose that."""
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        start = Path("/proc/uptime").read_text(encoding="ascii").split()[0]
        self._incarnation_file().write_text(f"{boot} {start}", encoding="ascii")

    def _incarnation_file(self) -> Path:
        return self.event.state_dir("60.nfs") / "kernel-life"


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return ""


def _unescape(path: str) -> str:
    """Decode a path in exportfs's notation: special characters are octal numbers behind a backslash."""
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path)
