# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS-Ganesha: start, stop, grace periods over D-Bus, and the takeover of NFSv4 clients."""

from __future__ import annotations

import random
import re
import socket
import time
from collections.abc import Callable, Collection, Iterator, Set
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.host.files.atomic import rewrite_file
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.policy import rules
from ctdbpy.runtime import addresses, commands, service_control
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import Daemon
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.facts.locations import Share
from ctdbpy.servers.facts.nfs_servers import ConfiguredExport
from ctdbpy.servers.nfs import host_names
from ctdbpy.servers.nfs.client_names import host_of, owner_of
from ctdbpy.servers.nfs.export_table import Export
from ctdbpy.servers.nfs.local_state import is_forwarding
from ctdbpy.servers.nfs.nesting import second_id
from ctdbpy.servers.nfs.servers import (
    base,
    ganesha_errors,
    ganesha_exports,
    ganesha_risks,
    hand_made,
    read_back,
)
from ctdbpy.servers.nfs.servers.base import LOCALHOST, NLM_SM_NOTIFY, Holder, NfsServer, ServerProfile
from ctdbpy.servers.nfs.servers.counters import ReclaimCounts, StateCounts
from ctdbpy.servers.nfs.servers.ganesha_clients import TAKEOVER_ADDRESS, ClientList
from ctdbpy.servers.nfs.servers.ganesha_configuration import GaneshaConfiguration, without_port_default
from ctdbpy.servers.nfs.servers.ganesha_dbus import CallRefused, GaneshaBus
from ctdbpy.servers.nfs.servers.ganesha_loader import ExportLoader
from ctdbpy.servers.nfs.servers.ganesha_syntax import FALSE_WORDS
from ctdbpy.waiting import attempts
from ctdbpy.wire.constants import NFS_DEFAULT_PORT
from ctdbpy.wire.xdr import opaque, uint

if TYPE_CHECKING:
    from ctdbpy.servers.nfs.sentinel_locks import Sentinel

_RPC_TIMEOUT_S: Final = 2.0
#: It loads all exports before it listens. With the FSAL CEPH, each can take a good part of a second.
_START_MAX_S: Final = 300.0
_POLL_INTERVAL_S: Final = 0.02
#: A release ends each lock in the file system, one after the other.
_RELEASE_TIMEOUT_S: Final = rules.KILL_NFS_SERVER.limits["timeout_s"]
#: NFS-Ganesha's grace event codes. _RELEASE_IP takes a part of a client's name, or
#: in new releases an address. _TAKE_IP takes an address.
_JUST_GRACE: Final = 0
_RELEASE_IP: Final = 2
_TAKE_IP: Final = 5
#: The client's state number in the call. NFS-Ganesha keeps locks that were taken in this state; clients take
#: locks only in states with odd numbers, so none are kept.
_RESTARTED_STATE: Final = 2
_LOCK_MANAGER: Final = RpcService("the lock manager", oncrpc.LOCK_MANAGER, 4)
_PRIVATE: Final = b"\0" * 16
#: These limit a server that leaks memory for each listed client to about one client a second.
_CLIENTS_WITHOUT_PAUSE: Final = 15
_PAUSE_PER_CLIENT_S: Final = 1.0
#: The settings of ports that rpc.statd may have taken, with their defaults.
_UDP_PORTS: Final = {"Rquota_Port": "875", "NLM_Port": "", "MNT_Port": ""}

#: The addresses of the clients whose names the server cannot parse.
_ADDRESSES: Final = StateFile("60.nfs/exports.addresses", dict[str, list[str]])
#: Exists while the file of exports has a change that the server can only load by a start.
_RESTART_DUE: Final = StateFile("60.nfs/exports.restart", bool)


