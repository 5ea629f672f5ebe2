# SPDX-License-Identifier: GPL-3.0-or-later
"""Background faults that overlap with others: changed settings, bad cables, restarts with a bad disk."""

from __future__ import annotations

from functools import partial
from typing import Final

from ctdbpy.core.inputs import PublicAddressEntry
from ctdbpy.sim.machine.addresses import INTERFACE
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.testbed import Testbed
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import TunableValue

#: What `retune` chooses from. Leases only get shorter: checkers and watchdogs count on their default length.
TUNABLES: Final = (
    ("HeartbeatInterval", (50, 75, 100)),
    ("VacuumInterval", (1, 2, 10)),
    ("RecoverInterval", (1, 2)),
    ("RecBufferSizeLimit", (100, 1_000_000)),
    ("IPAllocAlgorithm", (0, 1, 2)),
    ("NoIPFailback", (0, 1)),
)
#: The public address that `readdress` adds and removes.
EXTRA_ADDRESS: Final = PublicAddressEntry("192.0.2.200", 24, (INTERFACE,))
#: A bad cable: how many times it fails, for how long, and how long it works in between.
FLAPS: Final = (2, 4)
DOWN_S: Final = (0.1, 1.0)
UP_S: Final = (0.05, 1.0)


class BackgroundFaults:
    """The background faults of one cluster. `FaultInjector` calls the methods by their names."""

    def __init__(self, cluster: Testbed) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._flapping: set[int] = set()

    def retune(self, node: SimNode) -> None:
        """Set a tunable on one node, so that it differs from the others until the node is restarted."""
        name, values = self._world.random.choice(TUNABLES)
        value = self._world.random.choice(values)
        self._world.log(f"n{node.pnn} is told to set {name} to {value}")
        self._cluster.send_control(node, Control.SET_TUNABLE, TunableValue(name, value).pack())

    def readdress(self, node: SimNode) -> None:
        """Add a public address to one node's file, or remove it again, and run `ctdb reloadips` there."""
        if not node.public_addresses:
            return
        usual = tuple(each for each in node.public_addresses if each != EXTRA_ADDRESS)
        node.public_addresses = usual if EXTRA_ADDRESS in node.public_addresses else (*usual, EXTRA_ADDRESS)
        self._world.log(f"n{node.pnn} is told to load {len(node.public_addresses)} public addresses")
        self._cluster.send_control(node, Control.RELOAD_PUBLIC_IPS)

    def join_broken(self, node: SimNode) -> None:
        """Restart a node with a disk that is full or hangs."""
        self._cluster.kill(node)
        if not node.is_up:
            node.boot()
            self._world.random.choice((node.workers.fill_disk, node.workers.hang))()

    def flap(self, node: SimNode) -> None:
        """A node's private cable fails a few times."""
        self._flapping.add(node.pnn)
        self._unplug(node, self._world.random.randint(*FLAPS))

    def heal(self) -> None:
        """No cable flaps any more."""
        self._flapping.clear()

    def _unplug(self, node: SimNode, times: int) -> None:
        if times and node.pnn in self._flapping:
            network, random = self._cluster.network, self._world.random
            network.split([node.pnn])
            down_s = random.uniform(*DOWN_S)
            self._world.later(down_s, network.heal)
            self._world.later(down_s + random.uniform(*UP_S), partial(self._unplug, node, times - 1))
