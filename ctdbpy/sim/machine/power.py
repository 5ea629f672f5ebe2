# SPDX-License-Identifier: GPL-3.0-or-later
"""The power switch that fences simulated nodes, and the daemon's side of it, as in `daemon.fencing.fences`.

A fence command takes some time. It can fail, report a failure although it has powered the node off, or hang
until the daemon's timeout. A request that it has sent reaches the switch even if the command's own machine
dies.

With a shared disk, its first device is that disk: the lost node is asked there to self-fence.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Final

from ctdbpy.core import effects, inputs
from ctdbpy.sim.world import World

if TYPE_CHECKING:
    from ctdbpy.sim.machine.node import SimNode

#: How long a command works before it asks the switch, normally and if it is slow.
WORK_S: Final = (0.001, 0.01)
SLOW_WORK_S: Final = (0.3, 6.0)
#: How long the switch takes.
SWITCH_S: Final = (0.01, 0.3)
#: The daemon starts a command at most this long after the core has decided it, as `daemon.fencing.fences`
#: does.
LATE_S: Final = 0.4
#: The daemon's timeout for a command.
TIMEOUT_S: Final = 4.0
#: The same for an answer by the shared disk.
DISK_TIMEOUT_S: Final = 5.0
#: How long it takes to kill a command that is not needed any more.
END_S: Final = (0.0005, 0.005)
#: How long a device takes to say whether a node is on.
CHECK_S: Final = 0.01
#: The outcomes of a command, and how likely each is.
OUTCOMES: Final = (("off", 72), ("is slow", 10), ("fails", 8), ("lies", 5), ("hangs", 5))
#: How likely the machine that fences another one pauses just then, and for how long.
PAUSES: Final = 0.06
PAUSE_S: Final = (0.05, 3.0)
#: How likely an administrator confirms after a failed command that the node is off (if it is), and how soon.
CONFIRMS: Final = 0.4
CONFIRM_S: Final = (0.1, 2.0)
#: When a fenced node is powered on again. With the probability EARLY that is so early that the other nodes
#: may not have noticed yet that it was off.
BOOT_S: Final = (2.0, 10.0)
EARLY: Final = 0.2
EARLY_BOOT_S: Final = (0.01, 1.0)


@dataclass(slots=True, eq=False)
class _Order:
    """A fence command of a node's daemon.

    It is over when the daemon has its result, or does not wait any more.
    """

    node: SimNode
    life: int
    target: SimNode
    decided_s: float
    attempt: int
    is_over: bool = False
    #: The number of the request on the shared disk, 0 if there is none.
    request: int = 0


class PowerSwitch:
    """The switch of one cluster.

    It has its own random numbers, so that runs without fencing do not change.
    """

    def __init__(self, world: World, nodes: Sequence[SimNode], *, disks: bool = False) -> None:
        self._world = world
        self._nodes = nodes
        self._random = Random(f"power switch {world.seed}")
        #: Number of machines powered off so far.
        self.taken = 0
        #: Called with (node, target) when `node` starts its fence command for `target`.
        self.on_begin: Callable[[SimNode, SimNode], None] = lambda _node, _target: None
        #: Called with (node, target) just before `target` is powered off for `node`.
        self.on_switch: Callable[[SimNode, SimNode], None] = lambda _node, _target: None
        #: Called with (node, target) when an administrator confirms to `node` that `target` is off.
        self.on_confirm: Callable[[SimNode, SimNode], None] = lambda _node, _target: None
        #: By (pnn of the node that fences, pnn of its target).
        self._orders: dict[tuple[int, int], _Order] = {}
        own = Random(f"devices {world.seed}")
        #: How many devices each node has, and whether the first one never answers.
        self.devices = own.choice((1, 1, 2))
        self.is_first_dead = self.devices > 1 and own.random() < 0.5
        self._disks = int(disks)
        self.devices += self._disks
        #: Number of nodes that have self-fenced after a request on the shared disk.
        self.confirmed = 0

    def fence(self, node: SimNode, wanted: effects.Fence) -> None:
        """The core of `node` wants another node fenced."""
        if self._random.random() < PAUSES:
            node.pause(self._random.uniform(*PAUSE_S))
        order = _Order(node, node.life, self._nodes[wanted.pnn], self._world.now_s, wanted.attempt)
        self._orders[node.pnn, wanted.pnn] = order
        node.later(0.0, lambda: self._begin(order))

    def stop(self, node: SimNode, pnn: int) -> None:
        """The core of `node` does not want node `pnn` fenced any more."""
        order = self._orders[node.pnn, pnn]
        node.host_later(self._random.uniform(*END_S), lambda: self._end(order, "it was ended"))

    def check(self, node: SimNode, wanted: effects.CheckFence) -> None:
        """The core of `node` asks whether the devices of another node work."""
        state = "on" if self._nodes[wanted.pnn].has_power else "off"
        seen = tuple(inputs.DeviceState(f"device {level}", level, state) for level in range(self.devices))
        node.later(CHECK_S, lambda: node.step(inputs.FenceChecked(wanted.check_id, seen)))

    def _begin(self, order: _Order) -> None:
        node, target = order.node, order.target
        if order.is_over:
            return
        if not self.may_fence(node, order.decided_s):
            self._end(order, "this node's lease has run out meanwhile")
            return
        self.on_begin(node, target)
        if order.attempt % self.devices < self._disks:
            self._ask_by_disk(order)
            return
        (outcome,) = self._random.choices([name for name, _ in OUTCOMES], [often for _, often in OUTCOMES])
        how = "" if outcome == "off" else f": it {outcome}"
        self._world.say(f"n{node.pnn} has n{target.pnn} fenced{how}")
        if outcome != "hangs":
            work_s = self._random.uniform(*(SLOW_WORK_S if outcome == "is slow" else WORK_S))
            node.host_later(work_s, lambda: self._ask(order, outcome))
        node.host_later(TIMEOUT_S, lambda: self._end(order, "no end in time"))

    def _ask_by_disk(self, order: _Order) -> None:
        node, target = order.node, order.target
        assert node.disk is not None

        def confirmed() -> None:
            self.confirmed += not order.is_over
            self._world.say(f"n{target.pnn} tells n{node.pnn} by the disk that it has given up")
            self._end(order, "")

        order.request = node.disk.ask(target.pnn, confirmed)
        node.host_later(DISK_TIMEOUT_S, lambda: self._end(order, "no answer by the disk"))

    def may_fence(self, node: SimNode, decided_s: float) -> bool:
        """The daemon's check before it starts the command: it has a lease, and the decision is recent."""
        return not node.guard.lease_is_over() and self._world.now_s - decided_s < LATE_S

    def _end(self, order: _Order, error: str) -> None:
        node, pnn = order.node, order.target.pnn
        if order.is_over or node.life != order.life:
            return
        order.is_over = True
        if order.request and node.disk is not None:
            node.disk.drop(order.request)
        is_last = order.attempt % self.devices == self.devices - 1
        node.later(0.0, lambda: node.step(inputs.Fenced(pnn, error, is_last=is_last)))
        if error and self._random.random() < CONFIRMS:
            node.later(self._random.uniform(*CONFIRM_S), lambda: self._confirm(node, order.target))

    def _confirm(self, node: SimNode, target: SimNode) -> None:
        if not target.has_power:
            self._world.say(f"n{node.pnn} is told that n{target.pnn} is off")
            self.on_confirm(node, target)

    # -- the switch -------------------------------------------------------------------------------

    def _ask(self, order: _Order, outcome: str) -> None:
        if not order.is_over:
            self._world.later(self._random.uniform(*SWITCH_S), lambda: self._act(order, outcome))

    def _act(self, order: _Order, outcome: str) -> None:
        target = order.target
        is_dead = self.is_first_dead and order.attempt % self.devices == self._disks
        if outcome == "fails" or is_dead or (target.is_up and sum(each.is_up for each in self._nodes) == 1):
            # Never power off the last running node: it has the only copy of all records.
            self._end(order, "the switch does not answer")
            return
        if target.has_power:
            self.on_switch(order.node, target)
            self.taken += 1
            self._world.say(f"n{target.pnn} is switched off")
            target.switch_off()
            self._boot_later(target)
        self._end(order, "the switch did not say what it did" if outcome == "lies" else "")

    def _boot_later(self, target: SimNode) -> None:
        life = target.life
        early = self._random.random() < EARLY
        delay_s = self._random.uniform(*(EARLY_BOOT_S if early else BOOT_S))
        self._world.later(
            delay_s, lambda: target.boot() if target.life == life and not target.is_up else None
        )