class Ganesha(NfsServer):
    """NFS-Ganesha. Its grace periods are begun over D-Bus."""

    has_online_grace = True
    holds_file_systems = True

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self.config_file = Path(node.option("CTDB_GANESHA_CONF", "/etc/ganesha/ganesha.conf"))
        self._exports_file = self.config_file.with_name("ctdbpy-exports.conf")
        log = node.option("CTDB_GANESHA_LOG", "/var/log/ganesha/ganesha.log")
        pid_file = Path("/run/ganesha.pid")
        # NFS-Ganesha's default epoch is the second of its start. Two nodes that start in the same second
        # would have the same epoch, and each would mistake the other's clients for its own.
        epoch = str(random.randrange(1, 1 << 31))
        command = ("ganesha.nfsd", "-f", str(self.config_file), "-L", log, "-p", str(pid_file), "-E", epoch)
        self.daemon = Daemon(("nfs-ganesha", "ganesha"), command, "ganesha.nfsd", pid_file)
        self._log = Path(log)

    def _start_nfs(self) -> None:
        self._log.parent.mkdir(parents=True, exist_ok=True)
        if self._is_a_port_taken():
            self.node.warnings.append("a port of NFS-Ganesha is in use at 127.0.0.1; rpc.statd is restarted")
            service_control.restart(self.node, self._statd)
        with suppress(ServiceError, OSError):
            if self._client_list:
                self._client_list.prepare()
        unmounted = self.unmounted_exports()
        if unmounted:
            self._check_removable(unmounted)
        _RESTART_DUE.delete(self.node)
        service_control.start(self.node, self.daemon)
        try:
            self.close_exports(unmounted)
        except ServiceError:
            self.kill_nfs()
            raise

    def _is_a_port_taken(self) -> bool:
        """rpc.statd binds the UDP port 600 + pid % 424 at 127.0.0.1. NFS-Ganesha exits if it needs it."""
        try:
            configuration = self.configuration()
            rows = Path("/proc/net/udp").read_text(encoding="ascii").splitlines()
        except (ServiceError, OSError):
            return False
        ports = (configuration.value(name, default) for name, default in _UDP_PORTS.items())
        loopback = socket.htonl(socket.INADDR_LOOPBACK)
        wanted = {f"{loopback:08X}:{int(port):04X}" for port in ports if port.isdecimal()}
        return any(row.split()[1] in wanted for row in rows)

    def is_starting(self, port: int) -> bool:
        import psutil  # It would delay the events of a failover.

        pid = service_control.main_process(self.daemon)
        if pid is None or addresses.listeners(port):
            return False
        with suppress(psutil.Error):
            return bool(time.time() - psutil.Process(pid).create_time() < _START_MAX_S)
        return False

    def _stop_nfs(self) -> None:
        service_control.stop(self.node, self.daemon)

    def kill_nfs(self) -> None:
        service_control.kill(self.node, self.daemon)

    @property
    def lock_port(self) -> int:
        if not self.node.option("CTDB_NFS_LOCK_PORT"):
            with suppress(ServiceError, ValueError):
                return int(self.configuration().value("NLM_Port")) or super().lock_port
        return super().lock_port

    @property
    def grace_s(self) -> float:
        value = self.configuration().value("Grace_Period")
        return float(value) if value.isdigit() else base.DEFAULT_GRACE_S

    @property
    def lease_s(self) -> float:
        value = self.configuration().value("Lease_Lifetime")
        return float(value) if value.isdigit() else base.DEFAULT_LEASE_S

    def sentinels(self, role: str) -> list[Sentinel]:
        from ctdbpy.net.rpc.nfs3 import Nfs3Client
        from ctdbpy.servers.nfs.sentinel_locks import ServerSentinel

        profile = self.profile()
        if 3 not in profile.versions or not profile.has_lock_manager:
            return super().sentinels(role)
        # The lookup of the file would crash the server, which also grants each lock that GlusterFS denies.
        if self.crashes_on_gluster and self.configuration().uses_fsal("GLUSTER", 3):
            return super().sentinels(role)
        return super().sentinels(role) + [
            ServerSentinel(
                path, role, Nfs3Client(profile.address or LOCALHOST, profile.port, is_privileged=True)
            )
            for path in self.configuration().remote_v3_exports()
        ]

    def configuration(self) -> GaneshaConfiguration:
        """Its configuration as it is now. Raises ServiceError."""
        return GaneshaConfiguration(self.config_file)

    @cached_property
    def _client_list(self) -> ClientList | None:
        configuration = self.configuration()
        root = Path(configuration.value("RecoveryRoot", "/var/lib/nfs/ganesha"))
        return (
            ClientList(root, configuration.value("RecoveryDir", "v4recov"))
            if configuration.supports_takeover
            else None
        )

    def v4_clients(self) -> set[str] | None:
        return self._client_list.clients() if self._client_list else None

    def v4_recovery_dirs(self) -> list[Path]:
        return self._client_list.directories() if self._client_list else []

    def unlist_v4_clients(self, clients: Collection[str]) -> None:
        if self._client_list:
            self._client_list.remove(clients)

    def v4_state_counts(self) -> dict[str, StateCounts]:
        with GaneshaBus() as bus:
            return bus.state_counts()

    def v4_holders(self) -> list[Holder]:
        counts = self.v4_state_counts()
        # The list has a host without state, too. Other backends of recovery have no list.
        hosts = set(map(host_of, self.v4_clients() or ()))
        hosts.update(host for host in counts if counts[host] != StateCounts())
        holders = []
        for host in sorted(hosts - {""}):
            holder = Holder(client=host, version=4, opens=None, locks=None, files=[])
            if host in counts:
                holder["opens"], holder["locks"] = counts[host].opens, counts[host].locks
            holders.append(holder)
        return holders

    def free_v4_state(self, host: str) -> str:
        clients = self.v4_clients() or set()
        own = {each for each in clients if host_of(each) == host}
        owners = sorted(map(owner_of, own))
        # The server releases each client that has the given text in its name.
        is_ambiguous = any(each in owner_of(other) for each in owners for other in clients - own)
        if self.releases_by_address or not (owners and all(owners)) or is_ambiguous:
            return (
                "NFS-Ganesha cannot end the state of this NFSv4 client alone; if the client is dead, "
                f"that expires {self.expiry_s:g} s after its last call"
            )
        self.release_v4_clients("", owners)
        self.unlist_v4_clients(own)
        return ""

    @property
    def expiry_s(self) -> float:
        """How long it may keep the state of an NFSv4 client after the last call."""
        delay = self.configuration().value("Max_Alive_Time_For_Expired_Client", "86400")
        return self.lease_s + (int(delay) if self.major_version >= 6 and delay.isdecimal() else 0)

    def free_v3_locks(self, names: list[str]) -> None:
        self.drop_locks(names)

    @property
    def keytab(self) -> Path:
        return Path(self.configuration().value("KeytabPath") or super().keytab)

    def forget_groups(self) -> None:
        with GaneshaBus() as bus:
            bus.purge("gids")
            if self.major_version >= 7:
                # It is not known from which release on it remembers unknown uids.
                with suppress(ServiceError):
                    bus.purge("idmapper_negative_cache")

    def count_reclaims(self) -> ReclaimCounts:
        with GaneshaBus() as bus:
            done = bus.v4_operations()
            if done is None:
                configuration = self.configuration()
                if configuration.is_on("Enable_Fast_Stats") or configuration.is_off("Enable_NFS_Stats"):
                    raise ServiceError("cannot count reclaims: NFS-Ganesha's statistics are turned off")
                bus.count_v4_operations()
                return ReclaimCounts()
        # In a grace period only reclaims succeed. A session of NFSv4.1 ends them with RECLAIM_COMPLETE.
        return ReclaimCounts(
            reclaims=done["OPEN"] + done["LOCK"],
            unfinished=done["CREATE_SESSION"] - done["RECLAIM_COMPLETE"],
            without_session=done["SETCLIENTID_CONFIRM"],
            unmounts=done["DESTROY_CLIENTID"],
        )

    def begin_grace(self, clients: Collection[str]) -> None:
        try:
            if self._client_list:
                self._client_list.offer(clients, with_marker=self._reads_marker)
        finally:
            with GaneshaBus() as bus:
                bus.grace(_TAKE_IP, TAKEOVER_ADDRESS)

    @cached_property
    def _reads_marker(self) -> bool:
        """Whether the running server looks for the file `reclaim_complete` in a client's directory.

        Older releases ignore a client that has this file. The first release that reads it is not known, so
        this looks for the name of that function in the server's library.
        """
        with suppress(OSError):
            maps = base.read_optional(Path(f"/proc/{service_control.main_process(self.daemon)}/maps"))
            if library := re.search(r"/\S*libganesha_nfsd\S*", maps):
                return b"fs_check_reclaim_complete" in Path(library[0]).read_bytes()
        return False

    def release_v4_clients(self, address: str, owners: Collection[str]) -> None:
        with GaneshaBus(_RELEASE_TIMEOUT_S) as bus:
            for argument in [address] if self.releases_by_address else owners:
                bus.grace(_RELEASE_IP, argument)
            if 7 <= self.major_version < 9:
                with suppress(ServiceError):  # It is not known which of these releases still take names.
                    for owner in owners:
                        bus.grace(_RELEASE_IP, owner)

    @property
    def releases_by_address(self) -> bool:
        # Up to 7-dev.11 the argument is a part of a client's name. Some later release refuses names.
        return self.major_version >= 7

    @property
    def crashes_on_gluster(self) -> bool:
        return "GLUSTER" in self.fsal_libraries and self.major_version in ganesha_risks.CRASHING_ON_GLUSTER

    @property
    def ceph_exports_max(self) -> int:
        """See `NfsState`."""
        if "CEPH" not in self.fsal_libraries:
            return 0
        return ganesha_risks.ceph_exports_max(self.major_version)

    def configuration_warnings(self) -> list[Condition]:
        configuration = self.configuration()
        return [
            *ganesha_risks.of_settings(configuration, is_forwarding=is_forwarding(self.node)),
            *ganesha_risks.of_release(configuration, self.major_version),
        ]

    @property
    def serves_udp(self) -> bool:
        return self.configuration().value("Enable_UDP").lower() not in (*FALSE_WORDS, "mount")

    @cached_property
    def major_version(self) -> int:
        """The first number of its release; 0 if it is unknown."""
        try:
            result = commands.run([self.daemon.command[0], "-v"], timeout_s=base.COMMAND_TIMEOUT_S)
        except ServiceError:
            return 0  # The start of the server reports the reason.
        found = re.search(r"Release = V(\d+)", result.output + result.errors)
        return int(found[1]) if found else 0

    def renew_grace(self) -> None:
        with GaneshaBus() as bus:
            bus.grace(_JUST_GRACE)

    def check_grace(self) -> None:
        try:
            with GaneshaBus() as bus:
                if not bus.has_server():
                    raise ServiceError("cannot begin grace periods: NFS-Ganesha does not listen on D-Bus")
        except ServiceError:
            # If it does not run, the checks of its RPC services report that, and count the failures.
            if service_control.is_running(self.node, self.daemon):
                raise

    def drop_locks(self, clients: list[str]) -> None:
        """Tell NFS-Ganesha that these clients have restarted, as rpc.statd would: it frees their locks."""
        for client in clients:
            self.notify_lock_manager(opaque(client.encode()) + uint(_RESTARTED_STATE) + _PRIVATE)

    def notify_lock_manager(self, arguments: bytes) -> None:
        """Make rpc.statd's call about a client that has restarted. Raises ServiceError."""
        profile = ServerProfile()
        with suppress(ServiceError):
            profile = self.profile()
        if not profile.has_lock_manager:
            return
        address = profile.address or LOCALHOST
        # NFS-Ganesha accepts this call only from a loopback address.
        source = None if address == LOCALHOST else "::1" if ":" in address else LOCALHOST
        port = 0
        with suppress(ServiceError):
            port = oncrpc.port_of(address, _LOCK_MANAGER, "tcp", timeout_s=_RPC_TIMEOUT_S)
        # A port mapper that was restarted has forgotten the server.
        service = replace(_LOCK_MANAGER, port=port or self.lock_port)
        oncrpc.call(address, service, NLM_SM_NOTIFY, arguments, timeout_s=_RELEASE_TIMEOUT_S, source=source)

    def incarnation(self) -> str:
        pid = service_control.main_process(self.daemon)
        return "" if pid is None else service_control.identify(pid)

    def exports(self) -> list[Share]:
        return self.configuration().exports()

    def should_stop_without(self, directories: Set[str]) -> bool:
        """Clients wait for a stopped server, and reclaim their locks. A removed export gives them ESTALE."""
        configuration = self.configuration()
        has_others = any(each.directory not in directories for each in configuration.exports())
        return not (has_others or configuration.remote_pseudo_paths())

    def close_exports(self, directories: Set[str]) -> None:
        if not directories:
            return
        self._check_removable(directories)
        with GaneshaBus(base.COMMAND_TIMEOUT_S) as bus:
            # The server refuses while it reloads its exports.
            for _ in attempts(_POLL_INTERVAL_S, _RPC_TIMEOUT_S):
                with suppress(CallRefused):
                    self._remove_exports(bus, directories)
                    return
            self._remove_exports(bus, directories)

    def open_exports(self, directories: Set[str]) -> None:
        refusals = []
        with GaneshaBus(base.COMMAND_TIMEOUT_S) as bus:
            served = self._wait_for_export_ids(bus)
            if served is None:
                return
            loader = ExportLoader(bus, self.config_file)
            for number in self._ids_of(directories):
                try:
                    if number not in served:
                        loader.load(number, is_new=True)
                except CallRefused as error:
                    refusals.append(error)
        if refusals:
            raise refusals[0]

    @property
    def reload_witness(self) -> Path:
        return self._log

    def _remove_exports(self, bus: GaneshaBus, directories: Set[str]) -> None:
        served = self._wait_for_export_ids(bus) or set()
        for number in reversed(self._ids_of(directories)):
            if number in served:
                bus.remove_export(number)

    def _check_removable(self, directories: Set[str]) -> None:
        """The server removes neither export 0, nor one that has another below it in the NFSv4 tree."""
        numbers = set(self._ids_of(directories))
        places = {each["export_id"]: each["pseudo"] for each in self.all_exports() if "pseudo" in each}
        above_others: set[Path] = set()
        for number in places.keys() - numbers:
            above_others.update(Path(places[number]).parents)
        for number in numbers:
            if number == 0 or (number in places and Path(places[number]) in above_others):
                raise ServiceError(f"cannot remove the export {number} alone: others lie below it")

    def _ids_of(self, directories: Set[str]) -> list[int]:
        """The exports of these directories, from the top of the NFSv4 tree downwards."""
        exports = [each for each in self.all_exports() if each["is_mounted"] and each["path"] in directories]
        exports.sort(key=lambda each: each.get("pseudo", ""))
        return [each["export_id"] for each in exports if each["export_id"] is not None]

    def _wait_for_export_ids(self, bus: GaneshaBus) -> set[int] | None:
        """The exports of a server that may still be starting. None if none runs."""
        for _ in attempts(_POLL_INTERVAL_S, base.COMMAND_TIMEOUT_S):
            if not service_control.processes(self.daemon):
                return None
            with suppress(CallRefused):
                return bus.export_ids()
        return bus.export_ids()

    def direct_storage(self) -> set[tuple[str, str]]:
        return self.configuration().direct_storage()

    def profile(self) -> ServerProfile:
        configuration = self.configuration()
        address = configuration.value("Bind_addr")
        return ServerProfile(
            configuration.versions,
            not configuration.is_off("Enable_NLM"),
            self.serves_udp,
            "" if address in ("0.0.0.0", "::") else address,
            int(configuration.value("NFS_Port", str(NFS_DEFAULT_PORT))),
            tuple(configuration.remote_pseudo_paths()),
        )

    def exports_by_hand(self) -> list[ConfiguredExport]:
        return self.configuration_by_hand().describe_exports()

    def ids_by_hand(self) -> dict[str, str]:
        return self.configuration_by_hand().describe_ids()

    def read_by_hand(self, export: ConfiguredExport, path: str) -> Export:
        number = export["export_id"]
        if number is None:
            raise InvalidArgument("it has no Export_Id")
        return hand_made.read_ganesha(self.configuration_by_hand().text, number, path)

    def all_exports(self) -> list[ConfiguredExport]:
        return self.configuration().describe_exports()

    def configuration_by_hand(self) -> GaneshaConfiguration:
        """Its configuration without the managed exports. Raises ServiceError."""
        return GaneshaConfiguration(self.config_file, without=self._exports_file)

    @property
    def fsal_libraries(self) -> dict[str, Path]:
        """The FSALs that are installed, by name."""
        return installed_fsals()

    def write_exports(self, exports: list[Export]) -> None:
        self._resolve_names(exports)
        by_hand = self.configuration_by_hand()
        cache_block = by_hand.turn_directory_cache_off()
        old, new = base.read_optional(self._exports_file), self._format(exports) + cache_block
        if old != new and ganesha_exports.needs_restart(f"{by_hand.text}\n{old}", f"{by_hand.text}\n{new}"):
            _RESTART_DUE.write(self.node, True)
        base.write_if_changed(self._exports_file, new)
        if not self.configuration().includes(self._exports_file):
            include = f'\n%include "{self._exports_file}"\n'.encode()
            rewrite_file(self.config_file.resolve(), self.config_file.read_bytes() + include)
        if adopted := {each.id for each in ganesha_exports.blocks(exports) if "options" in each.export}:
            files = self.configuration_by_hand().files
            base.edit_files(files, lambda text: hand_made.retire_ganesha(text, adopted))
        base.edit_files([self.config_file], without_port_default)

    def has_written(self, exports: list[Export]) -> bool:
        return base.read_optional(self._exports_file).startswith(self._format(exports))

    def _format(self, exports: list[Export]) -> str:
        # A running server keeps the default of `without_port_default` after it has left the file.
        is_by_hand = self.configuration_by_hand().has_export_settings
        addresses = _ADDRESSES.read(self.node) or {}
        return ganesha_exports.format_blocks(exports, addresses, default_port=None if is_by_hand else False)

    def _resolve_names(self, exports: list[Export]) -> None:
        """Resolve a name once, as the server does with those that it can parse."""
        known = _ADDRESSES.read(self.node) or {}
        names = {name for each in exports for name in ganesha_exports.unparsable_names(each)}
        addresses = {name: known.get(name) or host_names.resolve(name) for name in names}
        if addresses != known:
            _ADDRESSES.write(self.node, addresses)

    def read_back(self, exports: list[Export]) -> dict[int, str]:
        """The server must have loaded the present rules of these exports; see `_unsafe_to_display`."""
        found = {}
        by_id = {each.id: each.export for each in ganesha_exports.blocks(exports)}
        unsafe = self._unsafe_to_display(set(by_id))
        with GaneshaBus(base.COMMAND_TIMEOUT_S) as bus:
            for number, export in by_id.items():
                if number not in unsafe:
                    with suppress(CallRefused):
                        found[number] = read_back.compare_ganesha(export, bus.display_export(number))
            if not_displayed := by_id.keys() - found.keys():
                for number in not_displayed - bus.export_ids():
                    found[number] = f"the server does not have it; see '{self._log}'"
        addresses = _ADDRESSES.read(self.node) or {}
        for number, export in by_id.items():
            for name in ganesha_exports.unparsable_names(export):
                if not addresses.get(name):
                    found[number] = f"cannot resolve its client {name!r}"
        return {by_id[number]["export_id"]: how for number, how in found.items() if how}

    def read_back_pause_s(self, exports: list[Export]) -> float:
        listed = [each.export for each in ganesha_exports.blocks(exports)]
        clients = sum(len(each["clients"]) + len(each.get("inherited", ())) for each in listed)
        if clients > _CLIENTS_WITHOUT_PAUSE and ganesha_risks.leaks_listed_clients(self.major_version):
            return clients * _PAUSE_PER_CLIENT_S
        return 0.0

    def _unsafe_to_display(self, ids: set[int]) -> set[int]:
        """The ids for which DisplayExport would crash the server, because a client is a host name.

        An export by hand counts, too: with the id of a managed one, the server may have loaded it instead.
        """
        if not ids:
            return set()
        unsafe = self.configuration().ids_with_host_names() & ids
        if unsafe and ganesha_risks.can_list_host_names(self.major_version):
            return set()
        return unsafe

    def update_exports(self, exports: list[Export], changed: dict[int, str]) -> dict[str, str]:
        if _RESTART_DUE.exists(self.node):
            try:
                self._restart_for_exports()
            except ServiceError as error:
                return dict.fromkeys(changed.values(), str(error))
        # Not SIGHUP: that reports no errors, and drops the exports that others have added over D-Bus.
        refused = {}
        with GaneshaBus(base.COMMAND_TIMEOUT_S) as bus:
            for path, call in self._updates(bus, exports, changed):
                try:
                    call()
                except CallRefused as error:
                    refused[path] = ganesha_errors.explain(error.reason, path, self._log)
        return refused

    def _updates(
        self, bus: GaneshaBus, exports: list[Export], changed: dict[int, str]
    ) -> Iterator[tuple[str, Callable[[], object]]]:
        """The calls that the server needs, each with the path of its export."""
        served = bus.export_ids()
        # Removals come first, because a new export may have the path of an old one.
        has_root = any("v4_path" in each for each in exports)
        for number in sorted(changed.keys() - {each["export_id"] for each in exports}):
            ids = {number, second_id(number)} if has_root else {number}
            for each in ids & served:
                yield changed[number], partial(bus.remove_export, each)
        loader = ExportLoader(bus, self._exports_file)
        # An export would hide those that were added below its place before.
        for block in sorted(ganesha_exports.blocks(exports), key=lambda each: each.pseudo):
            is_new = block.id not in served
            if is_new or block.export["export_id"] in changed:
                yield block.export["path"], partial(loader.load, block.id, is_new=is_new)

    def _restart_for_exports(self) -> None:
        """Its clients wait, and reclaim their locks. Raises ServiceError."""
        self.node.warnings.append("NFS-Ganesha is restarted: an export above others has come or gone")
        self._restart_nfs()
        with GaneshaBus(base.COMMAND_TIMEOUT_S) as bus:
            if self._wait_for_export_ids(bus) is None:
                raise ServiceError(f"NFS-Ganesha does not start with these exports; see '{self._log}'")

    def check_ready(self) -> None:
        """Raise ServiceError unless it answers on D-Bus."""
        with GaneshaBus(base.COMMAND_TIMEOUT_S) as bus:
            bus.export_ids()


def installed_fsals() -> dict[str, Path]:
    """The libraries of this host's FSALs, by name."""
    patterns = ("lib*/ganesha/libfsal*.so", "lib/*/ganesha/libfsal*.so", "local/lib*/ganesha/libfsal*.so")
    found = (each for pattern in patterns for each in Path("/usr").glob(pattern))
    return {each.stem.removeprefix("libfsal").upper(): each for each in found if each.is_file()}


def package_of(fsal: str) -> str:
    """The package that has an FSAL."""
    return f"nfs-ganesha-{fsal.lower().replace('_', '-')}"
