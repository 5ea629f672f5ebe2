# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster lock of a simulated cluster. One node at a time can hold it.

It is on storage that all nodes reach even if the network between them is cut. A helper process asks for it,
which takes time. The storage can be slow, hang, refuse, or take the lock away from its holder, which may
not learn of it. A node can also lock another file than the others: because of another name, or on its own
disk while the cluster file system is not mounted there.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.core import inputs
from ctdbpy.core.inputs import LockOutcome
from ctdbpy.core.state import Quorum
from ctdbpy.sim.machine.base import Machine
from ctdbpy.sim.world import World
from ctdbpy.wire.constants import INVALID_GENERATION

#: How long the helper process takes.
HELPER_S: Final = (0.002, 0.04)
WRITE_S: Final = 0.002
OTHER_NAME: Final = "another name"
#: How long the cluster file system takes to free the lock of a machine without power.
DEAD_HOLDER_S: Final = (0.1, 1.0)
#: How long a slow storage takes for each answer.
SLOW_S: Final = (0.2, 14.0)
#: A holder that gets no answers is notified after STALLED_S, and evicted after EVICTED_S.
#: Both are shorter than in production, as runs are, and keep their order.
STALLED_S: Final = 0.5
EVICTED_S: Final = 1.0
#: A helper notices after this time that its path leads to another file, as `daemon.helpers.lock_helper` does.
REPLACED_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class _Attempt:
    node: Machine
    incarnation: int
    attempt: int
    probe_only: bool = False


