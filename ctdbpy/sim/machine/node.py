# SPDX-License-Identifier: GPL-3.0-or-later
"""One simulated node: the real core, the real record engine, and a pump that connects them to the simulation.

A node can crash (the others notice at once), lose power (they notice that it is silent), be slow, and boot
again with what its disk holds.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from random import Random

from ctdbpy.core import effects, inputs
from ctdbpy.core.dispatch import HostPort, execute_effect
from ctdbpy.core.effects import SendMessage
from ctdbpy.core.membership.deletions import deletion_notice
from ctdbpy.core.node import Node
from ctdbpy.core.quorum import parse_quorum_config, parse_removal
from ctdbpy.core.state import FoundDatabase, NodeConfig, Quorum
from ctdbpy.engine import engine as upcalls
from ctdbpy.sim.machine.addresses import SimAddresses
from ctdbpy.sim.machine.base import Machine
from ctdbpy.sim.machine.disks import SimDiskHeartbeat, SimSharedDisk
from ctdbpy.sim.machine.guards import EVENT_DELAY_S, SimGuard
from ctdbpy.sim.machine.jobs import MemoryWorkers
from ctdbpy.sim.machine.locks import SimClusterLock
from ctdbpy.sim.machine.network import Network
from ctdbpy.sim.machine.records import MemoryRecords
from ctdbpy.sim.machine.watchdogs import SimWatchdog
from ctdbpy.sim.world import World
from ctdbpy.wire import packets
from ctdbpy.wire.constants import BROADCAST_CONNECTED
from ctdbpy.wire.srvids import SRVID_HEARTBEAT, SRVID_RECONFIGURE
from ctdbpy.wire.tunables import Tunables

#: The version that nodes report, and that of a node that is upgraded before the others.
VERSION = (4, 17)
NEWER_VERSION = (4, 22)
#: How long a machine takes to boot. No virtual time passes for it, but with each boot all wall clocks are set
#: ahead by this time.
BOOT_S = 60.0
#: How wrong a node's wall clock can be.
CLOCK_ERROR_S = (-2.0, 2.0)


class SimNode(Machine):
    """A node of a simulated cluster."""

    def __init__(
        self,
        world: World,
        network: Network,
        lock: SimClusterLock,
        make_host: Callable[[SimNode], HostPort],
        pnn: int,
        addresses: list[str],
        tunables: Tunables,
        quorum: Quorum | None,
        public_addresses: tuple[inputs.PublicAddressEntry, ...] = (),
        has_fence_devices: bool = False,
        watchdog_s: float = 0.0,
        shared_disk: SimSharedDisk | None = None,
    ) -> None:
        """`make_host` creates the object that executes the core's effects.

        If `quorum` is None, it follows from the number of nodes.
        """
        super().__init__(world, pnn, addresses, public_addresses)
        self.network = network
        self.workers: MemoryWorkers
        self.guard: SimGuard
        self._quorum = quorum
        #: The arbiter's address in this node's files, "" if they have none.
        self.arbiter = ""
        #: It has upstream's files, and these do not set the quorum.
        self.falls_back_to_lock = False
        #: Called when this node has got the arbiter's vote, or its renewal.
        self.on_vote: Callable[[SimNode], None] = lambda _node: None
        #: The node was removed from the nodes file, so checkers do not expect it to run.
        self.is_removed = False
        #: Called when this node has booted, when its daemon has exited, and when it has completed a recovery
        #: as leader.
        self.on_boot: Callable[[SimNode], None] = lambda _node: None
        self.on_end: Callable[[SimNode], None] = lambda _node: None
        self.on_recovered: Callable[[SimNode], None] = lambda _node: None
        #: Called when this node has been told a new quorum config and is about to write it to its disk.
        self.on_quorum_config: Callable[[SimNode], None] = lambda _node: None
        #: Called when the daemon has a public address removed.
        self.on_removal: Callable[[SimNode, str], None] = lambda _node, _address: None
        #: Runs the event `monitor` with this id. None: it succeeds at once.
        self.check_service: Callable[[SimNode, effects.RunEvent], None] | None = None
        self.cancel_check: Callable[[SimNode], None] = lambda _node: None
        #: Runs a node action. None: each one fails.
        self.run_action: Callable[[effects.RunAction], None] | None = None
        #: Called with the pid of a process that the daemon kills.
        self.on_kill: Callable[[int], None] = lambda pid: self.workers.kill(pid)
        self.withheld_features: frozenset[str] = frozenset()
        #: When the daemon last took a step while it was suspended, banned or stopped.
        self.out_of_service_s = -inf
        self.version = VERSION
        self.probes_parts = False
        #: Its probes find that. Public addresses stay reachable for the checkers.
        self.has_dead_port = False
        #: When a probe last met a dead disk or port, and last met neither.
        self.part_failed_s = self.parts_worked_s = -inf
        self.host = SimAddresses(world, self, lambda: self.guard.hold_until_s)
        self._has_fence_devices = has_fence_devices
        self.watchdog = SimWatchdog(world, self, watchdog_s) if watchdog_s else None
        self._shared_disk = shared_disk
        self.disk: SimDiskHeartbeat | None = None
        self._lock = lock
        self._node_host = make_host(self)
        # It has its own random numbers, so that runs without new quorum configs do not change.
        self.disk_random = Random(f"disk {pnn} of {world.seed}")
        #: Writes of its state files take so much longer.
        self.write_delay_s = 0.0
        self.tunables = tunables
        #: The quorum configuration on this node's disk.
        self.quorum_config = ""
        self._wake_s: float | None = None
        self._core_due_s: float | None = None
        self._pending: list[inputs.Input] = []
        self._is_busy = False
        #: The core's invariants are checked after every so many steps. A check takes longer than a step.
        self.validation_stride = 1
        self._steps = 0
        #: By client id: delivers bytes to the local client.
        self.on_client: dict[int, Callable[[bytes], None]] = {}

    # -- lifecycle ----------------------------------------------------------------------

    def boot(self) -> None:
        """Start the daemon and its guard."""
        # Peers may still have connections to the machine before its restart. The new kernel resets them.
        self.network.node_crashed(self.pnn)
        self.incarnation += 1
        self.world.boots += 1
        self.is_up = self.has_power = True
        self.is_paused = self.is_stalled = False
        self._slow_until_s = 0.0
        self._machine_backlog.clear()
        self._daemon_backlog.clear()
        self._wake_s = self._core_due_s = None
        self.on_client.clear()
        self.records = MemoryRecords(self.pnn, self.local_disk.databases)
        found = tuple(FoundDatabase(name) for name in sorted(self.local_disk.databases))
        agreed, _, removal = self.quorum_config.partition("\n")
        config = NodeConfig(
            self.pnn,
            self.nodes_file(),
            self.tunables,
            databases=found,
            history=self.local_disk.history,
            pending_fences=self.local_disk.pending_fences,
            public_addresses=self.public_addresses,
            quorum=self.configured_quorum,
            arbiter=self.arbiter,
            quorum_config=parse_quorum_config(agreed),
            removal=parse_removal(removal),
            falls_back_to_lock=self.falls_back_to_lock,
            cluster_lock="simulated" if self._has_lock or self._lock.is_used_with_majority else "",
            has_fence_devices=self._has_fence_devices,
            watchdog_ms=round(self.watchdog.timeout_s * 1000) if self.watchdog is not None else 0,
            version=self.version,
            probes_parts=self.probes_parts,
            withheld_features=self.withheld_features,
        )
        self.node = Node(config, self.records)
        error_s = self.world.random.uniform(*CLOCK_ERROR_S)
        # With a cluster lock, generations follow the wall clocks, so these must be right: docs/decisions/005.
        self._clock_error_s = 0.0 if self._has_lock else error_s
        for each in self.network.nodes.values():
            if each.is_up:
                each.add_boot_time(self.world.boots * BOOT_S)
        self.workers = MemoryWorkers(self)
        self.records.listen_for_core(SRVID_HEARTBEAT)
        self.guard = SimGuard(self, self.network, self.host, self.watchdog)
        self.on_boot(self)
        self.world.log(f"n{self.pnn} boots")
        if self.public_addresses:
            self.host.begin()
        if self._shared_disk is not None:
            self.disk = SimDiskHeartbeat(self.world, self, self.guard, self._shared_disk)
        self.step(inputs.Started())
        self.records.on_tunables = self.guard.set_limits
        if self.disk is not None:
            self.disk.begin()

    def nodes_file(self) -> tuple[inputs.NodesFileEntry, ...]:
        return tuple(
            inputs.NodesFileEntry(
                pnn,
                address or "0.0.0.0",
                deleted=not address,
                site=self.network.site_of(pnn),
                is_remote=pnn in self.network.remote,
            )
            for pnn, address in enumerate(self.addresses)
        )

    @property
    def has_fencing(self) -> bool:
        """True if the others continue without this node only when it is off."""
        return self._has_fence_devices or self.watchdog is not None

    @property
    def is_remote(self) -> bool:
        """True if it is not at the main site, now or when it last ran."""
        return self.node.state.own.is_remote if self.incarnation else self.pnn in self.network.remote

    @property
    def _has_lock(self) -> bool:
        return self._quorum in (None, Quorum.LOCK)

    @property
    def configured_quorum(self) -> Quorum:
        """The quorum in this node's files; if none was given, that of `quorum = auto` with a cluster lock."""
        if self._quorum is not None:
            return self._quorum
        main = [line for line in self.nodes_file() if not line.deleted and not line.is_remote]
        return Quorum.MAJORITY if len(main) + bool(self.arbiter) > 2 else Quorum.LOCK

    @property
    def quorum(self) -> Quorum:
        """The quorum that this node has agreed to, now or when it last ran."""
        return self.node.state.quorum if self.incarnation else self.configured_quorum

    def crash(self, what: str = "crashes") -> None:
        """Kill the daemon. The kernel closes its connections."""
        self.world.log(f"n{self.pnn} {what}")
        self.network.node_crashed(self.pnn)
        self.guard.daemon_gone()
        self.host.daemon_gone()
        if self.disk is not None:
            self.disk.daemon_gone()
        self._end(silently=False)

    def power_off(self) -> None:
        """Cut the power. The other nodes only notice that this one is silent."""
        self.world.log(f"n{self.pnn} loses power")
        self.network.node_lost_power(self.pnn)
        self.has_power = False
        self.host.power_lost()
        self.on_addresses()
        self._end(silently=True)

    def cut_power(self) -> None:
        """Cut the power, whether the daemon runs or not."""
        if self.is_up:
            self.power_off()
        else:
            self.has_power = False
            self.host.power_lost()
            self.on_addresses()

    def _end(self, *, silently: bool) -> None:
        self.is_up = False
        self._pending.clear()
        self._lock.node_gone(self, silently=silently)
        self.on_end(self)

    def _on_resume(self) -> None:
        self.guard.resume()

    def refuse_stranger(self, stranger: Machine) -> None:
        """A machine that is not in this node's files has connected. It gets the notice of deleted nodes."""
        if notice := deletion_notice(self.node.state):
            stranger.post(inputs.DeletionsReported(self.pnn, notice))

    def receive_datagram(self, source: int, data: bytes) -> None:
        """A datagram has arrived at this machine."""
        self._run_on_host(partial(self.guard.receive, source, data))

    # -- the pump --------------------------------------------------------------------------

    def step(self, event: inputs.Input) -> None:
        """Give the core an input, execute its effects, and move bytes.

        Does nothing if the node is not up.
        """
        if not self.is_up:
            return
        self._pending.append(event)
        self.pump()

    def pump(self) -> None:
        """Run the core and the engine until both have nothing to do, then send their output."""
        if self._is_busy or not self.is_up:
            return
        self._is_busy = True
        try:
            self._pump()
        finally:
            self._is_busy = False

    def _pump(self) -> None:
        now_s = self.world.now_s
        if self.records.check_lease(self.guard.lease_expired()):
            # The lease is checked before any packet is handled, as the real poller does.
            self.guard.expired()
        while True:
            while self._pending:
                for effect in self.node.step(now_s, self._pending.pop(0)):
                    execute_effect(effect, self.records, self._node_host)
                    if isinstance(effect, SendMessage):
                        self._detect_recovery_end(effect)
                self._core_due_s = self.node.deadline_s
                self._steps += 1
                if self._steps % self.validation_stride == 0:
                    self.node.validate()
                    self.node.validate_fixed_point()
                if self.node.state.lease.suspended or self.node.state.is_inactive:
                    self.out_of_service_s = now_s
            self.records.run(now_s)
            batch = self.records.pop_upcalls()
            for kind, number, second, data in batch:
                self._handle_upcall(kind, number, second, data)
            if not self._pending and not batch:
                break
        self.network.flush(self.pnn)
        for client_id, deliver in list(self.on_client.items()):
            data = self.records.pop_client_output(client_id)
            if data:
                deliver(data)
        self._set_timer()

    def _set_timer(self) -> None:
        # The core's deadline changes only in its steps, so the last known one is right.
        due_s, engine_s = self._core_due_s, self.records.deadline_s
        if due_s is None or (engine_s is not None and engine_s < due_s):
            due_s = engine_s
        if due_s is None:
            return
        wake_s = max(due_s, self.world.now_s + 1e-6)
        if self._wake_s is not None and self.world.now_s < self._wake_s <= wake_s:
            return
        self._wake_s = wake_s
        self.later(wake_s - self.world.now_s, self._wake)

    def _wake(self) -> None:
        if self._wake_s is not None and self._wake_s <= self.world.now_s:
            self._wake_s = None
        if self._core_due_s is not None and self._core_due_s <= self.world.now_s:
            self.step(inputs.TimeElapsed())
        else:
            self.pump()

    def _handle_upcall(self, kind: int, number: int, second: int, data: bytes) -> None:
        match kind:
            case upcalls.CLIENT_CONTROL | upcalls.NODE_CONTROL | upcalls.NODE_REPLY | upcalls.KEEPALIVE:
                self._handle_packet(kind, number, packets.decode(data))
            case upcalls.MESSAGE if second == SRVID_HEARTBEAT:
                delay_s = self.world.random.uniform(*EVENT_DELAY_S)
                self.host_later(delay_s, lambda: self.guard.receive(number, data, by_link=True))
            case upcalls.MESSAGE:
                self._pending.append(inputs.MessageArrived(number, second, data))
            case upcalls.CLIENT_CLOSED:
                self.on_client.pop(number, None)
                self._pending.append(inputs.ClientGone(number, data.decode()))
            case upcalls.LINK_CLOSED:
                pass
            case upcalls.FAULT:
                self._pending.append(inputs.EngineFaultReported(data.decode(), number, second, data.decode()))
            case upcalls.TRAVERSE_END:
                self._pending.append(inputs.TraverseEnded(second, number))
            case upcalls.REVOKE:
                key, nodes, buffer = upcalls.unpack_revoke(data)
                self._pending.append(inputs.RevokeRequested(number, key, buffer, nodes))
            case _:
                raise AssertionError(
                    f"unexpected upcall {kind}: in a simulation no other program holds locks"
                )

    def _handle_packet(self, kind: int, number: int, packet: packets.Packet) -> None:
        match packet:
            case packets.ReqControl() if kind == upcalls.CLIENT_CONTROL:
                self._pending.append(inputs.ClientControlArrived(number, packet))
            case packets.ReqControl():
                self._pending.append(inputs.NodeControlArrived(number, packet))
            case packets.ReplyControl():
                self._pending.append(inputs.ReplyArrived(number, packet))
            case packets.ReqKeepalive():
                self._pending.append(inputs.KeepaliveArrived(number, packet.version, packet.uptime_s))
            case _:
                raise AssertionError(f"unexpected packet {packet}")

    def _detect_recovery_end(self, message: SendMessage) -> None:
        """The leader ends each recovery with this message to all."""
        if message.srvid == SRVID_RECONFIGURE and message.destnode == BROADCAST_CONNECTED:
            self.on_recovered(self)
