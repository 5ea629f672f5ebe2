# SPDX-License-Identifier: GPL-3.0-or-later
"""Starts and stops the daemon: files, locks, sockets and priority first, then the loop.

Anything that can prevent a start is found before clients are accepted, and reported in one line that says
what to do. Exit codes: 0 ended on request, 1 cannot start, 2 usage, 10 socket in use, 11 pid file in use (10
and 11 as upstream has them), 70 a defect of ctdbpyd, 75 databases could not be frozen when this node lost the
right to serve. The systemd unit restarts the daemon after all of them but 0 and 2.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import logging
import os
import resource
import signal
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Final

import ctdbpy
from ctdbpy.config.configuration import Configuration, load
from ctdbpy.config.fences import second_decider
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.settings import Settings, is_written_by_agent
from ctdbpy.config.schema.storage import driver_of, failover_delay_note, file_system_of
from ctdbpy.config.validation.plausibility import configuration_errors
from ctdbpy.core import effects, inputs
from ctdbpy.core.membership.deletions import deletion_notice
from ctdbpy.core.node import Node
from ctdbpy.core.quorum import Quorum, QuorumConfig
from ctdbpy.core.state import FoundDatabase, NodeConfig
from ctdbpy.daemon import log_socket
from ctdbpy.daemon.addresses import AddressBackend, AddressHelper, FakeAddresses
from ctdbpy.daemon.arbiter_socket import ArbiterSocket
from ctdbpy.daemon.cluster_lock import ClusterLocks
from ctdbpy.daemon.databases.forks import ForkServerClient
from ctdbpy.daemon.databases.leftovers import end_leftovers
from ctdbpy.daemon.databases.lock_sampling import LockSampling
from ctdbpy.daemon.databases.lock_waiters import LockWaiters
from ctdbpy.daemon.databases.long_waits import LockWaitMonitor
from ctdbpy.daemon.databases.records import FileLayout, LocalRecords
from ctdbpy.daemon.databases.worker_pool import WorkerPool
from ctdbpy.daemon.events.actions import ActionRunner
from ctdbpy.daemon.events.event_socket import EventSocket
from ctdbpy.daemon.events.runner import DEBUG_TIMEOUT_S, EventRunner, script_environment
from ctdbpy.daemon.fencing import dlm
from ctdbpy.daemon.fencing.devices import FenceDevices
from ctdbpy.daemon.fencing.disk_heartbeat import DiskHeartbeat
from ctdbpy.daemon.fencing.fencer import Fencer
from ctdbpy.daemon.fencing.fences import FenceRunner
from ctdbpy.daemon.fencing.storage import StorageDriverClient, boot_id
from ctdbpy.daemon.files import own_address
from ctdbpy.daemon.files.configuration import (
    ConfigurationFiles,
    script_options,
    to_core_addresses,
    to_core_nodes,
    write_script_options,
)
from ctdbpy.daemon.files.event_numbers import first_number
from ctdbpy.daemon.files.history_file import HistoryFile, formed_marker
from ctdbpy.daemon.files.key_file import KeyFile
from ctdbpy.daemon.files.known_addresses import KnownAddresses
from ctdbpy.daemon.files.pending_fences import PendingFencesFile
from ctdbpy.daemon.files.quorum_file import QuorumFile, stored_address
from ctdbpy.daemon.files.renumbering import follow_number
from ctdbpy.daemon.files.rollback_file import restore_at_start
from ctdbpy.daemon.files.start_files import ArbiterKeyFile, SiteFile, StartFiles, optional_file
from ctdbpy.daemon.guard import Guard
from ctdbpy.daemon.host_probes import HostProbes
from ctdbpy.daemon.loop.garbage import collect_periodically
from ctdbpy.daemon.loop.poller import Poller
from ctdbpy.daemon.loop.selector import EngineSelector
from ctdbpy.daemon.loop.tasks import Tasks
from ctdbpy.daemon.node_host import NodeHost
from ctdbpy.daemon.processes.spawn import snapshot_package
from ctdbpy.daemon.pump import Pump
from ctdbpy.daemon.second_path import SecondPath, private_address_kept
from ctdbpy.errors import ConfigError, HostError, StoreError
from ctdbpy.host.files.directories import RUN_MODE, ensure_directories
from ctdbpy.host.interface_script import skipped_code_warnings
from ctdbpy.host.logging.lines import NOTICE, python_level
from ctdbpy.host.logging.logs import Logs
from ctdbpy.host.logging.streams import open_closed_streams, print_error
from ctdbpy.host.process.children import Children
from ctdbpy.host.process.container_init import fork_if_pid_1
from ctdbpy.host.process.pidfile import PidFile
from ctdbpy.host.process.realtime import lock_memory, set_nice
from ctdbpy.host.process.sd_notify import Notifier
from ctdbpy.host.unix_socket import ListeningSocket, symlink_socket
from ctdbpy.host.watchdog import Watchdog, arm
from ctdbpy.net.heartbeats.udp_socket import bind_udp_socket
from ctdbpy.net.links.listener import listen_on_node_address
from ctdbpy.net.links.node_links import NodeLinks
from ctdbpy.net.links.tcp_info import unanswered
from ctdbpy.store.databases import HealthDatabase, persistent_files, remove_blank_files, unusable_files
from ctdbpy.store.maintenance import read_maintenance
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import INVALID_GENERATION, Capability, RunState
from ctdbpy.wire.maintenance import DATABASE as MAINTENANCE_DATABASE
from ctdbpy.wire.srvids import SRVID_HEARTBEAT, SRVID_LINK_KEYS, SRVID_PROBE_PATH
from ctdbpy.wire.timeouts import LOCK_KEPT_S, pause_allowance_s, watchdog_timeout_s

log = logging.getLogger("ctdbpy.daemon")

#: Allocations between garbage collections. A recovery creates thousands of objects that all stay in use.
_GC_THRESHOLD: Final = 10_000

EXIT_CANNOT_START: Final = 1
EXIT_SOCKET: Final = 10
EXIT_PIDFILE: Final = 11
EXIT_DEFECT: Final = 70

#: During startup and shutdown, the daemon keeps extending the service manager's timeout by this much.
EXTENSION_S: Final = 30.0

#: Caps RLIMIT_NOFILE, which is unlimited on some systems. No node has this many clients.
FILES_MAX: Final = 1 << 18

#: The version that is sent to other nodes. Upstream's daemons exit if its minor number differs from theirs.
SAMBA_VERSION: Final = (4, 17)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the daemon; returns its exit code."""
    parser = argparse.ArgumentParser(
        prog="ctdbpyd",
        description="The daemon of a ctdbpy node. "
        "Without arguments it runs in the foreground, on /etc/ctdbpy/cluster.yaml or the files in /etc/ctdb.",
        epilog="Files: /etc/ctdbpy/cluster.yaml, if it is there; else "
        "/etc/ctdb/{ctdb.conf,nodes,public_addresses,ctdb.tunables}. See ctdbpyd(8).",
    )
    parser.add_argument(
        "-i", "--interactive", action="store_true", help="log to stderr instead of the log location"
    )
    parser.add_argument("--version", action="version", version=f"ctdbpyd {ctdbpy.__version__}")
    options = parser.parse_args(argv)
    fork_if_pid_1()
    return run(is_interactive=options.interactive)


