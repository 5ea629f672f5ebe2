# SPDX-License-Identifier: GPL-3.0-or-later
"""The kernel's NFS server, nfsd with lockd."""

from __future__ import annotations

import re
import shutil
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.config.schema import mounts
from ctdbpy.errors import ServiceError
from ctdbpy.services.nfs.servers.base import COMMAND_TIMEOUT_S, NfsServer, ServerProfile, read_optional
from ctdbpy.services.runtime import commands, service_control
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.service_control import Daemon
from ctdbpy.services.storage import shares
from ctdbpy.services.storage.shares import Share

#: lockd's grace period is 50 s by default. It is renewed at this age, which leaves clients 30 s.
_LOCKD_RENEW_S: Final = 20.0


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
            commands.run(["modprobe", "lockd"], timeout_s=COMMAND_TIMEOUT_S)
        ports = [f"fs.nfs.{name}={self.lock_port}" for name in ("nlm_tcpport", "nlm_udpport")]
        commands.run(["sysctl", "-q", "-w", *ports], timeout_s=COMMAND_TIMEOUT_S)
        if not service_control.is_systemd(self.event):
            commands.run(["exportfs", "-ra"], timeout_s=COMMAND_TIMEOUT_S)
            service_control.restart(self.event, self._mountd)
        service_control.start(self.event, self._unit)

    def stop_nfs(self) -> None:
        if service_control.is_systemd(self.event):
            service_control.stop(self.event, self._unit)
            return
        commands.run(["rpc.nfsd", "0"], timeout_s=COMMAND_TIMEOUT_S)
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
            for mount in mounts.mounts_of_type("nfs")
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
        text = read_optional(self._ETAB) or "\n".join(
            map(read_optional, [etc / "exports", *etc.glob("exports.d/*.exports")])
        )
        lines = re.findall(r'^[ \t]*(?:"(/[^"]*)"|(/\S*))([^#\n]*)', text.replace("\\\n", " "), re.MULTILINE)
        found = (
            Share(_unescape(quoted or plain), re.search(r"[(,-]rw\b", options) is not None)
            for quoted, plain, options in lines
        )
        return list(dict.fromkeys(found))

    def profile(self) -> ServerProfile:
        # Such as "-2 +3 +4 +4.1". A server that does not run may have all versions turned off.
        versions = tuple(
            version for version in (3, 4) if f"+{version}" in read_optional(self._VERSIONS).split()
        )
        return ServerProfile(versions) if versions else ServerProfile()

    def _record_incarnation(self) -> None:
        """Record when the server was started, because the kernel does not expose that."""
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
        start = Path("/proc/uptime").read_text(encoding="ascii").split()[0]
        self._incarnation_file().write_text(f"{boot} {start}", encoding="ascii")

    def _incarnation_file(self) -> Path:
        return self.event.state_dir("60.nfs") / "kernel-life"


def _unescape(path: str) -> str:
    """Decode a path in exportfs's notation: special characters are octal numbers behind a backslash."""
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path)
