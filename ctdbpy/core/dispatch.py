# SPDX-License-Identifier: GPL-3.0-or-later
"""How the effects of a step are executed, in the daemon and in the simulator alike.

`execute_effect` takes one effect and calls the record engine or the host. The daemon and the simulator each
implement a `HostPort`. mypy reports a host that lacks a method, and an effect that has no branch here.
"""

from __future__ import annotations

from typing import Protocol

from ctdbpy.core import effects


class EnginePort(Protocol):
    """The part of the record engine that sends packets and disconnects clients."""

    def reply_client(self, client_id: int, reqid: int, status: int, data: bytes, error: str) -> None: ...

    def reply_node(self, pnn: int, reqid: int, status: int, data: bytes, error: str) -> None: ...

    def send_control(
        self, pnn: int, reqid: int, opcode: int, srvid: int, client_id: int, flags: int, data: bytes
    ) -> None: ...

    def send_message(self, destnode: int, srvid: int, data: bytes) -> None: ...

    def send_keepalive(self, pnn: int, version: int, uptime_s: int) -> None: ...

    def listen_for_core(self, srvid: int) -> None: ...

    def unlisten_for_core(self, srvid: int) -> None: ...

    def close_client(self, client_id: int, reason: str) -> None: ...


class HostPort(Protocol):
    """Everything else that a node uses. Answers come back to the core as inputs."""

    @property
    def version(self) -> int:
        """The version in keepalives: (major << 16) | minor."""

    def log(self, level: int, text: str) -> None: ...

    def report_internal_error(self, what: str, error: Exception) -> None: ...

    def connect(self, pnn: int, address: str) -> None: ...

    def disconnect(self, effect: effects.Disconnect) -> None: ...

    def start_job(self, job: effects.StartJob) -> None: ...

    def stop_job(self, job_id: int) -> None: ...

    def hold_job(self, job_id: int, *, held: bool) -> None: ...

    def kill_process(self, pid: int) -> None: ...

    def set_health(self, name: str, reason: str) -> None: ...

    def read_file(
        self, effect: effects.ReadNodes | effects.ReadPublicAddresses | effects.ReadHomeNodes
    ) -> None: ...

    def store_quorum_config(self, request_id: int, text: str) -> None: ...

    def store_pending_fences(self, text: str) -> None: ...

    def store_history(self, effect: effects.StoreHistory) -> None: ...

    def list_kept_copies(self, effect: effects.ListKeptCopies) -> None: ...
    def measure_space(self) -> None: ...

    def export_keys(self, effect: effects.ExportKeys) -> None: ...

    def change_keys(self, effect: effects.ChangeKeys) -> None: ...

    def renew_link(self, effect: effects.RenewLink) -> None: ...

    def inspect_configuration(self, effect: effects.InspectConfiguration) -> None: ...

    def get_script_status(self, request_id: int, event: str) -> None: ...

    def run_action(self, effect: effects.RunAction) -> None: ...

    def set_log_level(self, level: int) -> None: ...

    def update_guard(self, effect: effects.UpdateGuard) -> None: ...

    def ask_arbiter(self, effect: effects.AskArbiter) -> None: ...

    def acquire_lock(self, effect: effects.AcquireLock) -> None: ...

    def write_lock_value(self, effect: effects.WriteLockValue) -> None: ...

    def release_lock(self, attempt: int) -> None: ...

    def fence(self, effect: effects.Fence) -> None: ...

    def stop_fence(self, pnn: int) -> None: ...

    def power_on(self, effect: effects.PowerOn) -> None: ...

    def check_fence(self, effect: effects.CheckFence) -> None: ...

    def disconnect_storage(self, effect: effects.DisconnectStorage) -> None: ...

    def release_node(self, effect: effects.ReleaseNode) -> None: ...

    def probe_host(self, effect: effects.ProbeHost) -> None: ...

    def probe_storage(self, *, writes: bool) -> None: ...

    def remount(self, effect: effects.Remount) -> None: ...

    def run_event(self, effect: effects.RunEvent) -> None: ...

    def stop_event(self, event_id: int) -> None: ...

    def run_notify_script(self, event: str, environment: tuple[tuple[str, str], ...]) -> None: ...

    def change_addresses(self, effect: effects.AddressEffect) -> None: ...

    def notify_service_manager(self, text: str, *, ready: bool) -> None: ...

    def exit(self, effect: effects.Exit) -> None: ...


