# SPDX-License-Identifier: GPL-3.0-or-later
"""A simulated shared disk, and the disk heartbeat's process on each machine (`daemon.helpers.fencer`).

What is written and learned is decided by the real code. A machine can lose its path to the disk, or all can
at once, or the disk is slow. Then reads and writes wait, and a write that waits lands afterwards, even if its
machine has lost power since.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Final

from ctdbpy.core import inputs
from ctdbpy.core.fencing.disk_heartbeat import READ_S, Confirmed, DiskBeats, EndDaemon, Event, Seen, judge
from ctdbpy.sim.world import World
from ctdbpy.wire.disk_slots import Slot

if TYPE_CHECKING:
    from ctdbpy.sim.machine.node import SimNode

#: How long a read or write takes, normally and with a slow disk.
WORK_S: Final = (0.0005, 0.02)
SLOW_WORK_S: Final = (0.2, 3.0)
#: A machine that waits for the disk checks this often whether it is back.
LOOK_S: Final = 0.1
#: Runs are short, so a disk counts as slow or lost earlier than in production by this factor.
FASTER: Final = 6
THRESHOLD: Final = 7
#: After the daemon has exited, other nodes get answers for this long.
LINGER_S: Final = 30.0


class SharedDisk:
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
        self._world.say(f"n{pnn} does not reach the shared disk")
        self._cut.add(pnn)

    def lose(self) -> None:
        """The disk is gone for all."""
        if not self.is_gone:
            self._world.say("the shared disk is gone")
            self.is_gone, self.gone_s = True, self._world.now_s

    def slow_down(self) -> None:
        """Reads and writes take up to seconds."""
        self._world.say("the shared disk is slow")
        self._is_slow = True

    def mend(self) -> None:
        """All reach the disk again, and it is fast."""
        self._cut.clear()
        self.is_gone = self._is_slow = False

    def serves(self, pnn: int) -> bool:
        """True if this machine's reads and writes are executed."""
        return not self.is_gone and pnn not in self._cut

    @property
    def work_s(self) -> float:
        """How long the next read or write takes."""
        return self.random.uniform(*(SLOW_WORK_S if self._is_slow else WORK_S))


class SimDiskHeartbeat:
    """The process of one daemon."""

    def __init__(self, world: World, node: SimNode, disk: SharedDisk) -> None:
        self._world = world
        self._node = node
        self._disk = disk
        self._life = node.life
        self._beats = DiskBeats(node.pnn, disk.random.randrange(1 << 64))
        self._on_confirmed: dict[int, Callable[[], None]] = {}
        self._number = 0
        #: When the current read or write began; None if there is none.
        self._waits_s: float | None = None
        self._state: inputs.DiskState | None = None
        self._has_worked = False
        self._ended_s: float | None = None

    def begin(self) -> None:
        """The machine has booted."""
        self._turn()
        self._judge()

    def tell(self, *, still: bool) -> None:
        """The daemon has given up records and addresses, or may have some from now on."""
        self._beats.tell(still=still)

    def ask(self, pnn: int, on_confirmed: Callable[[], None]) -> int:
        """Ask a node to self-fence. Returns the number of the request."""
        self._number += 1
        self._on_confirmed[self._number] = on_confirmed
        self._beats.ask(self._number, pnn)
        return self._number

    def drop(self, number: int) -> None:
        """The answer is not needed any more."""
        self._on_confirmed.pop(number, None)
        self._beats.drop(number)

    def daemon_gone(self) -> None:
        """The daemon has exited, but its machine runs."""
        self._ended_s = self._world.now_s
        self._beats.end()

    # -- the disk ---------------------------------------------------------------------------------

    @property
    def _runs(self) -> bool:
        node = self._node
        is_over = self._ended_s is not None and self._world.now_s > self._ended_s + LINGER_S
        return node.life == self._life and node.has_power and not is_over

    def _later(self, seconds: float, act: Callable[[], None]) -> None:
        """Call `act` after this time. If the machine is paused then, call it when the pause is over."""

        def happen() -> None:
            if not self._runs:
                return
            if self._node.is_up and self._node.is_paused:
                self._later(LOOK_S, act)
            else:
                act()

        self._world.later(seconds, happen)

    def _turn(self) -> None:
        if self._waits_s is None:
            self._waits_s = self._world.now_s
        if not self._disk.serves(self._node.pnn):
            self._later(LOOK_S, self._turn)
            return
        began_s = self._world.now_s
        count = len(self._node.addresses)
        blocks = [self._disk.blocks.get(pnn) for pnn in range(count)]
        self._later(self._disk.work_s, lambda: self._have_read(began_s, blocks))

    def _have_read(self, began_s: float, blocks: list[Slot | None]) -> None:
        node = self._node
        has_lease = node.is_up and not node.guard.lease_is_over()
        for event in self._beats.read(began_s, blocks, has_lease=has_lease):
            self._take(event)
        slot = self._beats.to_write(self._world.now_s)
        if slot is None:
            self._have_written()
        else:
            self._world.later(self._disk.work_s, lambda: self._land(slot))

    def _land(self, slot: Slot) -> None:
        """A write reaches the disk, whatever has become of its machine."""
        if not self._disk.serves(slot.pnn):
            self._world.later(LOOK_S, lambda: self._land(slot))
            return
        self._disk.blocks[slot.pnn] = slot
        self._later(0.0, self._have_written)

    def _have_written(self) -> None:
        self._waits_s = None
        self._has_worked = True
        self._later(READ_S, self._turn)

    def _take(self, event: Event) -> None:
        node = self._node
        match event:
            case Seen(pnn, sight):
                node.later(0.0, lambda: node.step(inputs.DiskSeen(pnn, sight)))
            case Confirmed(number):
                if (act := self._on_confirmed.pop(number, None)) is not None:
                    node.later(0.0, act)
            case EndDaemon():
                if node.is_up:
                    node.crash("is ended by its disk heartbeat")
            case _:
                # While an old write lands, a restarted node finds another one in its block.
                pass

    def _judge(self) -> None:
        """The daemon checks for a timeout, even if the disk hangs."""
        node = self._node
        silent_s = 0.0 if self._waits_s is None else self._world.now_s - self._waits_s
        state = judge(silent_s * FASTER, THRESHOLD)
        if state is not self._state and (self._has_worked or state is not inputs.DiskState.WORKS):
            self._state = state
            text = "" if state is inputs.DiskState.WORKS else "the shared disk does not answer"
            node.step(inputs.DiskChanged(state, text))
        node.on_disk(node)
        node.later(LOOK_S, self._judge)