def run(
    *, is_interactive: bool, log_level: int | None = None, on_started: Callable[[], None] | None = None
) -> int:
    """Run the daemon to completion; returns its exit code.

    `log_level` replaces the configured one. `on_started` is called when nothing can prevent the start any
    more, before clients are served.
    """
    open_closed_streams()
    try:
        base = Paths.from_environment(os.environ)
        notes = restore_at_start(base.cluster)
        notes += own_address.replace_if_lost(base)
        configuration = load(base)
    except ConfigError as error:
        print_error(str(error))
        return EXIT_CANNOT_START
    configuration = replace(configuration, warnings=(*notes, *configuration.warnings))
    if log_level is not None:
        configuration = replace(configuration, settings=replace(configuration.settings, log_level=log_level))
    settings = configuration.settings
    with ExitStack() as stack:
        try:
            logs = Logs.open(
                settings.log_location,
                settings.log_level,
                form=settings.log_format,
                is_interactive=is_interactive,
            )
        except HostError as error:
            print_error(str(error))
            return EXIT_CANNOT_START
        stack.callback(logs.close)
        if logs.note:
            log.warning("%s", logs.note)
        return _run(base, configuration, logs, stack, is_interactive, on_started)


def _run(
    base: Paths,
    configuration: Configuration,
    logs: Logs,
    stack: ExitStack,
    is_interactive: bool,
    on_started: Callable[[], None] | None,
) -> int:
    """Run the daemon. `base`: the paths before settings are applied."""
    paths = configuration.paths
    code = EXIT_CANNOT_START
    try:
        log.info("ctdbpyd %s starting as process %d", ctdbpy.__version__, os.getpid())
        for line in (*configuration.warnings, *skipped_code_warnings(paths.etc, paths.event_scripts)):
            log.warning("%s", line)
        for line in (*ensure_directories((paths.run,), RUN_MODE), *ensure_directories(paths.databases)):
            log.info("%s", line)
        code = EXIT_PIDFILE
        pidfile = PidFile.acquire(paths.pidfile)
        stack.callback(pidfile.release)
        stack.callback(snapshot_package((paths.run, paths.state, paths.volatile)))
        try:
            write_script_options(base, configuration)
        except OSError as error:
            raise HostError(f"cannot write '{base.cluster_options}': {error.strerror}") from error
        code = EXIT_SOCKET
        listening = ListeningSocket.listen(paths.socket)
        stack.callback(listening.close)
        if paths.samba_socket is not None and (problem := symlink_socket(paths.socket, paths.samba_socket)):
            log.info("%s", problem)
        event_listening = ListeningSocket.listen(paths.event_socket)
        stack.callback(event_listening.close)
        log_listening = ListeningSocket.listen(paths.log_socket)
        stack.callback(log_listening.close)
        code = EXIT_CANNOT_START
        for note in (pidfile.note, listening.note, event_listening.note):
            if note:
                log.log(NOTICE, "%s", note)
        _raise_file_limit()
        if configuration.settings.realtime_scheduling and not paths.test_mode:
            for outcome in (lock_memory(), set_nice()):
                log.log(logging.INFO if outcome.succeeded else logging.WARNING, "%s", outcome.text)
        private, second = configuration.settings.node_address, configuration.settings.second_address
        if private and second and not paths.test_mode:
            stack.enter_context(private_address_kept(private, second))
        addresses = {node.pnn: node.address for node in configuration.nodes if not node.deleted}
        _refuse_if_deleted(configuration)
        pnn, node_listener = listen_on_node_address(
            addresses, configuration.port, configuration.settings.node_address, is_local_address
        )
        stack.callback(node_listener.close)
        has_other_databases = follow_number(paths, pnn, addresses)
        KnownAddresses(configuration, pnn).check_and_save()
        end_leftovers(paths.volatile, pnn, mutexes=configuration.settings.tdb_mutexes)
    except (HostError, StoreError) as error:
        log.error("%s", error)
        print_error(str(error))
        return code
    if on_started is not None:
        on_started()
    daemon = _Daemon(base, configuration, logs, pnn, is_interactive, has_other_databases)
    sockets = _Sockets(listening, event_listening, log_listening, node_listener)
    layout = FileLayout(
        volatile=paths.volatile,
        persistent=paths.persistent,
        hash_size=configuration.tunables.get("DatabaseHashSize"),
        mutexes=configuration.settings.tdb_mutexes,
    )
    records = LocalRecords(pnn, layout)
    poller = Poller(records)
    records.set_spin = poller.set_spin
    stack.callback(poller.close)
    selector = EngineSelector(poller)
    # Modules stay forever. Without this, every full collection would stop the loop to search them.
    gc.freeze()
    gc.set_threshold(_GC_THRESHOLD)
    try:
        with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selector)) as runner:
            result = runner.run(daemon.serve(records, poller, selector, sockets))
    except (HostError, StoreError) as error:
        log.error("%s", error)
        print_error(str(error))
        return EXIT_CANNOT_START
    except Exception as error:
        # `on_crash` gets exceptions from within the loop. This one came from outside of it.
        log.critical("defect", exc_info=error)
        return EXIT_DEFECT
    log.log(NOTICE if result.code == 0 else logging.ERROR, "ctdbpyd ends: %s", result.reason)
    return result.code


