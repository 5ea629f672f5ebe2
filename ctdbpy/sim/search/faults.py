# SPDX-License-Identifier: GPL-3.0-or-later
"""The faults of the search. To add one, give it a row in `GROUPS`. `FaultInjector.heal` must repair it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from itertools import combinations, permutations
from typing import Final

from ctdbpy.sim.cluster import SimCluster
from ctdbpy.sim.faults.arbiter import ArbiterFaults
from ctdbpy.sim.faults.lost_disks import LostDisks
from ctdbpy.sim.faults.shrinking import Shrinking
from ctdbpy.sim.machine.locks import SimClusterLock
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.machine.second_path import FIRST, SECOND

#: A daemon that restarts is away for this time: less than the others need to continue without it.
RESTART_S: Final = 0.005
#: A pause outlasts the leases of its node, and an election of the others.
PAUSE_S: Final = 1.6
#: Simulated records are small, so a commit has to count as a large packet.
SMALL_BYTES: Final = 150


class FaultTarget(Enum):
    """What a fault happens to."""

    NODE = "node"
    LINK = "link"
    #: One direction of a link.
    PATH = "path"
    CLUSTER = "cluster"

    def instances(self, nodes: int) -> list[tuple[int, ...]]:
        """All such targets in a cluster of this size, each as the numbers of its nodes."""
        match self:
            case FaultTarget.NODE:
                return [(pnn,) for pnn in range(nodes)]
            case FaultTarget.LINK:
                return list(combinations(range(nodes), 2))
            case FaultTarget.PATH:
                return list(permutations(range(nodes), 2))
            case FaultTarget.CLUSTER:
                return [()]


def _all_up(_cluster: SimCluster, *nodes: SimNode) -> bool:
    return all(node.is_up for node in nodes)


@dataclass(frozen=True, slots=True)
class Fault:
    """Both functions get the cluster and the nodes of the target."""

    target: FaultTarget
    inject: Callable[..., None]
    is_possible: Callable[..., bool] = _all_up
    needs_lock: bool = False
    needs_arbiter: bool = False
    needs_second_path: bool = False
    needs_shrinking: bool = False
    #: It only delays the answers of the lock's storage.
    is_lock_delay: bool = False
    #: The cluster need not serve until the repair.
    is_outage: bool = False


def _storage_fault(inject: Callable[[SimClusterLock], None], *, delays: bool = True) -> Fault:
    return Fault(
        FaultTarget.CLUSTER, lambda cluster: inject(cluster.lock), needs_lock=True, is_lock_delay=delays
    )


def _holder_fault(inject: Callable[[SimClusterLock], None], *, delays: bool = True) -> Fault:
    return Fault(
        FaultTarget.NODE,
        lambda cluster, _: inject(cluster.lock),
        lambda cluster, node: cluster.lock.holder == node.pnn,
        needs_lock=True,
        is_lock_delay=delays,
    )


def _data_fault(inject: Callable[[LostDisks, SimNode], None], is_possible: Callable[..., bool]) -> Fault:
    return Fault(FaultTarget.NODE, lambda cluster, node: inject(cluster.faults.lost_disks, node), is_possible)


def _arbiter_fault(target: FaultTarget, inject: Callable[[ArbiterFaults, SimNode], None]) -> Fault:
    return Fault(
        target,
        lambda cluster, *nodes: inject(cluster.faults.arbiter, (*nodes, *cluster.nodes)[0]),
        needs_arbiter=True,
    )


def _path_fault(target: FaultTarget, path: int) -> Fault:
    def inject(cluster: SimCluster, *nodes: SimNode) -> None:
        pairs = list(permutations((node.pnn for node in nodes or cluster.nodes), 2))
        cluster.paths.cut(path, pairs[:1] if target is FaultTarget.PATH else pairs)

    return Fault(target, inject, needs_second_path=True)


def _shrinking_fault(
    target: FaultTarget, inject: Callable[..., None], is_possible: Callable[..., bool]
) -> Fault:
    def shrinking(cluster: SimCluster) -> Shrinking:
        assert cluster.faults.administrator is not None
        return cluster.faults.administrator.shrinking

    return Fault(
        target,
        lambda cluster, *nodes: inject(shrinking(cluster), *nodes),
        lambda cluster, *nodes: is_possible(shrinking(cluster), *nodes),
        needs_shrinking=True,
    )


def _is_not_last(cluster: SimCluster, node: SimNode) -> bool:
    return any(each.is_up for each in cluster.nodes if each is not node)


def _is_member(_cluster: SimCluster, node: SimNode) -> bool:
    return node.is_up and not node.is_blocked and not node.node.state.is_recovering


def _blackout(cluster: SimCluster, node: SimNode) -> None:
    """All nodes lose power, and only this one boots again."""
    for each in cluster.nodes:
        each.cut_power()
    node.boot()


def _small_packets(cluster: SimCluster, node: SimNode) -> None:
    paths = [path for path in permutations(range(len(cluster.nodes)), 2) if node.pnn in path]
    cluster.network.mtus.limit(paths, SMALL_BYTES)


def _is_running(_cluster: SimCluster, node: SimNode) -> bool:
    return node.is_up and not node.is_blocked


def _restart(cluster: SimCluster, node: SimNode) -> None:
    node.crash()
    cluster.world.later(RESTART_S, node.boot_if_down)


def _boot_unmounted(cluster: SimCluster, node: SimNode) -> None:
    """The node boots without its private link, and so without the cluster file system."""
    _restart(cluster, node)
    cluster.network.split([node.pnn])
    cluster.lock.unmount(node)


def _can_stop(cluster: SimCluster, node: SimNode) -> bool:
    active = [each for each in cluster.nodes if each.is_up and each.node.state.own.is_active]
    return node in active and len(active) > 1 and not node.is_blocked


_NODE_FAULTS: Final = {
    "crash": Fault(FaultTarget.NODE, lambda _, node: node.crash(), _is_running),
    "power": Fault(FaultTarget.NODE, lambda _, node: node.power_off()),
    "restart": Fault(FaultTarget.NODE, _restart, _is_running),
    "pause": Fault(FaultTarget.NODE, lambda _, node: node.pause(PAUSE_S), _is_running),
    "stop": Fault(FaultTarget.NODE, lambda cluster, node: cluster.faults.stop_node(node), _can_stop),
}
_LINK_FAULTS: Final = {
    "isolate": Fault(
        FaultTarget.NODE,
        lambda cluster, node: cluster.network.split([node.pnn]),
        # With two nodes, this is `cut`.
        lambda cluster, node: node.is_up and len(cluster.nodes) > 2,
    ),
    "cut": Fault(FaultTarget.LINK, lambda cluster, one, other: cluster.network.cut(one.pnn, other.pnn)),
    "cut_one_way": Fault(
        FaultTarget.PATH, lambda cluster, one, other: cluster.network.cut(one.pnn, other.pnn, both=False)
    ),
    "reset": Fault(FaultTarget.LINK, lambda cluster, one, other: cluster.network.reset(one.pnn, other.pnn)),
    "small_packets": Fault(FaultTarget.NODE, _small_packets),
}
_LOCK_FAULTS: Final = {
    "lock_lost": _holder_fault(SimClusterLock.lose, delays=False),
    "lock_evicts": _holder_fault(SimClusterLock.evict),
    "lock_hangs": _storage_fault(SimClusterLock.hang),
    "lock_is_slow": _storage_fault(SimClusterLock.slow_down),
    "lock_fails": _storage_fault(SimClusterLock.refuse, delays=False),
    "unmount": Fault(FaultTarget.NODE, lambda cluster, node: cluster.lock.unmount(node), needs_lock=True),
    "boot_unmounted": Fault(FaultTarget.NODE, _boot_unmounted, _is_running, needs_lock=True),
}
_DATA_FAULTS: Final = {
    "empty_disk": _data_fault(LostDisks.empty_disk, _is_not_last),
    "old_disk": _data_fault(LostDisks.old_disk, _is_not_last),
    "foreign_disk": _data_fault(LostDisks.foreign_disk, _is_not_last),
    "restore": _data_fault(LostDisks.restore, _is_member),
    "wipe": _data_fault(LostDisks.wipe, _is_member),
    "blackout": Fault(FaultTarget.NODE, _blackout, lambda _cluster, _node: True, is_outage=True),
}
_ARBITER_FAULTS: Final = {
    "arbiter_off": _arbiter_fault(FaultTarget.CLUSTER, ArbiterFaults.arbiter_off),
    "arbiter_restart": _arbiter_fault(FaultTarget.CLUSTER, ArbiterFaults.arbiter_restart),
    "arbiter_empty_disk": _arbiter_fault(FaultTarget.CLUSTER, ArbiterFaults.arbiter_empty_disk),
    "arbiter_old_disk": _arbiter_fault(FaultTarget.CLUSTER, ArbiterFaults.arbiter_old_disk),
    "arbiter_cut": _arbiter_fault(FaultTarget.NODE, ArbiterFaults.arbiter_cut),
    "cut_from_both": _arbiter_fault(FaultTarget.NODE, ArbiterFaults.cut_from_both),
}
_PATH_FAULTS: Final = {
    "cut_first_one_way": _path_fault(FaultTarget.PATH, FIRST),
    "cut_second_one_way": _path_fault(FaultTarget.PATH, SECOND),
    "first_switch": _path_fault(FaultTarget.CLUSTER, FIRST),
    "second_switch": _path_fault(FaultTarget.CLUSTER, SECOND),
}
_SHRINKING_FAULTS: Final = {
    "remove_absent": _shrinking_fault(FaultTarget.NODE, Shrinking.remove_absent, Shrinking.may_lose),
    "retire": _shrinking_fault(FaultTarget.NODE, Shrinking.retire, Shrinking.may_remove),
    "scale_down": _shrinking_fault(FaultTarget.NODE, Shrinking.scale_down, Shrinking.may_keep_only),
    "force": _shrinking_fault(FaultTarget.NODE, Shrinking.force, Shrinking.may_keep_only),
    "return": _shrinking_fault(FaultTarget.CLUSTER, Shrinking.boot_removed, Shrinking.may_return),
    "return_apart": _shrinking_fault(FaultTarget.CLUSTER, Shrinking.boot_apart, Shrinking.may_return_apart),
}
#: A bound may name a group instead of its faults.
GROUPS: Final = {
    "nodes": _NODE_FAULTS,
    "links": _LINK_FAULTS,
    "lock": _LOCK_FAULTS,
    "data": _DATA_FAULTS,
    "arbiter": _ARBITER_FAULTS,
    "paths": _PATH_FAULTS,
    "shrinking": _SHRINKING_FAULTS,
    "replace": {"replace": _shrinking_fault(FaultTarget.NODE, Shrinking.replace_absent, Shrinking.may_lose)},
    "repair": {"repair": Fault(FaultTarget.CLUSTER, lambda cluster: cluster.faults.heal())},
}
FAULTS: Final = {name: fault for group in GROUPS.values() for name, fault in group.items()}
