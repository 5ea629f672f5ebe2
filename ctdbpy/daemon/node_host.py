# SPDX-License-Identifier: GPL-3.0-or-later
"""Executes what the core asks of this host: links, workers, event scripts, addresses, files, locks.

`core.dispatch` calls a method for each effect. Results go to `step` as inputs.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from ctdbpy.conditions.condition import Condition
from ctdbpy.core import effects, inputs
from ctdbpy.core.effects import LogLevel
from ctdbpy.daemon.addresses import AddressBackend
from ctdbpy.daemon.arbiter_socket import ArbiterSocket
from ctdbpy.daemon.cluster_lock import ClusterLocks
from ctdbpy.daemon.databases.worker_pool import WorkerPool
from ctdbpy.daemon.events.actions import ActionRunner
from ctdbpy.daemon.events.event_socket import event_status
from ctdbpy.daemon.events.runner import COMPONENT, EventOutcome, EventRequest, EventRun, EventRunner
from ctdbpy.daemon.fencing.disk_heartbeat import DiskHeartbeat
from ctdbpy.daemon.fencing.fences import FenceRunner
from ctdbpy.daemon.fencing.storage import StorageDriverClient
from ctdbpy.daemon.files.configuration import ConfigurationFiles
from ctdbpy.daemon.files.history_file import HistoryFile
from ctdbpy.daemon.files.key_file import KeyFile
from ctdbpy.daemon.files.pending_fences import PendingFencesFile
from ctdbpy.daemon.files.quorum_file import QuorumFile
from ctdbpy.daemon.files.start_files import StartFiles
from ctdbpy.daemon.guard import Guard
from ctdbpy.daemon.host_probes import HostProbes
from ctdbpy.daemon.loop.tasks import Spawn
from ctdbpy.errors import ConfigError, StoreError
from ctdbpy.host.logging.lines import python_level
from ctdbpy.host.process.sd_notify import Notifier
from ctdbpy.net.links.node_links import NodeLinks
from ctdbpy.store.databases import HealthDatabase
from ctdbpy.store.disk_errors import free_bytes
from ctdbpy.wire.cluster_keys import ClusterKey
from ctdbpy.wire.extensions import ConfigurationOperation, ConfigurationReport
from ctdbpy.wire.link_security import LinkSecurity

log = logging.getLogger("ctdbpy.daemon")

#: Other nodes get at most this much of a script's output: node links also carry records.
REPORTED_OUTPUT_BYTES_MAX: Final = 8 * 1024


@dataclass(slots=True, eq=False)
class NodeHost:
    """The daemon's `core.dispatch.HostPort`."""

    links: NodeLinks
    workers: WorkerPool
    cluster_locks: ClusterLocks
    fences: FenceRunner
    storage: StorageDriverClient
    probes: HostProbes
    disk: DiskHeartbeat
    guard: Guard
    arbiter: ArbiterSocket
    addresses: AddressBackend
    health: HealthDatabase
    quorum_file: QuorumFile
    fences_file: PendingFencesFile
    history: HistoryFile
    database_directories: tuple[Path, ...]
    events: EventRunner
    actions: ActionRunner
    notifier: Notifier
    files: ConfigurationFiles
    keys: KeyFile
    start_files: StartFiles
    write_log_level: Callable[[int], None]
    #: The version that keepalives carry: (major << 16) | minor.
    version: int
    spawn: Spawn
    #: Gives the core an input.
    step: Callable[[inputs.Input], None]
    exited: asyncio.Future[effects.Exit]
    #: What the guard reports: all databases are frozen, and this node answers for no public address.
    is_quiesced: bool = False
    _event_runs: dict[int, EventRun] = field(default_factory=dict)
    _is_ready: bool = False
    _cluster_keys: tuple[ClusterKey, ...] = ()

    def log(self, level: int, text: str) -> None:
        log.log(python_level(level), "%s", text)

    def report_internal_error(self, what: str, error: Exception) -> None:
        """Log a defect of the daemon, with the traceback."""
        log.error("refused because of a defect in ctdbpyd; please report it: %s", what, exc_info=error)

    def set_log_level(self, level: int) -> None:
        """Set the log level. Clients may send any number; the nearest level is used."""
        self.write_log_level(min(max(level, LogLevel.ERROR), LogLevel.DEBUG))

    def kill_process(self, pid: int) -> None:
        """Kill a local process. The kernel releases its locks."""
        try:
            os.kill(pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        except PermissionError as error:
            log.error("cannot kill process %d: %s; end it by hand", pid, error.strerror)

    # -- other nodes --------------------------------------------------------------------------

    def set_keys(self, keys: tuple[ClusterKey, ...]) -> None:
        """Use these cluster keys from now on, none if there are none. Call this on the loop, at any time."""
        self._cluster_keys = keys
        self.links.set_keys(keys)
        self.guard.set_keys(keys, only_signed=self.links.is_security_required)

    def set_link_security(self, setting: LinkSecurity) -> None:
        """Change whether unencrypted links and unsigned heartbeats are accepted. Call this on the loop."""
        self.links.set_security(setting)
        self.guard.set_keys(self._cluster_keys, only_signed=self.links.is_security_required)

    def export_keys(self, effect: effects.ExportKeys) -> None:
        self.keys.export(effect)

    def change_keys(self, effect: effects.ChangeKeys) -> None:
        self.keys.change(effect)

    def connect(self, pnn: int, address: str) -> None:
        """Keep a link to this node, and watch its heartbeats."""
        self.guard.watch(pnn, address)
        self.disk.watch(pnn)
        # A node that joins before its guard runs has no lease, so it would spoil the recovery for all nodes.
        self.guard.when_running(partial(self._link, pnn, address))

    def _link(self, pnn: int, address: str) -> None:
        self.links.add_peer(pnn, address)
        # Connections of other nodes wait unanswered until this node knows its first peer.
        self.links.start()

    def disconnect(self, effect: effects.Disconnect) -> None:
        drop = partial(self.links.drop, forget=effect.forget, refused_s=effect.refused_s)
        self.guard.when_running(partial(drop, effect.pnn, effect.reason))
        if effect.forget:
            self.guard.unwatch(effect.pnn)

    def update_guard(self, effect: effects.UpdateGuard) -> None:
        self.is_quiesced = effect.quiesced
        self.guard.update(effect)
        self.disk.set_quiesced(quiesced=effect.quiesced)

    def ask_arbiter(self, effect: effects.AskArbiter) -> None:
        self.arbiter.ask(effect)

    def acquire_lock(self, effect: effects.AcquireLock) -> None:
        self.cluster_locks.acquire(effect)

    def write_lock_value(self, effect: effects.WriteLockValue) -> None:
        self.cluster_locks.write_value(effect)

    def release_lock(self, attempt: int) -> None:
        self.cluster_locks.release(attempt)

    def fence(self, effect: effects.Fence) -> None:
        self.fences.fence(effect)

    def stop_fence(self, pnn: int) -> None:
        self.fences.stop(pnn)

    def power_on(self, effect: effects.PowerOn) -> None:
        self.fences.power_on(effect)

    def check_fence(self, effect: effects.CheckFence) -> None:
        self.fences.check(effect)

    def disconnect_storage(self, effect: effects.DisconnectStorage) -> None:
        self.storage.disconnect(effect)

    def release_node(self, effect: effects.ReleaseNode) -> None:
        self.storage.release(effect)

    def probe_host(self, effect: effects.ProbeHost) -> None:
        self.probes.run(effect)

    def probe_storage(self, *, writes: bool) -> None:
        self.storage.probe(writes=writes)

    def remount(self, effect: effects.Remount) -> None:
        self.storage.remount(effect)

    # -- databases ------------------------------------------------------------------------------

    def start_job(self, job: effects.StartJob) -> None:
        self.workers.start_job(job)

    def stop_job(self, job_id: int) -> None:
        self.workers.stop_job(job_id)

    def hold_job(self, job_id: int, *, held: bool) -> None:
        self.workers.hold_job(job_id, held=held)

    def set_health(self, name: str, reason: str) -> None:
        """Record on disk whether a database is healthy."""
        try:
            if reason:
                self.health.set_unhealthy(name, reason)
            else:
                self.health.set_healthy(name)
        except StoreError as error:
            log.error("%s", error)

    # -- event scripts and addresses --------------------------------------------------------------

    def run_event(self, effect: effects.RunEvent) -> None:

        def on_done(outcome: EventOutcome) -> None:
            self._event_runs.pop(effect.event_id, None)
            if outcome.status == errno.ENOENT:
                # Without a directory of scripts there is nothing to run, so nothing has failed.
                outcome = EventOutcome(0, is_empty=True)
            self.step(
                inputs.EventEnded(
                    effect.event_id,
                    outcome.status,
                    outcome.text,
                    outcome.is_empty,
                    outcome.has_nfs,
                    outcome.conditions,
                    outcome.verdicts,
                )
            )

        def on_hang(hang: Condition) -> None:
            self.step(inputs.MonitorDelayed(hang))

        def on_waiting(verdicts: inputs.ScriptVerdicts) -> None:
            self.step(inputs.MonitorWaiting(verdicts))

        if effect.name == "monitor":
            request = EventRequest(
                effect.name,
                effect.args,
                effect.timeout_s,
                on_hang=on_hang,
                known=effect.known,
                on_waiting=on_waiting,
            )
        else:
            on_busy = partial(self.step, inputs.WorkProgressed(by_worker=False))
            request = EventRequest(effect.name, effect.args, effect.timeout_s, on_busy=on_busy)
        run = self.events.run(request, on_done)
        if run.outcome is None:
            self._event_runs[effect.event_id] = run

    def stop_event(self, event_id: int) -> None:
        if (run := self._event_runs.get(event_id)) is not None:
            self.events.stop(run)

    def run_notify_script(self, event: str, environment: tuple[tuple[str, str], ...]) -> None:
        self.events.notify(event, dict(environment))

    def change_addresses(self, effect: effects.AddressEffect) -> None:
        self.addresses.execute(effect)

    def notify_service_manager(self, text: str, *, ready: bool) -> None:
        """Report the node's state to systemd; the first time that it is ready, report that as well."""
        if ready and not self._is_ready:
            self._is_ready = True
            self.notifier.ready(text)
        else:
            self.notifier.status(text)

    def exit(self, effect: effects.Exit) -> None:
        if not self.exited.done():
            self.exited.set_result(effect)

    # -- files ----------------------------------------------------------------------------------

    def read_file(
        self, effect: effects.ReadNodes | effects.ReadPublicAddresses | effects.ReadHomeNodes
    ) -> None:
        """Read in a thread: a file may be on a slow disk, and the nodes may come from a program."""
        match effect:
            case effects.ReadNodes(read_id, is_reload):
                self.spawn(f"read nodes {read_id}", self._read_nodes(read_id, is_reload=is_reload))
            case effects.ReadPublicAddresses(read_id):
                self.spawn(f"read public addresses {read_id}", self._read_public_addresses(read_id))
            case effects.ReadHomeNodes(read_id):
                self.spawn(f"read home nodes {read_id}", self._read_home_nodes(read_id))

    def store_quorum_config(self, request_id: int, text: str) -> None:
        write = self._in_thread(lambda: inputs.QuorumConfigStored(request_id, self.quorum_file.write(text)))
        self.spawn(f"store quorum config {request_id}", write)

    def store_pending_fences(self, text: str) -> None:
        self.spawn("store pending fences", self._in_thread(partial(self.fences_file.write, text)))

    def store_history(self, effect: effects.StoreHistory) -> None:
        self.spawn(f"keep history {effect.request_id}", self._in_thread(partial(self.history.write, effect)))

    def list_kept_copies(self, effect: effects.ListKeptCopies) -> None:
        work = partial(self.history.list_kept, effect)
        self.spawn(f"list kept copies {effect.list_id}", self._in_thread(work))

    def measure_space(self) -> None:
        work = self._in_thread(
            lambda: inputs.SpaceMeasured(tuple(map(free_bytes, self.database_directories)))
        )
        self.spawn("measure free space", work)

    async def _in_thread(self, work: Callable[[], inputs.Input]) -> None:
        self.step(await asyncio.to_thread(work))

    def renew_link(self, effect: effects.RenewLink) -> None:
        self.spawn(f"renew the link to node {effect.pnn}", self._renew_link(effect))

    async def _renew_link(self, effect: effects.RenewLink) -> None:
        self.step(inputs.LinkRenewed(effect.renew_id, await self.links.rekey(effect.pnn)))

    def inspect_configuration(self, effect: effects.InspectConfiguration) -> None:
        self.spawn(f"inspect the configuration {effect.request_id}", self._inspect_configuration(effect))

    def get_script_status(self, request_id: int, event: str) -> None:
        """Report how an event's scripts ended. Other nodes may ask, so long output is cut."""
        last = self.events.last_run(COMPONENT, event)
        status = (
            None if isinstance(last, int) else event_status(last, output_max=REPORTED_OUTPUT_BYTES_MAX).pack()
        )
        self.step(inputs.ScriptStatusRead(request_id, status))

    def run_action(self, effect: effects.RunAction) -> None:
        """Run a node action."""
        self.spawn(f"action {effect.request_id}", self._run_action(effect))

    async def _run_action(self, effect: effects.RunAction) -> None:
        self.step(await self.actions.run(effect))

    async def _read_nodes(self, read_id: int, *, is_reload: bool) -> None:
        try:
            nodes, quorum, arbiter = await asyncio.to_thread(self.files.nodes, is_reload=is_reload)
            fences = await asyncio.to_thread(self.files.fences)
            self.fences.set_levels(fences)
            answer = inputs.NodesRead(
                read_id, nodes, quorum=quorum, has_fence_devices=bool(fences), arbiter=arbiter
            )
        except ConfigError as error:
            answer = inputs.NodesRead(read_id, (), str(error))
        self.step(answer)

    async def _read_public_addresses(self, read_id: int) -> None:
        try:
            answer = inputs.PublicAddressesRead(read_id, await asyncio.to_thread(self.files.public_addresses))
        except ConfigError as error:
            answer = inputs.PublicAddressesRead(read_id, (), str(error))
        self.step(answer)

    async def _read_home_nodes(self, read_id: int) -> None:
        try:
            answer = inputs.HomeNodesRead(read_id, await asyncio.to_thread(self.files.home_nodes))
        except ConfigError as error:
            answer = inputs.HomeNodesRead(read_id, (), str(error))
        self.step(answer)

    async def _inspect_configuration(self, request: effects.InspectConfiguration) -> None:
        if request.step is not None:
            await self._in_thread(partial(self.files.apply_confirm_step, request.request_id, request.step))
            return
        if request.operation is ConfigurationOperation.RESTORE:
            report = await self._restore_files()
        else:
            report = await asyncio.to_thread(self.files.inspect, request)
        is_stored = request.operation is ConfigurationOperation.STORE and not report.problems
        names = self.files.node_names() if is_stored else None
        self.step(
            inputs.ConfigurationInspected(request.request_id, report.pack(), names, digest=self.files.digest)
        )

    async def _restore_files(self) -> ConfigurationReport:
        restored, problems = await self.start_files.restore()
        try:
            if await self.keys.restore():
                restored.append(self.keys.path)
        except OSError as error:
            problems.append(f"cannot write '{self.keys.path}': {error.strerror}")
        for path in restored:
            self.log(LogLevel.NOTICE, f"restored '{path}' from memory")
        return ConfigurationReport(
            time.time_ns() // 1000, problems="\n".join(problems), notes="\n".join(map(str, restored))
        )