def _refuse_if_deleted(configuration: Configuration) -> None:
    """Raises HostError if this host has run as a node that its files now delete, and is no other node."""
    if any(is_local_address(node.address) for node in configuration.nodes if not node.deleted):
        return
    for node in configuration.nodes:
        address = stored_address(configuration.paths.state, node.pnn)
        if node.deleted and address and is_local_address(address):
            raise HostError(
                f"cannot start: this host was node {node.pnn}, which the list of nodes marks as deleted; "
                f"to use it again, list {address} there on all nodes"
            )


@dataclass(frozen=True, slots=True)
class _Sockets:
    """The listening sockets for clients, for the event protocol, for log records, and for other nodes."""

    clients: ListeningSocket
    events: ListeningSocket
    log: ListeningSocket
    nodes: socket.socket


@dataclass(frozen=True, slots=True)
class _Daemon:
    base: Paths
    configuration: Configuration
    logs: Logs
    pnn: int
    is_interactive: bool
    #: The host has persistent databases under another node's number.
    has_other_databases: bool

    async def serve(
        self, records: LocalRecords, poller: Poller, selector: EngineSelector, sockets: _Sockets
    ) -> effects.Exit:
        """Build the node and its pump, and run until the core or a signal stops it."""
        configuration, paths = self.configuration, self.configuration.paths
        settings = configuration.settings
        realtime = settings.realtime_scheduling and not paths.test_mode
        loop = asyncio.get_running_loop()
        crashed: asyncio.Future[effects.Exit] = loop.create_future()

        def on_crash(name: str, error: BaseException) -> None:
            log.critical("defect in task '%s'", name, exc_info=error)
            if not crashed.done():
                crashed.set_result(effects.Exit(EXIT_DEFECT, f"task '{name}' failed: {error}"))

        def on_loop_error(_loop: asyncio.AbstractEventLoop, context: dict[str, object]) -> None:
            error = context.get("exception")
            on_crash(
                str(context.get("message")),
                error if isinstance(error, BaseException) else RuntimeError(str(context)),
            )

        major, minor = _version(paths, os.environ)
        version = major << 16 | minor
        began_s = loop.time()
        notifier = Notifier.from_environment(os.environ)
        loop.set_exception_handler(on_loop_error)
        tasks = Tasks(on_crash)
        tasks.spawn("collect garbage", collect_periodically())
        udp_socket = await bind_udp_socket(configuration.nodes[self.pnn].address, configuration.port)
        children = Children()
        for directory in (paths.state, paths.persistent):
            for path in remove_blank_files(directory, self.pnn):
                log.warning("removed '%s': it is blank, as after a power failure when it was new", path)
        remove_blank_files(paths.volatile, self.pnn)
        health = HealthDatabase(paths.state, self.pnn)
        for path in unusable_files(paths.persistent, self.pnn):
            log.error(
                "file left alone: %r is named like a database, but its name is not UTF-8 or not printable; "
                "remove the file, or give it another name",
                str(path),
            )
        quorum_file = QuorumFile(paths.state, self.pnn, configuration.nodes[self.pnn].address)
        watchdog, watchdog_problem = self._arm_watchdog()
        marker = formed_marker(paths.cluster) if configuration.cluster else None
        history = HistoryFile(paths.persistent, self.pnn, records.persistent_descriptors, marker)
        config = replace(self._node_config(health, quorum_file.read(), loop.time()), history=history.read())
        fences_file = PendingFencesFile(paths.state, self.pnn)
        is_formed = self.has_other_databases or (marker is not None and marker.exists())
        config = replace(
            config, is_formed=is_formed, pending_fences=fences_file.read(), removal=quorum_file.removal
        )
        if watchdog is not None:
            config = replace(config, watchdog_ms=watchdog.timeout_s * 1000)
        node = Node(replace(config, watchdog_problem=watchdog_problem), records)
        self.logs.set_incident_source(lambda: _incident(node))
        self.logs.set_node_names_source(
            lambda: {each.pnn: each.name for each in node.state.nodes if each.name}
        )
        pump: Pump

        def step(event: inputs.Input) -> None:
            pump.step(event)

        forks = ForkServerClient(children)
        workers = WorkerPool(
            records,
            forks,
            step,
            log.warning,
            pnn=self.pnn,
            backlog=poller.backlog,
            await_drained=poller.await_drained,
        )
        guard = Guard(
            self.pnn,
            configuration.port,
            udp_socket,
            poller,
            children,
            step,
            lambda pnn, data: records.send_message(pnn, SRVID_HEARTBEAT, data),
            realtime=realtime,
            watchdog_fd=watchdog.fd if watchdog is not None else -1,
        )
        records.on_tunables.append(guard.set_limits)
        addresses: AddressBackend
        if paths.test_mode:
            interfaces = (name for each in configuration.public_addresses for name in each.interfaces)
            addresses = FakeAddresses(interfaces, step)
        else:
            endpoint = f"{configuration.nodes[self.pnn].address}:{configuration.port}"
            addresses = AddressHelper(
                children,
                (guard.memory_fd, guard.wake_fd),
                step,
                realtime=realtime,
                endpoint=endpoint,
                lock_file=paths.run / "address-helper.lock",
            )
        guard.on_lease.append(addresses.require_lease)
        waiters = LockWaiters(records, forks, log.warning)
        records.on_detach += [workers.forget, waiters.forget]
        cluster_locks = ClusterLocks(
            settings.lock or "",
            children,
            step,
            log.warning,
            tasks.spawn,
            hang_s=settings.lock_timeout_s,
            # The stall must be reported first: that is how the core distinguishes a hang from other losses.
            slow_s=min(LOCK_KEPT_S, settings.lock_timeout_s / 2),
        )
        records.on_tunables.append(cluster_locks.set_limits)
        fencer = Fencer(children, realtime=realtime)
        disk = DiskHeartbeat(
            children,
            step,
            path=settings.disk_heartbeat,
            threshold=settings.disk_threshold,
            pnn=self.pnn,
            lease_fd=guard.memory_fd,
            pidfile=paths.pidfile,
            lock_file=paths.run / "disk-heartbeat.lock",
            realtime=realtime,
        )
        storage = StorageDriverClient(
            children,
            step,
            tasks.spawn,
            setting=settings.storage_driver,
            port=configuration.port,
            timeout_s=settings.fence_timeout_s,
            remount_journal=str(self.configuration.paths.run / "remount") if _remounts(settings) else "",
            cluster_lock=settings.cluster_lock or "",
            sessions_file=str(self.configuration.paths.state / "storage-sessions"),
            failover_cost=lambda: failover_delay_note(
                settings.storage_driver, node.state.cluster_lock if node.state.policy.lock_is_quorum else ""
            ),
        )
        fences = FenceRunner(
            FenceDevices(children, fencer, disk, tasks.spawn, storage),
            step,
            tasks.spawn,
            may_serve=lambda: poller.has_lease,
        )
        links = NodeLinks(
            sockets.nodes,
            self.pnn,
            configuration.nodes[self.pnn].address,
            configuration.port,
            on_connection=poller.add_link,
            on_up=lambda pnn: pump.step(inputs.LinkUp(pnn)),
            on_down=lambda pnn, reason: pump.step(inputs.LinkDown(pnn, reason)),
            on_states=lambda states: pump.step(inputs.LinkSecurityChanged(states)),
            close=records.close_link,
            finish=poller.finish_link,
            send_key_ids=lambda pnn, data: records.send_message(pnn, SRVID_LINK_KEYS, data),
            probe=lambda pnn: records.send_keepalive(pnn, version, int(loop.time() - began_s)),
            unanswered=lambda link_id: unanswered(poller.link_fd(link_id)),
            link_fd=poller.link_fd,
            ask_to_probe=lambda pnn, suspect: records.send_message(pnn, SRVID_PROBE_PATH, U32.pack(suspect)),
            on_mtu_fault=lambda pnn, fault: pump.step(inputs.MtuFaultChanged(pnn, fault)),
            get_notice=lambda: deletion_notice(node.state),
            on_notice=lambda pnn, notice: pump.step(inputs.DeletionsReported(pnn, notice)),
            log=log.warning,
            spawn=tasks.spawn,
            only_privileged=settings.privileged_ports_only,
            security=settings.link_security,
        )
        records.on_tunables += [
            links.set_limits,
            disk.set_limits,
            lambda tunables: notifier.extend_watchdog(pause_allowance_s(tunables["PauseTolerance"])),
        ]
        events = self._make_event_runner(children, tasks)
        long_waits = LockWaitMonitor(
            lambda: (*waiters.waits(), *workers.waits()),
            settings.lock_debug_script,
            lambda argv: events.run_and_log("lock_debug", argv, DEBUG_TIMEOUT_S),
            log.warning,
            tasks.spawn,
            step,
        )
        long_waits.start()
        lock_sampling = LockSampling(self.pnn, records, forks, step, workers.lost_files.on_sampled)
        event_socket = EventSocket(sockets.events.socket, events, log.warning)
        await event_socket.start()
        host: NodeHost
        keys = KeyFile(
            self.base.cluster_key, lambda found: host.set_keys(found), step, links.is_secure, tasks.spawn
        )
        files = ConfigurationFiles(
            self.base,
            configuration,
            self.pnn,
            events.set_options,
            lambda setting: loop.call_soon_threadsafe(host.set_link_security, setting),
            lambda: node.state.link_states,
        )
        host = NodeHost(
            links=links,
            workers=workers,
            cluster_locks=cluster_locks,
            fences=fences,
            storage=storage,
            probes=HostProbes((paths.volatile, paths.persistent), step),
            disk=disk,
            guard=guard,
            arbiter=ArbiterSocket(self.base.arbiter_key, step, tasks.spawn),
            addresses=addresses,
            health=health,
            quorum_file=quorum_file,
            fences_file=fences_file,
            history=history,
            database_directories=(paths.volatile, paths.persistent),
            events=events,
            actions=ActionRunner(children, events.environ, paths.socket),
            notifier=notifier,
            files=files,
            keys=keys,
            start_files=StartFiles(
                [*self._site_files(files, node), quorum_file.file, history.file, fences_file.file], step
            ),
            write_log_level=self.logs.set_level,
            version=version,
            spawn=tasks.spawn,
            step=step,
            exited=loop.create_future(),
        )
        pump = Pump(node, records, poller, listener=sockets.clients.socket, waiters=waiters, host=host)
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, pump.step, inputs.ShutdownRequested(f"signal {number.name}"))
        loop.add_signal_handler(signal.SIGHUP, lambda: log.info("%s", self.logs.reopen()))
        log_server = await log_socket.serve(sockets.log.socket)
        await keys.load()
        fences.set_levels(dict(configuration.fences))
        pump.start(selector.upcalls_fd)
        if deletion_notice(node.state) and not node.state.others():
            # Otherwise only the first peer has the links started, and a deleted node would get no notice.
            links.start()
        disk.start()
        storage.start()
        tasks.spawn(
            "watch DLM",
            dlm.watch(
                storage,
                lambda: second_decider(
                    node.state.quorum_config.arbiter, settings.watchdog, fences.levels.values()
                ),
            ),
        )
        tasks.spawn("answer through Corosync", dlm.confirm_self_fence(storage, lambda: host.is_quiesced))
        keys.notify_core()
        tasks.spawn("check the files of the next start", host.start_files.watch())
        second_path = self._start_second_path(host, children)
        if notifier.watchdog_s is not None:
            _keep_alive(notifier, notifier.watchdog_s / 2)
        _extend_service_timeout(notifier, node)
        done, _ = await asyncio.wait((host.exited, crashed), return_when=asyncio.FIRST_COMPLETED)
        notifier.stopping("ending")
        pump.stop_serving()
        lock_sampling.stop()
        forks.stop()
        long_waits.stop()
        event_socket.stop()
        keys.stop()
        host.arbiter.close()
        fencer.stop()
        disk.stop()
        storage.stop("this daemon ends")
        host.probes.stop()
        tasks.cancel_all()
        if second_path:
            await second_path.remove_routes()
        for error in await children.terminate_all(grace_s=0.5):
            log.warning("%s", error)
        log_server.close()
        records.checkpoint_journals()
        udp_socket.close()
        health.close()
        return done.pop().result()

    def _site_files(self, files: ConfigurationFiles, node: Node) -> list[SiteFile]:
        """The administrator's files that the next start needs. `KeyFile` looks after the cluster key."""

        def has_arbiter() -> bool:
            config = node.state.quorum_config
            return bool(config.arbiter) and self.pnn in config.rule.voters

        found = []
        if self.configuration.cluster is not None:
            found.append(SiteFile(self.base.cluster, files.read_usable))
            found += map(optional_file, (formed_marker(self.base.cluster), self.base.own_node))
        return [*found, ArbiterKeyFile(self.base.arbiter_key, has_arbiter)]

    def _start_second_path(self, host: NodeHost, children: Children) -> SecondPath | None:
        configuration = self.configuration
        if not (second := configuration.settings.second_address) or configuration.paths.test_mode:
            return None
        own, peers = configuration.nodes[self.pnn].address, host.files.second_paths
        path = SecondPath(own, second, configuration.port, peers, host.links, children, host.step)
        host.spawn("second path", path.run())
        return path

    def _arm_watchdog(self) -> tuple[Watchdog | None, str]:
        """Arm the watchdog, if there is one. Returns also what is wrong with it."""
        settings = self.configuration.settings
        if settings.watchdog is None:
            return None, ""
        tolerance_s = self.configuration.tunables.pause_tolerance
        try:
            watchdog = arm(settings.watchdog, watchdog_timeout_s(settings.watchdog_timeout_s, tolerance_s))
        except HostError as error:
            log.error("%s; nodes that lose this one wait until it is fenced in another way", error)
            return None, str(error)
        log.info("watchdog '%s' resets this host after %d s", settings.watchdog, watchdog.timeout_s)
        if watchdog.warning:
            log.warning("%s", watchdog.warning)
        return watchdog, watchdog.warning

    def _make_event_runner(self, children: Children, tasks: Tasks) -> EventRunner:
        paths, settings = self.configuration.paths, self.configuration.settings
        script_level = python_level(settings.script_log_level)
        runner = EventRunner(
            paths.event_scripts.parent,
            children,
            environ=script_environment(
                os.environ,
                base=paths.etc,
                log_location="file:" if self.is_interactive else settings.log_location,
                log_level=settings.log_level,
                is_interactive=self.is_interactive,
            ),
            debug_script=settings.event_debug_script,
            notify_script=paths.notify_script,
            log_script=lambda level, line: log.log(min(level, script_level), "%s", line),
            log_error=log.error,
            spawn=tasks.spawn,
        )
        runner.set_options(script_options(self.configuration.script_options or ()))
        return runner

    def _is_in_maintenance(self) -> bool:
        """True if an administrator has drained this node, and has not resumed it."""
        path = self.configuration.paths.persistent / f"{MAINTENANCE_DATABASE}.{self.pnn}"
        record = read_maintenance(path, self.configuration.nodes[self.pnn].address)
        if record is None or not record.reason:
            return False
        log.warning("this node stays stopped until 'ctdbctl node resume': %r", record.text)
        return True

    def _node_config(
        self, health: HealthDatabase, quorum_config: QuorumConfig | None, now_s: float
    ) -> NodeConfig:
        configuration = self.configuration
        settings = configuration.settings
        capabilities = Capability.DEFAULT
        if not settings.leader_capability:
            capabilities &= ~Capability.RECMASTER
        if not settings.lmaster_capability:
            capabilities &= ~Capability.LMASTER
        return NodeConfig(
            pnn=self.pnn,
            nodes=to_core_nodes(configuration.nodes),
            tunables=configuration.tunables,
            capabilities=capabilities,
            stopped=settings.start_as_stopped or self._is_in_maintenance(),
            disabled=settings.start_as_disabled,
            cluster_lock=settings.lock or "",
            quorum=Quorum(configuration.quorum.value),
            arbiter=settings.arbiter or "",
            quorum_config=quorum_config,
            falls_back_to_lock=configuration.cluster is None and settings.may_fall_back_to_lock,
            leader_timeout_s=float(settings.leader_timeout_s),
            lock_timeout_s=float(settings.lock_timeout_s),
            has_fence_devices=bool(configuration.fences),
            probes_parts=True,
            has_storage_driver=bool(driver_of(settings.storage_driver)),
            remounts=_remounts(settings),
            errors=tuple(configuration_errors(configuration)),
            file_digest=configuration.cluster.digest if configuration.cluster else "",
            databases=tuple(
                FoundDatabase(name, health.reason(name) or "")
                for name in persistent_files(configuration.paths.persistent, self.pnn)
            ),
            public_addresses=to_core_addresses(configuration.public_addresses),
            moves_addresses=not settings.failover_disabled,
            manages_interfaces=settings.puts_addresses,
            scripts_first=settings.scripts_first,
            shutdown_wait_s=float(settings.shutdown_failover_timeout_s),
            shutdown_extra_s=float(settings.shutdown_extra_timeout_s),
            wall_offset_s=time.time() - now_s,
            pid=os.getpid(),
            version=_version(configuration.paths, os.environ),
            release=ctdbpy.__version__,
            kernel=os.uname().release,
            boot_id=boot_id(),
            is_under_agent=is_written_by_agent(configuration.paths.conf),
            source=configuration.cluster.source if configuration.cluster else str(configuration.paths.etc),
            mutexes=settings.tdb_mutexes,
            log_level=settings.log_level,
            first_event=first_number(configuration.paths.state, self.pnn, time.time_ns() // 1000),
        )


def _keep_alive(notifier: Notifier, interval_s: float) -> None:
    """Ping the service manager's watchdog periodically, to show that the event loop runs."""
    notifier.ping_watchdog()
    asyncio.get_running_loop().call_later(interval_s, _keep_alive, notifier, interval_s)


def _extend_service_timeout(notifier: Notifier, node: Node) -> None:
    """Ask the service manager for more time while event scripts run and clients move.

    These have timeouts of their own.

    Source: sd_notify(3), EXTEND_TIMEOUT_USEC.
    """
    if node.state.runstate in (RunState.INIT, RunState.SETUP, RunState.SHUTDOWN):
        notifier.extend_timeout(EXTENSION_S)
    asyncio.get_running_loop().call_later(EXTENSION_S / 3, _extend_service_timeout, notifier, node)


def _incident(node: Node) -> int | None:
    """Return an id for related log lines on all nodes: the generation of the last recovery that began."""
    generation = node.state.membership.last_generation
    return None if generation == INVALID_GENERATION else generation


def _raise_file_limit() -> None:
    """Allow as many open files as the service's hard limit: each Samba process uses one."""
    _soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, FILES_MAX), hard))


def _version(paths: Paths, environ: Mapping[str, str]) -> tuple[int, int]:
    """Return the version for other nodes. Upstream's tests set CTDB_TEST_SAMBA_VERSION in test mode."""
    override = environ.get("CTDB_TEST_SAMBA_VERSION", "")
    if paths.test_mode and override.isdecimal() and 0 < int(override) <= 0xFFFFFFFF:
        return int(override) >> 16, int(override) & 0xFFFF
    return SAMBA_VERSION


def _remounts(settings: Settings) -> bool:
    known = file_system_of(settings.storage_driver)
    return settings.remount and known is not None and not known.has_pacemaker