class SimClusterLock:
    """Knows which node holds the lock, and which faults its storage has."""

    def __init__(self, world: World) -> None:
        self._world = world
        #: True if nodes have a cluster lock although a majority is the quorum.
        self.is_used_with_majority = False
        #: By pnn, for nodes with another lock than the others: `OTHER_NAME`, or the disk that its file is on.
        self._wrong_locks: dict[int, str] = {}
        self._wrong_lock_holders: dict[str, _Attempt] = {}
        self._holder: _Attempt | None = None
        #: The last holder, if it has lost the lock and does not know it yet. A slow node learns it late.
        self._unaware_holder: _Attempt | None = None
        self._value = INVALID_GENERATION
        #: False once a node has used another file, or the generation in this one was lost.
        self.is_reliable = True
        self.is_read_only = False
        self._hangs = False
        self._refuses = False
        self._is_slow = False
        #: Nodes that get no answers from the storage.
        self._cut_off: set[int] = set()
        self._hung: list[Callable[[], None]] = []
        #: Attempts that their nodes have given up: (pnn, life, attempt).
        self._dropped: set[tuple[int, int, int]] = set()

    @property
    def holder(self) -> int | None:
        """The number of the node that holds the lock, or None."""
        return self._holder.node.pnn if self._holder else None

    def believes_it_holds(self, pnn: int) -> bool:
        """True if this node holds the lock, or has lost it and does not know that yet."""
        return pnn in (hold.node.pnn for hold in (self._holder, self._unaware_holder) if hold is not None)

    def has_wrong_lock(self, pnn: int) -> bool:
        """True if this node locks another file than the cluster lock."""
        return pnn in self._wrong_locks or any(
            hold.node.pnn == pnn for hold in self._wrong_lock_holders.values()
        )

    def acquire(self, node: Machine, attempt: int, *, probe_only: bool) -> None:
        """A node's helper tries to take the lock, or only checks whether it could."""
        hold = _Attempt(node, node.incarnation, attempt, probe_only)
        seconds = self._world.random.uniform(*(SLOW_S if self._is_slow else HELPER_S))
        node.host_later(seconds, lambda: self._decide(hold))

    def write(self, node: Machine, attempt: int, generation: int) -> None:
        """The holder's helper stores a generation for later holders."""
        hold = _Attempt(node, node.incarnation, attempt)

        def store() -> None:
            if self._hangs or node.pnn in self._cut_off:
                self._hung.append(store)
                return
            if self.is_read_only:
                self.is_reliable = False
            elif self._holder == hold:
                self._value = generation
            self._notify(hold, inputs.LockValueWritten(attempt, "read-only" * self.is_read_only))

        node.host_later(WRITE_S, store)

    def release(self, node: Machine, attempt: int) -> None:
        """A node releases the lock, or gives up an attempt to take it."""
        self._dropped.add((node.pnn, node.incarnation, attempt))
        hold = _Attempt(node, node.incarnation, attempt)
        self._wrong_lock_holders = {
            name: each for name, each in self._wrong_lock_holders.items() if each != hold
        }
        if self._holder == _Attempt(node, node.incarnation, attempt):
            self._holder = None

    def node_gone(self, node: Machine, *, silently: bool) -> None:
        """A node's daemon has exited, and its helper with it.

        This frees the lock, after a while if `silently`.
        """
        if node.configured_quorum is Quorum.LOCK and self._wrong_locks.get(node.pnn) == OTHER_NAME:
            # If this node started alone with another lock on shared storage, it could not notice that.
            del self._wrong_locks[node.pnn]
        self._wrong_lock_holders = {
            name: hold for name, hold in self._wrong_lock_holders.items() if hold.node is not node
        }
        hold = self._holder
        if hold is None or hold.node is not node:
            return

        def free() -> None:
            if self._holder is hold:
                self._holder = None

        if silently:
            self._world.later(self._world.random.uniform(*DEAD_HOLDER_S), free)
        else:
            free()

    # -- faults ---------------------------------------------------------------------------------

    def lose(self) -> None:
        """Take the lock away from its holder, which is told."""
        hold, self._holder = self._holder, None
        if hold is not None:
            self._world.log(f"n{hold.node.pnn} loses the cluster lock")
            self._unaware_holder = hold
            self._notify(hold, inputs.LockLost(hold.attempt, "the storage took it away"))

    def replace_file(self) -> None:
        """Delete the file. Its holder notices that."""
        self._value, self.is_reliable = INVALID_GENERATION, False
        self.lose()

    def hang(self) -> None:
        """The storage does not answer until `heal`."""
        self._world.log("the cluster lock hangs")
        self._hangs = True
        self._stall()

    def slow_down(self) -> None:
        """Each answer takes seconds until `heal`."""
        self._world.log("the cluster lock is slow")
        self._is_slow = True

    def evict(self) -> None:
        """The holder gets no answers until `heal`, and the storage lets other nodes have the lock."""
        hold = self._holder
        if hold is None:
            return
        self._world.log(f"the cluster lock hangs for n{hold.node.pnn}")
        self._cut_off.add(hold.node.pnn)
        self._stall()

        def free() -> None:
            if self._holder is hold and hold.node.pnn in self._cut_off:
                self._world.log(f"n{hold.node.pnn} loses the cluster lock, and does not know it")
                self._holder, self._unaware_holder = None, hold
                self._hung.append(lambda: self._notify(hold, inputs.LockLost(hold.attempt, "it was evicted")))

        self._world.later(EVICTED_S, free)

    def refuse(self) -> None:
        """Every attempt fails until `heal`."""
        self._world.log("the cluster lock fails")
        self._refuses = True

    def unmount(self, node: Machine) -> None:
        """From now on the node locks a file on its own disk.

        If it held the cluster lock, it notices the loss.
        """
        self._world.log(f"n{node.pnn} has no cluster file system")
        self._wrong_locks[node.pnn] = f"disk of n{node.pnn}"
        if self._holder is not None and self._holder.node is node:
            self.lose()

    def rename(self, node: Machine) -> None:
        """From now on the node has another name for the lock file."""
        self._world.log(f"n{node.pnn} has another name for the lock")
        self._wrong_locks[node.pnn] = OTHER_NAME
        if self._holder is not None and self._holder.node is node:
            self.lose()

    def restore_shared_lock(self) -> None:
        """All nodes have the same lock again. The mount hides a locked file on a local disk."""
        self._wrong_locks.clear()
        hidden = {name: hold for name, hold in self._wrong_lock_holders.items() if name != OTHER_NAME}

        def notice() -> None:
            for name, hold in hidden.items():
                if self._wrong_lock_holders.get(name) is hold:
                    del self._wrong_lock_holders[name]
                    self._notify(hold, inputs.LockLost(hold.attempt, "it is another file now"))

        if hidden:
            self._world.later(REPLACED_S, notice)

    def heal(self) -> None:
        """The storage works again, and helpers that hung continue."""
        self._hangs = self._refuses = self._is_slow = False
        self._cut_off.clear()
        hung, self._hung = self._hung, []
        for callback in hung:
            callback()

    # -- internals ------------------------------------------------------------------------------

    def _stall(self) -> None:
        """Tell the holder if it still gets no answers after STALLED_S, and when it gets them again."""
        hold = self._holder

        def report_stall() -> None:
            if hold is not None and (self._hangs or hold.node.pnn in self._cut_off):
                self._notify(hold, inputs.LockStalled(hold.attempt, is_stalled=True))
                self._hung.append(lambda: report_resumed(hold))

        def report_resumed(hold: _Attempt) -> None:
            if self._holder is hold:
                self._notify(hold, inputs.LockStalled(hold.attempt, is_stalled=False))

        self._world.later(STALLED_S, report_stall)

    def _decide(self, hold: _Attempt) -> None:
        if (hold.node.pnn, hold.incarnation, hold.attempt) in self._dropped:
            return
        if self._hangs or hold.node.pnn in self._cut_off:
            self._hung.append(lambda: self._decide(hold))
            return
        if not hold.node.is_running(hold.incarnation):
            return
        disk = ""
        if (name := self._wrong_locks.get(hold.node.pnn)) is not None:
            disk, self.is_reliable = "" if name == OTHER_NAME else name, False
            outcome = LockOutcome.CONTENDED if name in self._wrong_lock_holders else LockOutcome.HELD
            if outcome is LockOutcome.HELD and not hold.probe_only:
                self._wrong_lock_holders[name] = hold
        elif self._refuses:
            outcome = LockOutcome.ERROR
        elif self._holder is None:
            if not hold.probe_only:
                self._holder = hold
            outcome = LockOutcome.HELD
        else:
            outcome = LockOutcome.CONTENDED
        value = self._value if name is None else None
        self._notify(hold, inputs.LockAnswered(hold.attempt, outcome, outcome.value, disk, value))

    def _notify(self, hold: _Attempt, event: inputs.Input) -> None:
        if hold.node.is_running(hold.incarnation):
            hold.node.later(0.0, lambda: self._deliver(hold, event))

    def _deliver(self, hold: _Attempt, event: inputs.Input) -> None:
        if isinstance(event, inputs.LockLost) and self._unaware_holder is hold:
            self._unaware_holder = None
        hold.node.step(event)
