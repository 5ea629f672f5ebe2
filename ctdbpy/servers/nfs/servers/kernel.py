# SPDX-License-Identifier: GPL-3.0-or-later
"""The kernel's NFS server, nfsd with lockd."""

from __future__ import annotations

import os
import re
import shutil
import time
from collections.abc import Collection, Iterator, Set
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.programs import ProgramResult
from ctdbpy.runtime import checks, commands, service_control
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.servers.facts.locations import Share
from ctdbpy.servers.facts.nfs_servers import ConfiguredExport
from ctdbpy.servers.nfs.client_rules import Rule
from ctdbpy.servers.nfs.export_table import Export, format_for_kernel, from_rules
from ctdbpy.servers.nfs.servers import exports_file, read_back
from ctdbpy.servers.nfs.servers.base import (
    COMMAND_TIMEOUT_S,
    LOCALHOST,
    Holder,
    NfsServer,
    ServerProfile,
    edit_files,
    read_optional,
    write_if_changed,
)
from ctdbpy.servers.storage.mount_guard import is_stopped

_LOCKD: Final = Daemon((), (), "lockd")
#: rpc.mountd refuses new mounts of an export until this is a mount point, which it never is. It leaves the
#: calls of existing mounts unanswered, so their clients wait. Source: nfs-utils, nfsd_fh() in cache.c.
_CLOSED: Final = "mountpoint=/closed-by-ctdbpy"
#: A line of exportfs's table: path, client and options.
_ENTRY: Final = re.compile(r"(?m)^(\S+)\t(\S*?)\((.*)\)$")


@dataclass(frozen=True, slots=True)
class _Running:
    """A started server. thread: one of its kernel threads, from `identify`; empty in a container."""

    incarnation: str
    thread: str = ""


#: Like the server, it outlasts the daemon.
_RUNNING: Final = StateFile("nfsd.json", _Running, Lifetime.LASTING)


