# SPDX-License-Identifier: GPL-3.0-or-later
"""Executes the effects of a simulated node: `core.dispatch` calls one method for each effect."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core import effects, inputs
from ctdbpy.sim.machine.addresses import INTERFACE
from ctdbpy.sim.machine.arbiter import SimArbiter
from ctdbpy.sim.machine.locks import SimClusterLock
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.machine.power import PowerSwitch
from ctdbpy.wire.structures import ConfigurationReport

#: How long a small file takes until it is on the disk.
WRITE_S: Final = (0.0005, 0.01)


class SimNodeHost:
    """The simulator's `core.dispatch.HostPort`."""

    def __init__(
        self,
        node: SimNode,
        lock: SimClusterLock,
        switch: PowerSwitch | None,
        arbiter: SimArbiter | None = None,
    ) -> None:
        self._node = node
        self._lock = lock
        self._switch = switch
        self._arbiter = arbiter
        self._probed: tuple[int, inputs.HostProbed] | None = None

    @property
    def version(self) -> int:
        major, minor = self._node.version
        return major << 16 | minor

    def log(self, level: int, text: str) -> None:
        """Keep it in the trace if an administrator would read it."""
        if level <= effects.LogLevel.NOTICE:
            self._node.world.log(f"n{self._node.pnn} {text}")

    def report_internal_error(self, _what: str, error: Exception) -> None:
        """End the run."""
        raise error

    def set_log_level(self, level: int) -> None:
        """The trace has one level."""

    def kill_process(self, pid: int) -> None:
        """Kill a client that holds a record, or an smbd."""
        self._node.host_later(0.0, lambda: self._node.on_kill(pid))

    # -- other nodes --------------------------------------------------------------------------

    def connect(self, pnn: int, _address: str) -> None:
        """Keep a link to this node, and watch its heartbeats."""
        self._node.guard.set_peers(self._node.peers)
        self._node.network.request_link(self._node.pnn, pnn)

    def disconnect(self, effect: effects.Disconnect) -> None:
        node = self._node
        if effect.forget:
            node.guard.set_peers(node.peers)
        if effect.refused_s:
            node.network.refuse(node.pnn, effect.pnn, effect.reason, effect.refused_s)
        else:
            node.network.drop(node.pnn, effect.pnn, effect.reason, forget=effect.forget)

    def update_guard(self, effect: effects.UpdateGuard) -> None:
        self._node.guard.update(effect)
        if self._node.disk is not None:
            self._node.disk.update(quiesced=effect.quiesced)
        if effect.vote_until_s:
            self._node.on_vote(self._node)

    def ask_arbiter(self, effect: effects.AskArbiter) -> None:
        assert self._arbiter is not None
        self._arbiter.send(self._node, effect.request)

    def acquire_lock(self, effect: effects.AcquireLock) -> None:
        self._lock.acquire(self._node, effect.attempt, probe_only=effect.probe_only)

    def write_lock_value(self, effect: effects.WriteLockValue) -> None:
        self._lock.write(self._node, effect.attempt, effect.generation)

    def release_lock(self, attempt: int) -> None:
        self._lock.release(self._node, attempt)

    def fence(self, effect: effects.Fence) -> None:
        assert self._switch is not None
        self._switch.fence(self._node, effect)

    def stop_fence(self, pnn: int) -> None:
        assert self._switch is not None
        self._switch.stop(self._node, pnn)

    def power_on(self, effect: effects.PowerOn) -> None:
        raise AssertionError("the simulated switch does not say that it has cut the power: faults boot hosts")

    def check_fence(self, effect: effects.CheckFence) -> None:
        assert self._switch is not None
        self._switch.check(self._node, effect)

    def disconnect_storage(self, effect: effects.DisconnectStorage) -> None:
        raise AssertionError("simulated nodes have no storage driver")

    def release_node(self, effect: effects.ReleaseNode) -> None:
        raise AssertionError("simulated nodes have no storage driver")

    def remount(self, effect: effects.Remount) -> None:
        raise AssertionError("simulated nodes have no storage driver")

    def probe_host(self, effect: effects.ProbeHost) -> None:
        node = self._node
        disk = codes.DATABASE_DISK_FAILING(path="/var/lib/ctdb", error="the disk does not answer")
        port = codes.PUBLIC_PORT_DEAD(interface=INTERFACE)
        probed = inputs.HostProbed(
            disk if node.workers.hangs else None,
            port if node.has_dead_port else None,
            knows_public=bool(node.public_addresses),
        )
        if node.workers.hangs or node.has_dead_port:
            node.part_failed_s = node.world.now_s
        else:
            node.parts_worked_s = node.world.now_s
        if (node.incarnation, probed) != self._probed:
            self._probed = (node.incarnation, probed)
            node.post(probed)

    def probe_storage(self, *, writes: bool) -> None:
        raise AssertionError("simulated nodes have no storage driver")

    # -- databases ------------------------------------------------------------------------------

    def start_job(self, job: effects.StartJob) -> None:
        self._node.workers.start(job, self._node.world.now_s)

    def stop_job(self, job_id: int) -> None:
        self._node.workers.stop(job_id)

    def hold_job(self, job_id: int, *, held: bool) -> None:
        self._node.workers.hold(job_id, held=held)

    def set_health(self, name: str, reason: str) -> None:
        """Simulated databases are healthy after each start."""

    # -- event scripts and addresses --------------------------------------------------------------

    def run_event(self, effect: effects.RunEvent) -> None:
        """The event `monitor` checks the simulated service. Others cancel it, and succeed at once."""
        self._node.cancel_check(self._node)
        if effect.name == "monitor" and self._node.check_service is not None:
            self._node.check_service(self._node, effect)
        else:
            self._node.post(inputs.EventEnded(effect.event_id, 0))

    def stop_event(self, event_id: int) -> None:
        """Only the event `monitor` can still run."""
        self._node.cancel_check(self._node)

    def run_notify_script(self, event: str, environment: tuple[tuple[str, str], ...]) -> None:
        """Nobody reads notifications of a simulation."""

    def change_addresses(self, effect: effects.AddressEffect) -> None:
        """Pass the effect to the machine's address helper."""
        if isinstance(effect, effects.RemoveAddress):
            self._node.on_removal(self._node, effect.address)
        self._node.host.handle(effect)

    def notify_service_manager(self, text: str, *, ready: bool) -> None:
        """No service manager runs."""

    def exit(self, effect: effects.Exit) -> None:
        self._node.later(0.0, lambda: self._node.crash(f"exits: {effect.reason}"))

    # -- files ----------------------------------------------------------------------------------

    def read_file(
        self, effect: effects.ReadNodes | effects.ReadPublicAddresses | effects.ReadHomeNodes
    ) -> None:
        """Answer at once with what the node's files say."""
        node = self._node
        match effect:
            case effects.ReadNodes(read_id):
                self._node.post(
                    inputs.NodesRead(
                        read_id, node.nodes_file(), "", node.configured_quorum, arbiter=node.arbiter
                    )
                )
            case effects.ReadPublicAddresses(read_id):
                self._node.post(inputs.PublicAddressesRead(read_id, node.public_addresses))
            case effects.ReadHomeNodes(read_id):
                self._node.post(inputs.HomeNodesRead(read_id, ()))

    def inspect_configuration(self, effect: effects.InspectConfiguration) -> None:
        """Every configuration is right."""
        self._node.post(inputs.ConfigurationInspected(effect.request_id, ConfigurationReport(0).pack()))

    def get_script_status(self, request_id: int, event: str) -> None:
        """There are no scripts."""
        self._node.post(inputs.ScriptStatusRead(request_id, None))

    def run_action(self, effect: effects.RunAction) -> None:
        """Only nodes with SMB clients have actions."""
        if self._node.run_action is not None:
            self._node.run_action(effect)
        else:
            self._node.post(inputs.ActionFinished(effect.request_id, error="a simulated node has no actions"))

    def export_keys(self, effect: effects.ExportKeys) -> None:
        """Simulated links are not encrypted, so no node gets keys by them."""
        self._node.post(inputs.KeysExported(effect.request_id, error="the link is not secure"))

    def change_keys(self, effect: effects.ChangeKeys) -> None:
        self._node.post(inputs.KeysRead(effect.ids))
        self._node.post(inputs.KeysChanged(effect.change_id))

    def renew_link(self, effect: effects.RenewLink) -> None:
        """Simulated links have no key."""
        self._node.post(inputs.LinkRenewed(effect.renew_id, "the link is not secure"))

    def store_quorum_config(self, request_id: int, text: str) -> None:
        """Write what the nodes have agreed on; it is on the disk a moment later."""
        node = self._node

        def write() -> None:
            node.quorum_config = text
            self._node.post(inputs.QuorumConfigStored(request_id))

        self._write_later(write)
        node.on_quorum_config(node)

    def store_history(self, effect: effects.StoreHistory) -> None:
        """Write the history file; it is on the disk a moment later, unless that is full."""
        node = self._node

        def write() -> None:
            error = "no space left on device" if node.workers.is_disk_full else ""
            if not error:
                node.local_disk.history = effect.text
            self._node.post(inputs.HistoryStored(effect.request_id, error))

        self._write_later(write)

    def store_pending_fences(self, text: str) -> None:
        node = self._node

        def write() -> None:
            error = "no space left on device" if node.workers.is_disk_full else ""
            if not error:
                node.local_disk.pending_fences = text
            node.post(inputs.PendingFencesStored(error))

        self._write_later(write)

    def _write_later(self, write: Callable[[], None]) -> None:
        node = self._node
        node.host_later(node.disk_random.uniform(*WRITE_S) + node.write_delay_s, write)

    def measure_space(self) -> None:
        self._node.post(inputs.SpaceMeasured((0 if self._node.workers.is_disk_full else 1 << 30,)))

    def list_kept_copies(self, effect: effects.ListKeptCopies) -> None:
        """No simulated administrator dismisses a kept copy."""
        self._node.post(inputs.KeptCopiesListed(effect.list_id, tuple(self._node.local_disk.kept)))
