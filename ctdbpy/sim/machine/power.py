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
from typing import Final

from ctdbpy.core import effects, inputs
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.world import World

#: How long a command works before it asks the switch, normally and if it is slow.
WORK_S: Final = (0.001, 0.01)
SLOW_WORK_S: Final = (0.3, 6.0)
#: How long the switch takes.
SWITCH_S: Final = (0.01, 0.3)
#: The daemon starts a command at most this long after the core has decided it, as `daemon.fencing.fences`
#: does.
START_DEADLINE_S: Final = 0.4
#: The daemon's timeout for a command.
TIMEOUT_S: Final = 4.0
#: The same for an answer by the shared disk.
DISK_TIMEOUT_S: Final = 5.0
#: How long it takes to kill a command that is not needed any more.
KILL_S: Final = (0.0005, 0.005)
#: The outcomes of a command, and how likely each is.
OUTCOMES: Final = (("off", 72), ("is slow", 10), ("fails", 8), ("lies", 5), ("hangs", 5))
#: How likely the machine that fences another one pauses just then, and for how long.
PAUSE_PROBABILITY: Final = 0.06
PAUSE_S: Final = (0.05, 3.0)
#: How likely an administrator confirms after a failed command that the node is off (if it is), and how soon.
CONFIRM_PROBABILITY: Final = 0.4
CONFIRM_S: Final = (0.1, 2.0)
#: When a fenced node is powered on again. With the probability EARLY that is so early that the other nodes
#: may not have noticed yet that it was off.
BOOT_S: Final = (2.0, 10.0)
EARLY_PROBABILITY: Final = 0.2
EARLY_BOOT_S: Final = (0.01, 1.0)