class KernelServer(NfsServer):
    """The kernel's server.

    It begins a grace period only when it starts, so this stops and starts its threads. Event scripts and
    the hand-over both do that, one at a time.
    """

    has_online_grace = False
    holds_file_systems = False

    _ETAB: Final = Path("/var/lib/nfs/etab")
    _VERSIONS: Final = Path("/proc/fs/nfsd/versions")
    _SETTINGS: Final = Path("/proc/sys/fs/nfs")

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self._threads = str(node.option_int("CTDB_NFS_THREADS", 8, minimum=1, maximum=10000))
        self._exports_file = self.etc / "exports.d" / "ctdbpy.exports"
        self.mount_port = node.option_int("CTDB_NFS_MOUNT_PORT", 597, minimum=1, maximum=65535)
        # The systemd unit runs exportfs and rpc.mountd as well. The server's threads belong to the kernel.
        self._unit = Daemon(("nfs-kernel-server", "nfs-server"), ("rpc.nfsd", self._threads), "nfsd")
        self._mountd = Daemon(("nfs-mountd",), ("rpc.mountd", "--port", str(self.mount_port)), "rpc.mountd")

    def _start_nfs(self) -> None:
        with self._locked():
            _RUNNING.delete(self.node)
            self._start_threads()
            self._record_incarnation("")

    def _start_threads(self) -> None:
        # These settings exist only with the module. If lockd is built into the kernel, modprobe may fail.
        with suppress(ServiceError):
            commands.run(["modprobe", "lockd"], timeout_s=COMMAND_TIMEOUT_S)
        ports = [f"fs.nfs.{name}={self.lock_port}" for name in ("nlm_tcpport", "nlm_udpport")]
        commands.run(["sysctl", "-q", "-w", *ports], timeout_s=COMMAND_TIMEOUT_S)
        if not service_control.is_systemd(self.node):
            # exportfs fails for a directory that is missing, but exports the others.
            self._reload(check=not self.unmounted_exports())
            service_control.restart(self.node, self._mountd)
        service_control.start(self.node, self._unit)
        self.close_exports(self.unmounted_exports())

    def _reload(self, *, check: bool) -> ProgramResult:
        """Export what the files say. That undoes `close_exports`."""
        result = commands.run(["exportfs", "-ra"], timeout_s=COMMAND_TIMEOUT_S, check=check)
        self.close_exports(self.unmounted_exports())
        return result

    def _stop_nfs(self) -> None:
        with self._locked():
            self._stop_threads()
            _RUNNING.delete(self.node)

    def _stop_threads(self) -> None:
        if service_control.is_systemd(self.node):
            service_control.stop(self.node, self._unit)
            return
        commands.run(["rpc.nfsd", "0"], timeout_s=COMMAND_TIMEOUT_S)
        service_control.stop(self.node, self._mountd)

    def begin_grace(self, clients: Collection[str]) -> None:
        """The incarnation stays, because the hand-over knows that this drops all locks."""
        with self._locked():
            if not (incarnation := self._recorded_incarnation()):
                return
            self._stop_threads()
            if is_stopped(self.node, "nfs"):  # It would export a bare mount point.
                _RUNNING.delete(self.node)
                return
            self._start_threads()
            self._record_incarnation(incarnation)

    @property
    def grace_s(self) -> float:
        # Source: Linux, get_lockd_grace_period() in fs/lockd/svc.c.
        period_s, timeout_s = (
            int(read_optional(self._SETTINGS / name) or 0) for name in ("nlm_grace_period", "nlm_timeout")
        )
        return period_s or 5 * (timeout_s or 10)

    def renew_grace(self) -> None:
        """Does nothing: a restart would drop the locks that clients have reclaimed."""

    def configuration_warnings(self) -> list[Condition]:
        # lockd opens its ports and begins a grace period only for its first user (fs/lockd/svc.c).
        found = [
            codes.NFS_SETTING_LOSES_LOCKS(
                setting=mount.mount_point,
                problem=f"the NFSv3 mount '{mount.mount_point}' keeps lockd running, which then begins no "
                "grace period and ignores CTDB_NFS_LOCK_PORT",
                fix="mount it with 'nolock' or by NFSv4",
            )
            for mount in mounts.mounts_of_type("nfs")
            if "nolock" not in mount.options.split(",")
        ]
        if "+4" in read_optional(self._VERSIONS).split():
            found.append(
                codes.NFS_SETTING_LOSES_LOCKS(
                    setting="vers4",
                    problem="NFSv4 clients of the kernel's server lose their locks when an address moves",
                    fix="have them mount by NFSv3, and set 'vers4 = n' in [nfsd] of nfs.conf on all nodes",
                )
            )
        return found

    def check_grace(self) -> None:
        """Nothing to check: the server begins a grace period by itself when it starts."""

    def unlist_v4_clients(self, clients: Collection[str]) -> None:
        """Does nothing: it lists none."""

    def release_v4_clients(self, address: str, owners: Collection[str]) -> None:
        """Does nothing. Only this server knows its NFSv4 clients, so they lose their locks."""

    def drop_locks(self, clients: list[str]) -> None:
        self.begin_grace(())

    def incarnation(self) -> str:
        """It also changes when another program restarts the server, as an upgrade of its package does."""
        if incarnation := self._recorded_incarnation():
            return incarnation
        try:
            with self._locked(blocking=False):
                if not self._recorded_incarnation() and service_control.processes(self._unit):
                    self._record_incarnation("")
                return self._recorded_incarnation()
        except BlockingIOError:
            return self._read_record().incarnation

    @property
    def has_quotas(self) -> bool:
        return shutil.which("rpc.rquotad") is not None

    @property
    def manages_gids(self) -> bool:
        files = [self.etc / "nfs.conf", *sorted(self.etc.glob("nfs.conf.d/*.conf"))]
        values = re.findall(r"(?im)^\s*manage-gids\s*=\s*(\w+)", "\n".join(map(read_optional, files)))
        return bool(values) and values[-1].lower() in ("1", "t", "true", "y", "yes", "on")

    def forget_groups(self) -> None:
        commands.run(["exportfs", "-f"], timeout_s=COMMAND_TIMEOUT_S)

    def v4_holders(self) -> list[Holder]:
        return [
            Holder(
                client=host,
                version=4,
                opens=len(re.findall(r"(?m)^- \w+: \{ type: open", states)),
                locks=len(re.findall(r"(?m)^- \w+: \{ type: lock", states)),
                files=sorted(set(re.findall(r'filename: "(.*?)"(?:, owner| \})', states))),
            )
            for host, directory in self._v4_directories()
            for states in [read_optional(directory / "states")]
        ]

    def free_v4_state(self, host: str) -> str:
        for directory in [directory for each, directory in self._v4_directories() if each == host]:
            (directory / "ctl").write_text("expire\n", encoding="ascii")
        return ""

    def free_v3_locks(self, names: list[str]) -> None:
        """Tell rpc.statd that they have restarted."""
        from ctdbpy.servers.nfs import nsm

        notices = [nsm.SmNotify(LOCALHOST, LOCALHOST, each) for each in names]
        if nsm.send(notices, int(time.time()), timeout_s=COMMAND_TIMEOUT_S):
            raise ServiceError("cannot free NFSv3 locks: rpc.statd does not answer")

    def _v4_directories(self) -> Iterator[tuple[str, Path]]:
        for file in self._VERSIONS.parent.glob("clients/*/info"):
            if found := re.search(r'(?m)^address: "\[?(.*?)\]?:\d+"', read_optional(file)):
                yield found[1], file.parent

    def exports(self) -> list[Share]:
        return list(dict.fromkeys(Share(each["path"], not each["read_only"]) for each in self.all_exports()))

    def close_exports(self, directories: Set[str]) -> None:
        for options, entries in self._open_entries(directories).items():
            argv = ["exportfs", "-i", "-o", f"{options},{_CLOSED}", *entries]
            commands.run(argv, timeout_s=COMMAND_TIMEOUT_S, check=False)
        # The exit status also counts a directory that is missing.
        for entries in self._open_entries(directories).values():
            raise ServiceError(f"cannot close the export '{entries[0]}': exportfs has not changed it")

    def open_exports(self, directories: Set[str]) -> None:
        if _CLOSED in read_optional(self._ETAB):
            self._reload(check=False)

    @property
    def reload_witness(self) -> Path:
        return self._ETAB

    def _open_entries(self, directories: Set[str]) -> dict[str, list[str]]:
        """By their options, the exports of these directories that are not closed, as exportfs names them."""
        found: dict[str, list[str]] = {}
        for escaped, client, options in _ENTRY.findall(read_optional(self._ETAB)):
            path = exports_file.unescape(escaped)
            if path in directories and _CLOSED not in options:
                address, slash, mask = client.partition("/")
                host = f"[{address}]{slash}{mask}" if ":" in address else client
                found.setdefault(options, []).append(f"{host}:{path}")
        return found

    def all_exports(self) -> list[ConfiguredExport]:
        # The table of what is exported now is empty while the server is stopped.
        served = _parse(read_optional(self._ETAB))
        return served or self.exports_by_hand() + _parse(read_optional(self._exports_file))

    def exports_by_hand(self) -> list[ConfiguredExport]:
        return _parse(self._text_by_hand())

    def ids_by_hand(self) -> dict[str, str]:
        found: dict[str, str] = {}
        for line in exports_file.lines(self._text_by_hand()):
            fsid = re.search(r"\bfsid=[\w:-]+", " ".join(line.words))
            found.setdefault(line.path, fsid[0].replace("=root", "=0") if fsid else "no fsid")
        return found

    def rules_by_hand(self, path: str) -> list[Rule]:
        """Those of a directory, in the order of the files. Raises InvalidArgument."""
        lines = [each for each in exports_file.lines(self._text_by_hand()) if each.path == path]
        if any(each.has_empty_prefix for each in lines):
            raise InvalidArgument("0.0.0.0/0 admits all hosts or none, depending on rpc.mountd; write '*'")
        return [rule for each in lines for rule in each.rules()]

    def read_by_hand(self, export: ConfiguredExport, path: str) -> Export:
        found = from_rules(path, self.rules_by_hand(path))
        # exportfs stops at its first error, so a line may never have been in force.
        for how in self.read_back([found]).values():
            raise InvalidArgument(
                f"{how}; run 'exportfs -ra', and remove any byte-order mark and CRLF, which that misreads"
            )
        return found

    def write_exports(self, exports: list[Export]) -> None:
        write_if_changed(self._exports_file, format_for_kernel(exports))
        for export in sorted(exports, key=lambda each: each["path"]):
            if "mount_path" in export:
                self._link(Path(export["mount_path"]), export["path"])
        if adopted := {each["path"] for each in exports if "options" in each}:
            edit_files(self._files_by_hand(), lambda text: exports_file.retire(text, adopted))

    def _link(self, mount_path: Path, directory: str) -> None:
        """Let NFSv3 clients mount an export by another path: rpc.mountd follows symbolic links."""
        with suppress(FileExistsError):
            mount_path.parent.mkdir(parents=True, exist_ok=True)
            mount_path.symlink_to(directory)
        if os.path.realpath(mount_path) != directory:
            self.node.warnings.append(
                f"NFS clients cannot mount {directory!r} as '{mount_path}': rename what this host has there"
            )

    def _text_by_hand(self) -> str:
        return "\n".join(read_optional(each).removeprefix("\ufeff") for each in self._files_by_hand())

    def _files_by_hand(self) -> list[Path]:
        files = [self.etc / "exports", *sorted(self.etc.glob("exports.d/*.exports"))]
        return [each for each in files if each != self._exports_file]

    def has_written(self, exports: list[Export]) -> bool:
        return read_optional(self._exports_file) == format_for_kernel(exports)

    def read_back(self, exports: list[Export]) -> dict[int, str]:
        served: dict[str, dict[str, str]] = {}
        for path, client, options in _ENTRY.findall(read_optional(self._ETAB)):
            served.setdefault(exports_file.unescape(path), {})[client or "*"] = options
        found = {e["export_id"]: read_back.compare_kernel(e, served.get(e["path"], {})) for e in exports}
        return {number: how for number, how in found.items() if how}

    def update_exports(self, exports: list[Export], changed: dict[int, str]) -> dict[str, str]:
        if not changed:
            return {}
        # Its exit status covers all files, so the table and the messages must show which export has failed.
        result = self._reload(check=False)
        # An adopted export has its earlier fsid, or none. The NFSv4 root has 0.
        ids = {e["path"]: e["export_id"] for e in exports if "options" in e or e.get("v4_root")}
        served = {ids.get(e["path"], e["export_id"]) for e in _parse(read_optional(self._ETAB))}
        wanted = {each["export_id"] for each in exports}
        refused = {}
        for number, path in changed.items():
            if message := re.search(rf"(?m)^.* {re.escape(path)}[ :].*", result.errors):
                refused[path] = message[0]
            elif (number in served) != (number in wanted):
                refused[path] = result.last_line or "exportfs has ignored it"
        return refused

    def profile(self) -> ServerProfile:
        # Such as "-2 +3 +4 +4.1". A server that does not run may have all versions turned off.
        versions = tuple(
            version for version in (3, 4) if f"+{version}" in read_optional(self._VERSIONS).split()
        )
        return ServerProfile(versions) if versions else ServerProfile()

    def _record_incarnation(self, kept: str) -> None:
        """Record the running server under its last name or a new one. A container sees no kernel threads."""
        start = Path("/proc/uptime").read_text(encoding="ascii").split()[0]
        pid = service_control.main_process(_LOCKD) or service_control.main_process(self._unit)
        thread = service_control.identify(pid) if pid else ""
        _RUNNING.write(self.node, _Running(kept or f"{_boot_id()} {start}", thread))

    def _recorded_incarnation(self) -> str:
        """Empty if the kernel thread of the record has ended."""
        record = self._read_record()
        if (thread := record.thread) and service_control.identify(int(thread.split()[0])) != thread:
            return ""
        return record.incarnation

    def _read_record(self) -> _Running:
        record = _RUNNING.read(self.node)
        return record if record and record.incarnation.startswith(_boot_id()) else _Running("")

    def _locked(self, *, blocking: bool = True) -> AbstractContextManager[int]:
        return checks.locked(self.node.state_dir("lasting") / "nfsd.lock", blocking=blocking)


def _boot_id() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()


def _parse(text: str) -> list[ConfiguredExport]:
    """Parse exports(5)."""
    return [
        ConfiguredExport(
            path=line.path,
            export_id=next(map(int, re.findall(r"fsid=(\d{1,9})(?![\w:-])", " ".join(line.words))), None),
            clients=[word.partition("(")[0] or "*" for word in line.words if word[:1] != "-"] or ["*"],
            read_only=not re.search(r"[(,-]rw\b", " ".join(line.words)),
            is_mounted=True,
        )
        for line in exports_file.lines(text)
        if line.path.startswith("/")
    ]
