# SPDX-License-Identifier: GPL-3.0-or-later
"""A simulated shared disk, and the disk heartbeat's process on each machine (`daemon.helpers.fencer`).

What is written and learned is decided by the real code. A machine can lose its path to the disk, or all can
at once, or the disk is slow. Then reads and writes wait, and a write that waits lands afterwards, even if its
machine has lost power since.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

from ctdbpy.core import inputs
from ctdbpy.core.fencing import disk_heartbeat
from ctdbpy.sim.machine.base import Machine
from ctdbpy.sim.machine.guards import SimGuard
from ctdbpy.sim.world import World
from ctdbpy.wire.disk_slots import Slot

#: How long a read or write takes, normally and with a slow disk.
IO_S: Final = (0.0005, 0.02)
SLOW_IO_S: Final = (0.2, 3.0)
#: A machine that waits for the disk checks this often whether it is back.
POLL_S: Final = 0.1
#: Runs are short, so a disk counts as slow or lost earlier than in production by this factor.
TIME_SCALE: Final = 6
THRESHOLD: Final = 7
#: After the daemon has exited, other nodes get answers for this long.
LINGER_S: Final = 30.0


class SimSharedDisk:
    """The disk of one cluster."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.blocks: dict[int, Slot] = {}
        self.random = Random(f"shared disk {world.seed}")
        #: Machines that do not reach the disk. `is_gone`: none does, since `gone_s`.
        self._cut: set[int] = set()
        self.is_gone = False
        self.gone_s = 0.0
        self._is_slow = False

    def cut(self, pnn: int) -> None:
        """Cut a machine off from the disk."""
        self._world.log(f"n{pnn} does not reach the shared disk")
        self._cut.add(pnn)

    def lose(self) -> None:
        """The disk is gone for all."""
        if not self.is_gone:
            self._world.log("the shared disk is gone")
            self.is_gone, self.gone_s = True, self._world.now_s

    def slow_down(self) -> None:
        """Reads and writes take up to seconds."""
        self._world.log("the shared disk is slow")
        self._is_slow = True

    def heal(self) -> None:
        """All reach the disk again, and it is fast."""
        self._cut.clear()
        self.is_gone = self._is_slow = False

    def is_reachable_from(self, pnn: int) -> bool:
        """True if this machine's reads and writes are executed."""
        return not self.is_gone and pnn not in self._cut

    @property
    def io_time_s(self) -> float:
        """How long the next read or write takes."""
        return self.random.uniform(*(SLOW_IO_S if self._is_slow else IO_S))


class SimDiskHeartbeat:
    """The process of one daemon."""

    def __init__(self, world: World, node: Machine, guard: SimGuard, disk: SimSharedDisk) -> None:
        self._world = world
        self._node = node
        self._guard = guard
        self._disk = disk
        self._incarnation = node.incarnation
        self._protocol = disk_heartbeat.DiskHeartbeatProtocol(node.pnn, disk.random.randrange(1 << 64))
        self._on_confirmed: dict[int, Callable[[], None]] = {}
        self._number = 0
        #: When the current read or write began; None if there is none.
        self._io_started_s: float | None = None
        self._state: inputs.DiskState | None = None
        self._has_worked = False
        self._ended_s: float | None = None

    def begin(self) -> None:
        """The machine has booted."""
        self._start_read()
        self._check_timeout()

    def update(self, *, quiesced: bool) -> None:
        """The daemon has given up records and addresses, or may have some from now on."""
        self._protocol.set_state(quiesced=quiesced)

    def request_self_fence(self, pnn: int, on_confirmed: Callable[[], None]) -> int:
        """Ask a node to self-fence. Returns the number of the request."""
        self._number += 1
        self._on_confirmed[self._number] = on_confirmed
        self._protocol.request_self_fence(self._number, pnn)
        return self._number

    def cancel(self, number: int) -> None:
        """The answer is not needed any more."""
        self._on_confirmed.pop(number, None)
        self._protocol.cancel_request(number)

    def daemon_gone(self) -> None:
        """The daemon has exited, but its machine runs."""
        self._ended_s = self._world.now_s
        self._protocol.mark_exited()

    # -- the disk ---------------------------------------------------------------------------------

    @property
    def _is_running(self) -> bool:
        node = self._node
        is_over = self._ended_s is not None and self._world.now_s > self._ended_s + LINGER_S
        return node.incarnation == self._incarnation and node.has_power and not is_over

    def _later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Call `callback` after this time. If the machine is paused then, call it when the pause is over."""

        def fire() -> None:
            if not self._is_running:
                return
            if self._node.is_up and self._node.is_paused:
                self._later(POLL_S, callback)
            else:
                callback()

        self._world.later(seconds, fire)

    def _start_read(self) -> None:
        if self._io_started_s is None:
            self._io_started_s = self._world.now_s
        if not self._disk.is_reachable_from(self._node.pnn):
            self._later(POLL_S, self._start_read)
            return
        began_s = self._world.now_s
        count = len(self._node.addresses)
        blocks = [self._disk.blocks.get(pnn) for pnn in range(count)]
        self._later(self._disk.io_time_s, lambda: self._on_read(began_s, blocks))

    def _on_read(self, began_s: float, blocks: list[Slot | None]) -> None:
        node = self._node
        has_lease = node.is_up and not self._guard.lease_expired()
        for event in self._protocol.read(began_s, blocks, has_lease=has_lease):
            self._handle_event(event)
        slot = self._protocol.to_write(self._world.now_s)
        if slot is None:
            self._on_written()
        else:
            self._world.later(self._disk.io_time_s, lambda: self._complete_write(slot))

    def _complete_write(self, slot: Slot) -> None:
        """A write reaches the disk, whatever has become of its machine."""
        if not self._disk.is_reachable_from(slot.pnn):
            self._world.later(POLL_S, lambda: self._complete_write(slot))
            return
        self._disk.blocks[slot.pnn] = slot
        self._later(0.0, self._on_written)

    def _on_written(self) -> None:
        self._io_started_s = None
        self._has_worked = True
        self._later(disk_heartbeat.READ_INTERVAL_S, self._start_read)

    def _handle_event(self, event: disk_heartbeat.Event) -> None:
        node = self._node
        match event:
            case disk_heartbeat.PeerChanged(pnn, state):
                node.post(inputs.DiskPeerChanged(pnn, state))
            case disk_heartbeat.SelfFenceConfirmed(number):
                if (callback := self._on_confirmed.pop(number, None)) is not None:
                    node.later(0.0, callback)
            case disk_heartbeat.KillDaemon():
                if node.is_up:
                    node.crash("is ended by its disk heartbeat")
            case _:
                # While an old write lands, a restarted node finds another one in its block.
                pass

    def _check_timeout(self) -> None:
        """The daemon checks for a timeout, even if the disk hangs."""
        node = self._node
        silent_s = 0.0 if self._io_started_s is None else self._world.now_s - self._io_started_s
        state = disk_heartbeat.path_state(silent_s * TIME_SCALE, THRESHOLD)
        if state is not self._state and (self._has_worked or state is not inputs.DiskState.WORKS):
            self._state = state
            text = "" if state is inputs.DiskState.WORKS else "the shared disk does not answer"
            node.step(inputs.DiskChanged(state, text))
        node.on_disk()
        node.later(POLL_S, self._check_timeout)
