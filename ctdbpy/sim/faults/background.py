# SPDX-License-Identifier: GPL-3.0-or-later
"""Background faults that overlap with others: changed settings, bad cables, restarts with a bad disk."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from ctdbpy.core.inputs import PublicAddress
from ctdbpy.sim.machine.addresses import INTERFACE
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import TunableValue

if TYPE_CHECKING:
    from ctdbpy.sim.cluster import Cluster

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
EXTRA: Final = PublicAddress("192.0.2.200", 24, (INTERFACE,))
#: A bad cable: how many times it fails, for how long, and how long it works in between.
FLAPS: Final = (2, 4)
OUT_S: Final = (0.1, 1.0)
THERE_S: Final = (0.05, 1.0)


class Everyday:
    """The background faults of one cluster. `Faults` calls the methods by their names."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._flapping: set[int] = set()

    def retune(self, node: SimNode) -> None:
        """Set a tunable on one node, so that it differs from the others until the node is restarted."""
        name, values = self._world.random.choice(TUNABLES)
        value = self._world.random.choice(values)
        self._world.say(f"n{node.pnn} is told to set {name} to {value}")
        self._cluster.tell(node, Control.SET_TUNABLE, TunableValue(name, value).pack())

    def readdress(self, node: SimNode) -> None:
        """Add a public address to one node's file, or remove it again, and run `ctdb reloadips` there."""
        if not node.public_addresses:
            return
        usual = tuple(each for each in node.public_addresses if each != EXTRA)
        node.public_addresses = usual if EXTRA in node.public_addresses else (*usual, EXTRA)
        self._world.say(f"n{node.pnn} is told to load {len(node.public_addresses)} public addresses")
        self._cluster.tell(node, Control.RELOAD_PUBLIC_IPS)

    def join_broken(self, node: SimNode) -> None:
        """Restart a node with a disk that is full or hangs."""
        self._cluster.faults.kill(node)
        if not node.is_up:
            node.boot()
            self._world.random.choice((node.workers.fill_disk, node.workers.hang))()

    def flap(self, node: SimNode) -> None:
        """A node's private cable fails a few times."""
        self._flapping.add(node.pnn)
        self._unplug(node, self._world.random.randint(*FLAPS))

    def mend(self) -> None:
        """No cable flaps any more."""
        self._flapping.clear()

    def _unplug(self, node: SimNode, times: int) -> None:
        if times and node.pnn in self._flapping:
            network, random = self._cluster.network, self._world.random
            network.split([node.pnn])
            out_s = random.uniform(*OUT_S)
            self._world.later(out_s, network.mend)
            self._world.later(out_s + random.uniform(*THERE_S), partial(self._unplug, node, times - 1))
