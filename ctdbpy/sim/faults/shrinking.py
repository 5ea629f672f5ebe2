# SPDX-License-Identifier: GPL-3.0-or-later
"""The ways in which a cluster loses nodes for good, or a majority for a while. None draws a random number.

Each action only begins here. Its later steps follow when the nodes are ready for them, as in the real
commands, so that faults can come in between.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.core.quorum import ARBITER, Quorum
from ctdbpy.sim.machine.node import SimNode
from ctdbpy.sim.testbed import Testbed
from ctdbpy.wire.controls import Control

#: How often an action checks whether its next step is due, and when it gives up.
POLL_S: Final = 0.02
TIMEOUT_S: Final = 20.0
#: A removed node that has run so long within reach of the cluster has been told of its removal.
TOLD_AFTER_S: Final = 1.0
#: A machine takes longer to boot than the leases last that it has given without a PauseTolerance.
REBOOT_S: Final = 0.5


class Shrinking:
    """file: the administrator's list of nodes, which this object changes in place."""

    def __init__(self, cluster: Testbed, file: list[str], add_node: Callable[[], object]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._file = file
        self._add_node = add_node
        #: An action waits for its next step.
        self.is_busy = False
        #: Counter: increased to end the actions in progress.
        self._round = 0
        #: Nodes that were deleted by force. Until they know that, they are a majority and must stay off.
        self._untold: list[SimNode] = []

    # -- whether an action is possible ----------------------------------------------------------

    def may_remove(self, node: SimNode) -> bool:
        """True if this node is one of several in the main site, and the cluster is at rest."""
        main = self._cluster.history.main
        return node in main and len(main) > 1 and self._is_at_rest()

    def may_lose(self, node: SimNode) -> bool:
        """The same, if the others also have a quorum without its help."""
        others = [each.pnn for each in self._cluster.history.main if each is not node]
        return self.may_remove(node) and node.node.state.quorum_config.is_met_by([*others, ARBITER])

    def may_keep_only(self, node: SimNode) -> bool:
        """True if this node is one of a majority of at least three, and the cluster is at rest."""
        is_majority = node.quorum is Quorum.MAJORITY and len(self._cluster.history.main) > 2
        return is_majority and self.may_remove(node) and not self._cluster.network.remote

    def may_return(self) -> bool:
        """True if a removed node is off, and the cluster serves by a quorum without it."""
        present = self._cluster.history.present
        removed = [node for node in self._cluster.nodes if node.is_removed and not node.is_up]
        is_agreed = all(node.is_serving and self._has_agreed(node) for node in present)
        return bool(removed) and is_agreed and not self.is_busy

    def may_return_apart(self) -> bool:
        """True if a node is off or removed, and none of these is a majority by force."""
        is_any_away = any(node.is_removed or not node.is_up for node in self._cluster.nodes)
        return is_any_away and not self._untold

    # -- actions --------------------------------------------------------------------------------

    def remove_absent(self, node: SimNode) -> None:
        """`ctdbctl node remove` of a node that has lost its power."""
        self._world.log(f"node {node.pnn} is lost for good")
        node.cut_power()
        self._when(lambda: self._serves_without(node), lambda: self._delete(node))

    def replace_absent(self, node: SimNode) -> None:
        """`ctdbctl node replace --address` of a node that has lost its power."""

        def replace() -> None:
            self._add_node()
            self._delete(node)

        self._world.log(f"node {node.pnn} is lost for good")
        node.cut_power()
        self._when(lambda: self._serves_without(node), replace)

    def retire(self, node: SimNode) -> None:
        """`ctdbctl node remove` of a node that runs."""
        self._world.log(f"node {node.pnn} retires")
        self._cluster.kill_clients(node)
        self._cluster.send_control(node, Control.RETIRE)
        self._when(lambda: self._serves_without(node), lambda: self._delete(node))

    def scale_down(self, last: SimNode) -> None:
        """An orchestrator shuts all other nodes down, one after the other. It deletes none."""
        others = [node for node in self._cluster.history.present if node.is_up and node is not last]
        if others:
            leaving = others[-1]
            self._cluster.kill_clients(leaving)
            self._cluster.shut_down(leaving)
            self._when(lambda: not leaving.is_up, lambda: self.scale_down(last))

    def force(self, last: SimNode) -> None:
        """All other daemons die. Their nodes are deleted, and `ctdbctl cluster force-quorum` runs."""
        lost = [node for node in self._cluster.history.present if node is not last]
        self._cluster.history.may_be_stale = True
        for node in lost:
            node.crash()
            node.is_removed, self._file[node.pnn] = True, ""
        self._untold = lost
        last.addresses = list(self._file)

        def has_noticed() -> bool:
            return not last.node.state.linked and not last.node.state.is_leader

        self._when(has_noticed, lambda: self._cluster.send_control(last, Control.FORCE_QUORUM))

    def boot_removed(self) -> None:
        """The removed machines start with their old files, where the cluster can reach them."""
        for node in self._cluster.nodes:
            if node.is_removed:
                node.boot_if_down()
        self._world.later(TOLD_AFTER_S, self._untold.clear)

    def boot_apart(self) -> None:
        """The machines that are off or removed start again, and reach only each other."""
        away = [node for node in self._cluster.nodes if node.is_removed or not node.is_up]
        self._cluster.network.split([node.pnn for node in away])
        for node in away:
            node.cut_power()
            self._later(REBOOT_S, node.boot_if_down)

    def cancel(self) -> None:
        """The administrator gives up the action in progress, unless the cluster cannot serve without it."""
        if not self._untold:
            self._round += 1
            self.is_busy = False

    # -- helpers --------------------------------------------------------------------------------

    def _when(self, is_due: Callable[[], bool], step: Callable[[], None]) -> None:
        self.is_busy, until_s = True, self._world.now_s + TIMEOUT_S

        def poll() -> None:
            if is_due():
                self.is_busy = False
                step()
            elif self._world.now_s < until_s:
                self._later(POLL_S, poll)
            else:
                self.is_busy = False

        self._later(POLL_S, poll)

    def _later(self, seconds: float, step: Callable[[], None]) -> None:
        began_in = self._round
        self._world.later(seconds, lambda: step() if began_in == self._round else None)

    def _is_at_rest(self) -> bool:
        present = self._cluster.history.present
        return not self.is_busy and all(node.is_serving and self._has_agreed(node) for node in present)

    def _has_agreed(self, node: SimNode) -> bool:
        state = node.node.state
        listed = [bool(address) for address in self._file]
        is_loaded = [not entry.deleted for entry in state.node_entries] == listed
        return is_loaded and state.quorum_config.rules == (state.configured_rule,)

    def _serves_without(self, lost: SimNode) -> bool:
        others = [node for node in self._cluster.history.present if node is not lost]
        return not lost.is_up and all(
            node.is_serving and lost.pnn not in (*node.node.state.lmasters, *node.node.state.linked)
            for node in others
        )

    def _delete(self, lost: SimNode) -> None:
        self._world.log(f"node {lost.pnn} is removed")
        lost.is_removed, self._file[lost.pnn] = True, ""
        for node in self._cluster.history.present:
            node.addresses = list(self._file)
            self._cluster.send_control(node, Control.RELOAD_NODES_FILE)