@dataclass(slots=True, eq=False)
class _FenceCommand:
    """A fence command of a node's daemon.

    It is over when the daemon has its result, or does not wait any more.
    """

    node: SimNode
    incarnation: int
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
        #: The devices' "off" counts as proof.
        self.is_trusted = False
        #: Every request fails.
        self.is_broken = False
        #: How long their answer to a query takes. The node may boot meanwhile.
        self.check_s = 0.01
        #: Number of machines powered off so far.
        self.power_offs = 0
        #: Called with (node, target) when `node` starts its fence command for `target`.
        self.on_begin: Callable[[SimNode, SimNode], None] = lambda _node, _target: None
        #: Called with (node, target) just before `target` is powered off for `node`.
        self.on_switch: Callable[[SimNode, SimNode], None] = lambda _node, _target: None
        #: Called with (node, target) when an administrator confirms to `node` that `target` is off.
        self.on_confirm: Callable[[SimNode, SimNode], None] = lambda _node, _target: None
        #: By (pnn of the node that fences, pnn of its target).
        self._commands: dict[tuple[int, int], _FenceCommand] = {}
        own = Random(f"devices {world.seed}")
        #: How many devices each node has, and whether the first one never answers.
        self.devices = own.choice((1, 1, 2))
        self.is_first_dead = self.devices > 1 and own.random() < 0.5
        self._disks = int(disks)
        self.devices += self._disks
        #: Number of nodes that have self-fenced after a request on the shared disk.
        self.confirmed = 0

    def fence(self, node: SimNode, effect: effects.Fence) -> None:
        """The core of `node` wants another node fenced."""
        if self._random.random() < PAUSE_PROBABILITY:
            node.pause(self._random.uniform(*PAUSE_S))
        command = _FenceCommand(
            node, node.incarnation, self._nodes[effect.pnn], self._world.now_s, effect.attempt
        )
        self._commands[node.pnn, effect.pnn] = command
        node.later(0.0, lambda: self._begin(command))

    def stop(self, node: SimNode, pnn: int) -> None:
        """The core of `node` does not want node `pnn` fenced any more."""
        command = self._commands[node.pnn, pnn]
        node.host_later(self._random.uniform(*KILL_S), lambda: self._finish(command, "it was ended"))

    def check(self, node: SimNode, effect: effects.CheckFence) -> None:
        """The core of `node` asks whether the devices of another node work."""
        state = "on" if self._nodes[effect.pnn].has_power else "off"
        states = tuple(
            inputs.DeviceState(
                f"device {level}", level, state, is_trusted=self.is_trusted and level >= self._disks
            )
            for level in range(self.devices)
            if effect.level in (None, level)
        )
        node.later(self.check_s, lambda: node.step(inputs.FenceChecked(effect.check_id, states)))

    def _begin(self, command: _FenceCommand) -> None:
        node, target = command.node, command.target
        if command.is_over:
            return
        if not self.may_fence(node, command.decided_s):
            self._finish(command, "this node's lease has run out meanwhile")
            return
        self.on_begin(node, target)
        if command.attempt % self.devices < self._disks:
            self._request_self_fence(command)
            return
        (outcome,) = self._random.choices([name for name, _ in OUTCOMES], [weight for _, weight in OUTCOMES])
        how = "" if outcome == "off" else f": it {outcome}"
        self._world.log(f"n{node.pnn} has n{target.pnn} fenced{how}")
        if outcome != "hangs":
            work_s = self._random.uniform(*(SLOW_WORK_S if outcome == "is slow" else WORK_S))
            node.host_later(work_s, lambda: self._send_request(command, outcome))
        node.host_later(TIMEOUT_S, lambda: self._finish(command, "no end in time"))

    def _request_self_fence(self, command: _FenceCommand) -> None:
        node, target = command.node, command.target
        assert node.disk is not None

        def confirmed() -> None:
            self.confirmed += not command.is_over
            self._world.log(f"n{target.pnn} tells n{node.pnn} by the disk that it has given up")
            self._finish(command, "")

        command.request = node.disk.request_self_fence(target.pnn, confirmed)
        node.host_later(DISK_TIMEOUT_S, lambda: self._finish(command, "no answer by the disk"))

    def may_fence(self, node: SimNode, decided_s: float) -> bool:
        """The daemon's check before it starts the command: it has a lease, and the decision is recent."""
        return not node.guard.lease_expired() and self._world.now_s - decided_s < START_DEADLINE_S

    def _finish(self, command: _FenceCommand, error: str) -> None:
        node, pnn = command.node, command.target.pnn
        if command.is_over or node.incarnation != command.incarnation:
            return
        command.is_over = True
        if command.request and node.disk is not None:
            node.disk.cancel(command.request)
        is_last = command.attempt % self.devices == self.devices - 1
        node.post(inputs.Fenced(pnn, error, is_last=is_last))
        if error and self._random.random() < CONFIRM_PROBABILITY:
            node.later(self._random.uniform(*CONFIRM_S), lambda: self._confirm(node, command.target))

    def _confirm(self, node: SimNode, target: SimNode) -> None:
        if not target.has_power:
            self._world.log(f"n{node.pnn} is told that n{target.pnn} is off")
            self.on_confirm(node, target)

    # -- the switch -------------------------------------------------------------------------------

    def _send_request(self, command: _FenceCommand, outcome: str) -> None:
        if not command.is_over:
            self._world.later(self._random.uniform(*SWITCH_S), lambda: self._execute(command, outcome))

    def _execute(self, command: _FenceCommand, outcome: str) -> None:
        target = command.target
        is_dead = self.is_broken or (self.is_first_dead and command.attempt % self.devices == self._disks)
        if outcome == "fails" or is_dead or (target.is_up and sum(each.is_up for each in self._nodes) == 1):
            # Never power off the last running node: it has the only copy of all records.
            self._finish(command, "the switch does not answer")
            return
        if target.has_power:
            self.on_switch(command.node, target)
            self.power_offs += 1
            self._world.log(f"n{target.pnn} is switched off")
            target.cut_power()
            is_early = self._random.random() < EARLY_PROBABILITY
            target.boot_later(self._random.uniform(*(EARLY_BOOT_S if is_early else BOOT_S)))
        self._finish(command, "the switch did not say what it did" if outcome == "lies" else "")
