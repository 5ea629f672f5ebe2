# SPDX-License-Identifier: GPL-3.0-or-later
"""What the network, disks and helper processes see of a simulated machine: its state, clock and scheduler.

If it is *paused*, the whole machine does nothing. If it is *stalled*, only its daemon does nothing.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from ctdbpy.core import inputs
from ctdbpy.core.node import Node
from ctdbpy.core.state import Quorum
from ctdbpy.sim.machine.records import LocalDisk, MemoryRecords
from ctdbpy.sim.world import World
from ctdbpy.wire.constants import RunState

#: How long one turn of a slow daemon takes.
SLOW_TURN_S = (0.01, 0.05)


class Machine(ABC):
    """A host that runs one daemon. `incarnation` counts its boots. `node.SimNode` adds the processes."""

    def __init__(
        self,
        world: World,
        pnn: int,
        addresses: list[str],
        public_addresses: tuple[inputs.PublicAddressEntry, ...],
    ) -> None:
        self.world = world
        self.pnn = pnn
        self.is_up = False
        self.is_paused = False
        self.has_power = False
        #: The daemon does nothing. Its machine, its child processes and its clients continue.
        self.is_stalled = False
        self.incarnation = 0
        self.records: MemoryRecords
        self.node: Node
        #: The nodes file: by pnn, "" for a deleted node.
        self.addresses = addresses
        self.public_addresses = public_addresses
        self.local_disk = LocalDisk()
        #: Called when this node's guard reports that the daemon of another node has ended.
        self.on_exit_report: Callable[[int], None] = lambda _pnn: None
        #: Called when the public addresses that this machine answers for have changed.
        self.on_addresses: Callable[[], None] = lambda: None
        #: Called when this node has checked the latency of the shared disk.
        self.on_disk: Callable[[], None] = lambda: None
        # Calls that wait until the machine, or its daemon, continues.
        self._machine_backlog: list[Callable[[], None]] = []
        self._daemon_backlog: list[Callable[[], None]] = []
        self._slow_until_s = 0.0
        self._clock_error_s = 0.0
        self._blocked_s = 0.0
        self._blocked_since_s = 0.0

    @abstractmethod
    def boot(self) -> None: ...

    @abstractmethod
    def crash(self, what: str) -> None: ...

    @abstractmethod
    def cut_power(self) -> None: ...

    @abstractmethod
    def step(self, event: inputs.Input) -> None: ...

    @abstractmethod
    def pump(self) -> None: ...

    @abstractmethod
    def receive_datagram(self, source: int, data: bytes) -> None: ...

    @abstractmethod
    def refuse_stranger(self, stranger: Machine) -> None: ...

    @abstractmethod
    def _on_resume(self) -> None: ...

    @property
    @abstractmethod
    def configured_quorum(self) -> Quorum: ...

    @property
    def peers(self) -> tuple[int, ...]:
        """The other nodes of the nodes file."""
        return tuple(node.pnn for node in self.node.state.others())

    @property
    def heartbeat_limits(self) -> tuple[int, int, int, int]:
        """For `Heartbeats.set_limits`: interval, limit, stall limit, limit without a guard; times in us."""
        values = self.node.state.tunables
        unguarded_s = 2 * values.keepalive_interval * (values.keepalive_limit + 1)
        interval_us, stall_us = values.heartbeat_interval * 1000, values.stall_limit * 1000
        return interval_us, values.heartbeat_limit, stall_us, unguarded_s * 1_000_000

    # -- paused, stalled and slow ---------------------------------------------------------

    @property
    def is_blocked(self) -> bool:
        """True while the daemon does nothing, because it is stalled or its machine is paused."""
        return self.is_paused or self.is_stalled

    @property
    def accepts_clients(self) -> bool:
        """True if the daemon runs, is active, and is not suspended. It may be in a recovery."""
        if not self.is_up or self.is_blocked:
            return False
        state = self.node.state
        return state.runstate is RunState.RUNNING and state.own.is_active and not state.lease.suspended

    @property
    def is_serving(self) -> bool:
        return self.accepts_clients and not self.node.state.is_recovering

    @property
    def runtime_s(self) -> float:
        """The virtual time without the time in which this node was paused or stalled."""
        now_s = self.world.now_s
        return now_s - self._blocked_s - (now_s - self._blocked_since_s if self.is_blocked else 0.0)

    def pause(self, seconds: float) -> None:
        """Pause the whole machine. Everything that would happen on it happens afterwards."""
        if self.is_paused:
            return
        self.world.log(f"n{self.pnn} pauses for {seconds:.3f} s")
        self._begin_block()
        self.is_paused = True
        self.on_addresses()
        self.after(seconds, self._resume)

    def stall(self, seconds: float) -> None:
        """Stall the daemon. Its guard, its child processes and its clients continue."""
        if self.is_stalled:
            return
        self.world.log(f"n{self.pnn} stalls for {seconds:.3f} s")
        self._begin_block()
        self.is_stalled = True
        self.after(seconds, self._end_stall)

    def slow_down(self, seconds: float) -> None:
        """For a while, the daemon's turns and its workers' jobs take long."""
        self.world.log(f"n{self.pnn} is slow for {seconds:.3f} s")
        self._slow_until_s = self.world.now_s + seconds

    @property
    def is_slow(self) -> bool:
        return self.world.now_s < self._slow_until_s

    def _begin_block(self) -> None:
        if not self.is_blocked:
            self._blocked_since_s = self.world.now_s

    def _end_block(self) -> None:
        if not self.is_blocked:
            self._blocked_s += self.world.now_s - self._blocked_since_s

    def _resume(self) -> None:
        self.world.log(f"n{self.pnn} goes on")
        self.is_paused = False
        self._end_block()
        self.on_addresses()
        self._on_resume()
        deferred, self._machine_backlog = self._machine_backlog, []
        for callback in deferred:
            callback()

    def _end_stall(self) -> None:
        if self.is_paused:
            self._machine_backlog.append(self._end_stall)
            return
        self.world.log(f"n{self.pnn} stalls no more")
        self.is_stalled = False
        self._end_block()
        self._run_backlog()

    def _run_backlog(self) -> None:
        deferred, self._daemon_backlog = self._daemon_backlog, []
        for callback in deferred:
            callback()

    # -- time -----------------------------------------------------------------------------

    def is_running(self, incarnation: int) -> bool:
        """True if the daemon of this boot has not exited."""
        return self.is_up and self.incarnation == incarnation

    def boot_if_down(self) -> None:
        if not self.is_up:
            self.boot()

    def boot_later(self, seconds: float) -> None:
        """Boot after this time, unless the machine has booted meanwhile."""
        incarnation = self.incarnation
        self.world.later(seconds, lambda: self.boot_if_down() if self.incarnation == incarnation else None)

    def after(self, seconds: float, callback: Callable[[], None]) -> None:
        """Call `callback` after this time, even if the machine is paused. Not if the daemon has exited."""
        incarnation = self.incarnation
        self.world.later(seconds, lambda: callback() if self.is_running(incarnation) else None)

    def host_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """As `after`, but on this machine: a pause defers the call."""
        self.after(seconds, partial(self._run_on_host, callback))

    def later(self, seconds: float, callback: Callable[[], None]) -> None:
        """As `host_later`, but in this node's daemon: a stall defers the call, too."""
        incarnation = self.incarnation

        def fire() -> None:
            if not self.is_running(incarnation):
                return
            if self.is_paused:
                self._machine_backlog.append(fire)
            elif self.is_stalled:
                self._daemon_backlog.append(callback)
            elif self.is_slow:
                if not self._daemon_backlog:
                    self.after(self.world.random.uniform(*SLOW_TURN_S), self._slow_turn)
                self._daemon_backlog.append(callback)
            else:
                callback()

        self.world.later(seconds, fire)

    def post(self, event: inputs.Input) -> None:
        """Give the core an input in the daemon's next turn."""
        self.later(0.0, lambda: self.step(event))

    def _run_on_host(self, callback: Callable[[], None]) -> None:
        if self.is_paused:
            self._machine_backlog.append(callback)
        else:
            callback()

    def _slow_turn(self) -> None:
        if not self.is_stalled:
            self._run_on_host(self._run_backlog)

    def jump_clock(self, seconds: float) -> None:
        """Set the wall clock ahead or back, as ntpd or an administrator does."""
        self.world.log(f"the clock of n{self.pnn} jumps by {seconds:.0f} s")
        # The kernel's clock does not go back further than to 1970.
        offset_s = max(self.node.state.wall_offset_s + seconds, 1.0 - self.world.now_s)
        self.post(inputs.ClockSet(offset_s))

    def add_boot_time(self, offset_s: float) -> None:
        """Let the time of all boots have passed for this node (`BOOT_S`). This is no jump of its clock."""
        state = self.node.state
        jumped_s = state.wall_offset_s - state.config.wall_offset_s
        state.config = replace(state.config, wall_offset_s=offset_s + self._clock_error_s)
        state.wall_offset_s = state.config.wall_offset_s + jumped_s
