# SPDX-License-Identifier: GPL-3.0-or-later
"""The faults of the search. To add one, give it a row in `GROUPS`. `Faults.mend` must repair it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from itertools import combinations, permutations
from typing import Final

from ctdbpy.sim.cluster import Cluster
from ctdbpy.sim.faults.lost_disks import LostDisks
from ctdbpy.sim.machine.locks import ClusterLock
from ctdbpy.sim.machine.node import SimNode

#: A daemon that restarts is away for this time: less than the others need to continue without it.
RESTART_S: Final = 0.005
#: A pause outlasts the leases of its node, and an election of the others.
PAUSE_S: Final = 1.6
#: Simulated records are small, so a commit has to count as a large packet.
SMALL_BYTES: Final = 150


class Target(Enum):
    """What a fault happens to."""

    NODE = "node"
    LINK = "link"
    #: One direction of a link.
    PATH = "path"
    CLUSTER = "cluster"

    def among(self, nodes: int) -> list[tuple[int, ...]]:
        """All such targets in a cluster of this size, each as the numbers of its nodes."""
        match self:
            case Target.NODE:
                return [(pnn,) for pnn in range(nodes)]
            case Target.LINK:
                return list(combinations(range(nodes), 2))
            case Target.PATH:
                return list(permutations(range(nodes), 2))
            case Target.CLUSTER:
                return [()]


def _all_up(_cluster: Cluster, *nodes: SimNode) -> bool:
    return all(node.is_up for node in nodes)


@dataclass(frozen=True, slots=True)
class Fault:
    """Both functions get the cluster and the nodes of the target."""

    target: Target
    happen: Callable[..., None]
    is_possible: Callable[..., bool] = _all_up
    needs_lock: bool = False
    #: It only delays the answers of the lock's storage.
    is_lock_delay: bool = False
    #: The cluster need not serve until the repair.
    is_outage: bool = False


def _of_storage(happen: Callable[[ClusterLock], None], *, delays: bool = True) -> Fault:
    return Fault(Target.CLUSTER, lambda cluster: happen(cluster.lock), needs_lock=True, is_lock_delay=delays)


def _of_holder(happen: Callable[[ClusterLock], None], *, delays: bool = True) -> Fault:
    return Fault(
        Target.NODE,
        lambda cluster, _: happen(cluster.lock),
        lambda cluster, node: cluster.lock.holder == node.pnn,
        needs_lock=True,
        is_lock_delay=delays,
    )


def _of_data(happen: Callable[[LostDisks, SimNode], None], is_possible: Callable[..., bool]) -> Fault:
    return Fault(Target.NODE, lambda cluster, node: happen(cluster.faults.lost_disks, node), is_possible)


def _is_not_last(cluster: Cluster, node: SimNode) -> bool:
    return any(each.is_up for each in cluster.nodes if each is not node)


def _is_member(_cluster: Cluster, node: SimNode) -> bool:
    return node.is_up and not node.is_held and not node.node.state.is_recovering


def _blackout(cluster: Cluster, node: SimNode) -> None:
    """All nodes lose power, and only this one boots again."""
    for each in cluster.nodes:
        each.switch_off()
    node.boot()


def _small_packets(cluster: Cluster, node: SimNode) -> None:
    ways = [way for way in permutations(range(len(cluster.nodes)), 2) if node.pnn in way]
    cluster.network.mtus.limit(ways, SMALL_BYTES)


def _runs(_cluster: Cluster, node: SimNode) -> bool:
    return node.is_up and not node.is_held


def _restart(cluster: Cluster, node: SimNode) -> None:
    node.crash()
    cluster.world.later(RESTART_S, lambda: None if node.is_up else node.boot())


def _boot_unmounted(cluster: Cluster, node: SimNode) -> None:
    """The node boots without its private link, and so without the cluster file system."""
    _restart(cluster, node)
    cluster.network.split([node.pnn])
    cluster.lock.unmount(node)


def _stop(cluster: Cluster, node: SimNode) -> None:
    cluster.end_programs(node)
    cluster.faults.set_stopped(node, True)
    cluster.node_gone(node)


def _can_stop(cluster: Cluster, node: SimNode) -> bool:
    active = [each for each in cluster.nodes if each.is_up and each.node.state.own.is_active]
    return node in active and len(active) > 1 and not node.is_held


_OF_NODES: Final = {
    "crash": Fault(Target.NODE, lambda _, node: node.crash(), _runs),
    "power": Fault(Target.NODE, lambda _, node: node.power_off()),
    "restart": Fault(Target.NODE, _restart, _runs),
    "pause": Fault(Target.NODE, lambda _, node: node.pause(PAUSE_S), _runs),
    "stop": Fault(Target.NODE, _stop, _can_stop),
}
_OF_LINKS: Final = {
    "isolate": Fault(
        Target.NODE,
        lambda cluster, node: cluster.network.split([node.pnn]),
        # With two nodes, this is `cut`.
        lambda cluster, node: node.is_up and len(cluster.nodes) > 2,
    ),
    "cut": Fault(Target.LINK, lambda cluster, one, other: cluster.network.cut(one.pnn, other.pnn)),
    "cut_one_way": Fault(
        Target.PATH, lambda cluster, one, other: cluster.network.cut(one.pnn, other.pnn, both=False)
    ),
    "reset": Fault(Target.LINK, lambda cluster, one, other: cluster.network.reset(one.pnn, other.pnn)),
    "small_packets": Fault(Target.NODE, _small_packets),
}
_OF_LOCK: Final = {
    "lock_lost": _of_holder(ClusterLock.lose, delays=False),
    "lock_evicts": _of_holder(ClusterLock.evict),
    "lock_hangs": _of_storage(ClusterLock.hang),
    "lock_is_slow": _of_storage(ClusterLock.slow_down),
    "lock_fails": _of_storage(ClusterLock.refuse, delays=False),
    "unmount": Fault(Target.NODE, lambda cluster, node: cluster.lock.unmount(node), needs_lock=True),
    "boot_unmounted": Fault(Target.NODE, _boot_unmounted, _runs, needs_lock=True),
}
_OF_DATA: Final = {
    "empty_disk": _of_data(LostDisks.empty_disk, _is_not_last),
    "old_disk": _of_data(LostDisks.old_disk, _is_not_last),
    "foreign_disk": _of_data(LostDisks.foreign_disk, _is_not_last),
    "restore": _of_data(LostDisks.restore, _is_member),
    "wipe": _of_data(LostDisks.wipe, _is_member),
    "blackout": Fault(Target.NODE, _blackout, lambda _cluster, _node: True, is_outage=True),
}
#: A bound may name a group instead of its faults.
GROUPS: Final = {
    "nodes": _OF_NODES,
    "links": _OF_LINKS,
    "lock": _OF_LOCK,
    "data": _OF_DATA,
    "repair": {"repair": Fault(Target.CLUSTER, lambda cluster: cluster.faults.mend())},
}
FAULTS: Final = {name: fault for group in GROUPS.values() for name, fault in group.items()}