def execute_effect(effect: effects.Effect, engine: EnginePort, host: HostPort) -> None:
    """Execute one effect."""
    match effect:
        case effects.ReplyToClient(client_id, reqid, status, data, error):
            engine.reply_client(client_id, reqid, status, data, _escape_non_utf8(error))
        case effects.ReplyToNode(pnn, reqid, status, data, error):
            engine.reply_node(pnn, reqid, status, data, _escape_non_utf8(error))
        case effects.SendControl(pnn, reqid, opcode, srvid, client_id, flags, data):
            engine.send_control(pnn, reqid, opcode, srvid, client_id, flags, data)
        case effects.StartJob():
            host.start_job(effect)
        case effects.SendMessage(destnode, srvid, data):
            engine.send_message(destnode, srvid, data)
        case effects.SendKeepalive(pnn, uptime_s):
            engine.send_keepalive(pnn, host.version, uptime_s)
        case effects.Listen(srvid):
            engine.listen_for_core(srvid)
        case effects.Unlisten(srvid):
            engine.unlisten_for_core(srvid)
        case effects.DropClient(client_id, reason):
            engine.close_client(client_id, reason)
        case effects.Log(level, text):
            host.log(level, text)
        case effects.ReportInternalError(what, error):
            host.report_internal_error(what, error)
        case effects.Connect(pnn, address):
            host.connect(pnn, address)
        case effects.Disconnect():
            host.disconnect(effect)
        case effects.StopJob(job_id):
            host.stop_job(job_id)
        case effects.HoldJob(job_id, held):
            host.hold_job(job_id, held=held)
        case effects.KillProcess(pid):
            host.kill_process(pid)
        case effects.SetHealth(name, reason):
            host.set_health(name, reason)
        case effects.ReadNodes() | effects.ReadPublicAddresses() | effects.ReadHomeNodes():
            host.read_file(effect)
        case effects.StoreQuorumConfig(write_id, text):
            host.store_quorum_config(write_id, text)
        case effects.StorePendingFences(text):
            host.store_pending_fences(text)
        case effects.StoreHistory():
            host.store_history(effect)
        case effects.ListKeptCopies():
            host.list_kept_copies(effect)
        case effects.MeasureSpace():
            host.measure_space()
        case effects.ExportKeys():
            host.export_keys(effect)
        case effects.ChangeKeys():
            host.change_keys(effect)
        case effects.RenewLink():
            host.renew_link(effect)
        case effects.InspectConfiguration():
            host.inspect_configuration(effect)
        case effects.GetScriptStatus(request_id, event):
            host.get_script_status(request_id, event)
        case effects.RunAction():
            host.run_action(effect)
        case effects.SetLogLevel(level):
            host.set_log_level(level)
        case effects.UpdateGuard():
            host.update_guard(effect)
        case effects.AskArbiter():
            host.ask_arbiter(effect)
        case effects.AcquireLock():
            host.acquire_lock(effect)
        case effects.WriteLockValue():
            host.write_lock_value(effect)
        case effects.ReleaseLock(attempt):
            host.release_lock(attempt)
        case effects.Fence():
            host.fence(effect)
        case effects.StopFence(pnn):
            host.stop_fence(pnn)
        case effects.PowerOn():
            host.power_on(effect)
        case effects.CheckFence():
            host.check_fence(effect)
        case effects.DisconnectStorage():
            host.disconnect_storage(effect)
        case effects.ReleaseNode():
            host.release_node(effect)
        case effects.ProbeHost():
            host.probe_host(effect)
        case effects.ProbeStorage(writes):
            host.probe_storage(writes=writes)
        case effects.Remount():
            host.remount(effect)
        case effects.RunEvent():
            host.run_event(effect)
        case effects.StopEvent(event_id):
            host.stop_event(event_id)
        case effects.RunNotifyScript(event, environment):
            host.run_notify_script(event, environment)
        case effects.AddAddress() | effects.RemoveAddress() | effects.ProbeInterface():
            host.change_addresses(effect)
        case (
            effects.HoldRequests()
            | effects.WaitForIdleClients()
            | effects.HoldReplies()
            | effects.DrainConnections()
        ):
            host.change_addresses(effect)
        case (
            effects.KeepClients()
            | effects.ResetClients()
            | effects.ForwardClients()
            | effects.ProbePath()
            | effects.NotifyBackend()
        ):
            host.change_addresses(effect)
        case effects.AnnounceAddress() | effects.StopAnnouncing() | effects.SendTickles():
            host.change_addresses(effect)
        case (
            effects.SilenceAddresses()
            | effects.ResumeAddresses()
            | effects.ResetBeforeSilence()
            | effects.PauseProcesses()
        ):
            host.change_addresses(effect)
        case effects.NotifyServiceManager(text, ready):
            host.notify_service_manager(text, ready=ready)
        case effects.Exit():
            host.exit(effect)


def _escape_non_utf8(text: str) -> str:
    """An error's text may quote a name that is not UTF-8."""
    return text.encode("utf-8", "backslashreplace").decode()
