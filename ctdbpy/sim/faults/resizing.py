# SPDX-License-Identifier: GPL-3.0-or-later
"""Adds and removes nodes while faults happen, as an administrator would.

Each node has its own copy of the nodes file. After a change either all nodes load it within a moment, as with
`ctdb reloadnodes`, or they are restarted one by one. The new node may run before the others know it, and a
removed one may start again with its old files.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.sim.faults.shrinking import TOLD_AFTER_S, Shrinking
from ctdbpy.sim.machine.arbiter import ADDRESS as ARBITER_ADDRESS
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.testbed import Testbed
from ctdbpy.wire.controls import Control

NODES_MAX: Final = 6
NODES_MIN: Final = 2
#: Time between two nodes that load the new file, or that are restarted with it, and how long a restart takes.
RELOAD_S: Final = (0.0, 0.2)
RESTART_S: Final = (0.1, 1.5)
DOWN_S: Final = (0.01, 0.3)
#: `resize_in_trouble` interrupts a change of the quorum config: how soon, how likely by a cut network
#: (otherwise a node dies), and how likely at once by a cut, before any other node knows the new quorum
#: config.
WITHIN_CHANGE_S: Final = (0.0, 0.02)
PARTITION_PROBABILITY: Final = 0.7
IMMEDIATE_PROBABILITY: Final = 0.5
#: How likely a removed node starts again by mistake, and for how long.
STRAY_BOOT_PROBABILITY: Final = 0.3
STRAY_UPTIME_S: Final = (0.5, 4.0)
#: In a run that has only these faults, nothing disturbs a cluster while it shrinks. So it has to serve on.
CALM_FAULTS: Final = frozenset(
    {"resize_absent", "resize_retiring", "resize_by_shutdowns", "resize_by_force", "resize_return", "revive"}
)
#: The time that it has for that.
SHRINK_TIMEOUT_S: Final = 30.0


class Administrator:
    """Adds nodes to one cluster and removes them."""

    def __init__(self, cluster: Testbed) -> None:
        self._cluster = cluster
        self._world = cluster.world
        cluster.on_quorum_config = self.on_quorum_config
        self._file = list(cluster.nodes[0].addresses)
        self._arbiter = cluster.nodes[0].arbiter
        #: True if the next change of the quorum config is to be interrupted.
        self._interrupts_next_change = False
        self._is_over = False
        #: Until then a node that is being removed may still run, so no file without it is spread.
        self._removal_ends_s = 0.0
        self.shrinking = Shrinking(cluster, self._file, self.add)
        self._is_calm = bool(cluster.only_faults) and CALM_FAULTS.issuperset(cluster.only_faults)

    def resize(self) -> None:
        """Add or remove a node.

        As with the real tools, all nodes must have agreed on the last change before.
        """
        present = self._cluster.history.present
        if self._world.now_s < self._removal_ends_s or self.shrinking.is_busy:
            return
        if not all(self._has_current_config(node) for node in present if node.is_up):
            return
        grows = len(present) < NODES_MAX if len(present) <= NODES_MIN else self._world.random.random() < 0.5
        if grows and len(present) < NODES_MAX:
            self._grow()
        elif sum(node.is_up for node in present) > NODES_MIN:
            self._shrink()

    def resize_in_trouble(self) -> None:
        """As `resize`, but while nodes agree on the new quorum, some are cut off or die."""
        self.resize()
        self._interrupts_next_change = True

    def resize_arbiter(self) -> None:
        """Remove the arbiter from the files, or add it again. Sometimes the change is interrupted."""
        present = self._cluster.history.present
        if self._world.now_s >= self._removal_ends_s and all(
            node.is_up and self._has_current_config(node) for node in present
        ):
            self._world.log(f"the arbiter is {'removed' if self._arbiter else 'added'}")
            self._arbiter = "" if self._arbiter else ARBITER_ADDRESS
            self._distribute_file()
            self._interrupts_next_change = self._world.random.random() < 0.5

    def resize_absent(self) -> None:
        """Remove a node that is off. That may leave only one."""
        self._remove_with(self.shrinking.remove_absent, self.shrinking.may_lose)

    def resize_replacing(self) -> None:
        """A node loses its power. One edit of the file deletes it, and adds another."""
        self._remove_with(self.shrinking.replace_absent, self.shrinking.may_lose)
        self._interrupts_next_change = not self._is_calm and self._world.random.random() < 0.5

    def resize_retiring(self) -> None:
        """Remove a node that runs. The others may have a majority only with it."""
        self._remove_with(self.shrinking.retire, self.shrinking.may_remove)

    def resize_by_shutdowns(self) -> None:
        """Shut down all nodes but one. Sometimes the change to the cluster lock is interrupted."""
        last = self._world.random.choice(self._cluster.history.present)
        if last.falls_back_to_lock and self.shrinking.may_keep_only(last):
            self.shrinking.scale_down(last)
            self._interrupts_next_change = not self._is_calm and self._world.random.random() < 0.5
            self._expect_service("all other nodes were shut down")

    def resize_by_force(self) -> None:
        """Force the quorum of one node. The lost majority then returns, and is told."""
        last = self._world.random.choice(self._cluster.history.present)
        if self._is_calm and self.shrinking.may_keep_only(last):
            self.shrinking.force(last)
            self._expect_service("the quorum was forced")
            self.shrinking.boot_removed()
            self._world.run(2 * TOLD_AFTER_S)

    def resize_return(self) -> None:
        """Start the nodes that are off or removed, where they reach only each other."""
        if self.shrinking.may_return_apart():
            self.shrinking.boot_apart()

    def _remove_with(self, action: Callable[[SimNode], None], is_possible: Callable[[SimNode], bool]) -> None:
        node = self._world.random.choice(self._cluster.history.present)
        if is_possible(node):
            action(node)
            self._expect_service(f"node {node.pnn} was removed")

    def _expect_service(self, after: str) -> None:
        """Run a calm cluster until its action is over, and it serves."""
        if self._is_calm:
            self._world.run_until(lambda: not self.shrinking.is_busy, SHRINK_TIMEOUT_S)
            # A node serves a moment longer than it has its quorum.
            self._world.run(TOLD_AFTER_S)
            present = self._cluster.history.present
            serves = self._world.run_until(lambda: any(each.is_serving for each in present), SHRINK_TIMEOUT_S)
            self._cluster.survivor_serves.on_waited(after, has_worked=serves)

    def on_quorum_config(self, node: SimNode) -> None:
        """A node has been told a new quorum config. The others may not know it yet."""
        if not self._interrupts_next_change or len(self._cluster.history.present) == 1:
            return
        self._interrupts_next_change = False
        random = self._world.random
        present = [each.pnn for each in self._cluster.history.present]
        side = random.sample(present, random.randrange(1, len(present)))

        def interrupt() -> None:
            if self._is_over:
                return
            if random.random() < PARTITION_PROBABILITY:
                self._cluster.network.split(side)
            else:
                self._cluster.kill(node, silently=random.random() < 0.5)

        if random.random() < IMMEDIATE_PROBABILITY:
            # What this node is about to send is lost: the nodes on the other side do not learn of the change.
            self._cluster.network.split(side)
        else:
            self._world.later(random.uniform(*WITHIN_CHANGE_S), interrupt)

    def finish(self) -> None:
        """Give every node the newest file and have it loaded."""
        self._interrupts_next_change, self._is_over = False, True
        self.shrinking.cancel()
        for node in self._cluster.nodes:
            if node.is_removed and node.is_up:
                node.crash("is shut down for good")
        for node in self._cluster.history.present:
            node.addresses, node.arbiter = list(self._file), self._arbiter
            self._reload(node)

    def _has_current_config(self, node: SimNode) -> bool:
        config = node.node.state.quorum_config
        remote = self._cluster.network.remote
        members = tuple(pnn for pnn, address in enumerate(self._file) if address and pnn not in remote)
        has_arbiter = config.rule.arbiter == (self._arbiter if len(members) == 2 else "")
        return config.next_rule is None and config.rule.members == members and has_arbiter

    def add(self) -> SimNode:
        """Put a new node into the file. It starts soon, but no other node has that file yet."""
        number = len(self._file)
        self._world.log(f"node {number} is added")
        self._file.append(f"10.0.0.{number + 1}")
        node = self._cluster.new_node(list(self._file))
        node.arbiter = self._arbiter
        self._world.later(self._world.random.uniform(0.0, 2.0), node.boot_if_down)
        return node

    def _grow(self) -> None:
        self.add()
        self._distribute_file()

    def _shrink(self) -> None:
        node = self._world.random.choice([each for each in self._cluster.history.present if each.is_up])
        if self._cluster.history.main == [node]:
            return
        self._world.log(f"node {node.pnn} is removed")
        node.is_removed = True
        self._cluster.kill_clients(node)
        self._cluster.shut_down(node)
        self._file[node.pnn] = ""
        delay_s = self._world.random.uniform(0.3, 1.0)
        if node.has_fencing:
            # A deleted node is not fenced any more. If it hangs, the administrator powers it off first.
            self._removal_ends_s = self._world.now_s + delay_s
            node.after(delay_s, node.power_off)
        self._distribute_file(delay_s)
        if self._world.random.random() < STRAY_BOOT_PROBABILITY:
            self._world.later(self._world.random.uniform(0.5, 3.0), lambda: self._boot_removed_node(node))

    def _boot_removed_node(self, node: SimNode) -> None:
        """A removed machine is powered on again, with its old files."""
        if not node.is_up:
            self._world.log(f"n{node.pnn} starts although it was removed")
            node.boot()
            uptime_s = self._world.random.uniform(*STRAY_UPTIME_S)
            node.after(uptime_s, lambda: node.crash("is shut down for good"))

    def _distribute_file(self, delay_s: float = 0.0) -> None:
        random = self._world.random
        restarts = random.random() < 0.5
        nodes = [node for node in self._cluster.history.present if node.pnn in range(len(self._file))]
        random.shuffle(nodes)
        file = list(self._file)
        for node in nodes:
            delay_s += random.uniform(*(RESTART_S if restarts else RELOAD_S))
            self._world.later(delay_s, lambda node=node: self._install_file(node, file, restarts))  # type: ignore[misc]

    def _install_file(self, node: SimNode, file: list[str], restarts: bool) -> None:
        peers = node.node.state.others() if node.is_up else ()
        if any(each.is_connected and not self._file[each.pnn] for each in peers):
            # The tools refuse to remove a node that is connected, since it may still serve.
            self._world.later(RELOAD_S[1], lambda: self._install_file(node, list(self._file), restarts))
            return
        node.addresses, node.arbiter = list(self._file if self._is_over else file), self._arbiter
        if restarts:
            self._cluster.kill(node)
            if not node.is_up:
                self._world.later(self._world.random.uniform(*DOWN_S), node.boot_if_down)
                return
        self._reload(node)

    def _reload(self, node: SimNode) -> None:
        if node.is_up:
            self._cluster.send_control(node, Control.RELOAD_NODES_FILE)
