# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster as seen by a client: node flags, the leader, and requests that wait for their effect."""

from __future__ import annotations

import errno
import os
import struct
import time
from collections.abc import Callable, Collection, Iterable
from typing import Final, TypeVar

from ctdbpy.client.connection import Connection, Refused, TimeUp, answer_of
from ctdbpy.client.names import format_pnns, no_such_node, node_names
from ctdbpy.errors import ClientError
from ctdbpy.wire import srvids
from ctdbpy.wire.constants import BROADCAST_CONNECTED, INVALID_GENERATION, UNKNOWN_PNN, NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.nodes import DisableMessage, NodeEntry, NodeMap, SrvidMessage, VnnMap

#: The retry interval for an unanswered takeover run request.
ROUND_S: Final = 10.0
#: The polling interval, in case a change notification is lost.
LOOK_S: Final = 0.25

#: The retry delay after a node has refused a request during a recovery.
REFUSED_S: Final = 0.2

_U32: Final = struct.Struct("=I")
_I32: Final = struct.Struct("=i")

_T = TypeVar("_T")

#: Called with a description of each new condition that the client waits for.
Progress = Callable[[str], None]


def silent(_what: str) -> None:
    """Ignore progress."""


class Cluster:
    """Requests that concern more than one node, over one connection.

    `limit_s` limits each wait for a change in the cluster, such as the end of a recovery.
    `requester` is the name of the API's caller, and "" for a local program.
    `announce` shows a warning while a command runs. Without it, such a warning is a part of the answer.
    """

    def __init__(
        self,
        connection: Connection,
        *,
        limit_s: float = 120.0,
        progress: Progress = silent,
        requester: str = "",
        announce: Progress | None = None,
    ) -> None:
        self.requester = requester
        self.announce = announce
        self.connection = connection
        self.limit_s = limit_s
        self.progress = progress
        self._leader: int | None = None
        self._is_subscribed_to_leader = False
        self._srvid = srvids.SRVID_TOOL_RANGE | 1 << 48 | (os.getpid() & 0xFFFF) << 16
        self._is_subscribed_to_changes = False

    # -- queries -------------------------------------------------------------------

    def nodes(self) -> tuple[NodeEntry, ...]:
        """All nodes that this node's daemon knows, deleted ones included."""
        found: NodeMap = self.connection.ask(Control.GET_NODEMAP)
        return found.nodes

    def node(self, pnn: int) -> NodeEntry:
        """One node. Raises ClientError if it does not exist; the text lists the existing nodes."""
        nodes = [each for each in self.nodes() if not each.flags & NodeFlag.DELETED]
        for each in nodes:
            if each.pnn == pnn:
                return each
        raise no_such_node(pnn, (each.pnn for each in nodes), node_names(self.connection))

    def listen_for_leader(self) -> None:
        """Subscribe to the leader's broadcasts. It sends one each second."""
        if not self._is_subscribed_to_leader:
            self.connection.listen(srvids.SRVID_LEADER)
            self._is_subscribed_to_leader = True

    def leader(self, wait_s: float) -> int | None:
        """The leader's pnn, None if no node announces itself as leader within `wait_s`."""
        known: int | None = self.connection.try_ask(Control.GET_LEADER)
        if known not in (None, UNKNOWN_PNN):
            return known
        self.listen_for_leader()
        deadline = time.monotonic() + wait_s
        while True:
            # Read all messages that have arrived already: the last one is valid.
            left = deadline - time.monotonic() if self._leader is None else 0.0
            message = self.connection.message_to(srvids.SRVID_LEADER, timeout_s=max(0.0, left))
            if message is None:
                return self._leader
            if len(message.data) >= _U32.size:
                (pnn,) = _U32.unpack_from(message.data)
                self._leader = None if pnn == UNKNOWN_PNN else pnn

    def wait_for_leader(self) -> int:
        """Wait until this node has a link to the leader. Others may name it earlier. Raises TimeUp."""

        def reachable() -> int | None:
            leader = self.leader(0.0)
            return leader if leader in connected(self.nodes()) else None

        return self.until("this node reaches a leader", reachable)

    def generation(self) -> int:
        """The current generation. Waits for the end of a recovery. Raises TimeUp."""
        return self.until("recovery is over", self._stable_generation)

    def _stable_generation(self) -> int | None:
        leader = self.leader(LOOK_S)
        if leader is None:
            return None
        replies = self.connection.controls(Control.GET_RECMODE, nodes=[leader])
        if leader not in replies or replies[leader].status != RecoveryMode.NORMAL:
            return None
        vnnmap: VnnMap = self.connection.ask(Control.GETVNNMAP, destnode=leader)
        return None if vnnmap.generation == INVALID_GENERATION else vnnmap.generation

    def wait_healthy(self) -> None:
        """Wait until all nodes are healthy, and no recovery runs. Raises TimeUp."""

        def all_healthy() -> int | None:
            if any(node.flags & ~NodeFlag.DELETED for node in self.nodes()):
                return None
            return self._stable_generation()

        self.until("all nodes are healthy", all_healthy)

    # -- requests --------------------------------------------------------------------

    def wait_for_flags(self, pnn: int, flags: NodeFlag, *, are_set: bool) -> None:
        """Wait until this node's daemon sees one of these flags on a node, or none of them. Raises TimeUp."""

        def flags_match() -> bool | None:
            return bool(self.node(pnn).flags & flags) is are_set or None

        what = f"node {pnn} is {'' if are_set else 'no longer '}{_format_flags(flags)}"
        self.until(what, flags_match)

    def recover(self, destnode: int) -> None:
        """Start a recovery of the databases, and wait for its end. Raises TimeUp, Refused."""
        before = self.generation()
        self.connection.ask(Control.SET_RECMODE, RecoveryMode.ACTIVE, destnode=destnode)

        def is_over() -> bool | None:
            after = self._stable_generation()
            return None if after is None or after == before else True

        self.until("the recovery is over", is_over)

    def take_over(self, kind: int = srvids.SRVID_TAKEOVER_RUN) -> None:
        """Have the leader distribute the public addresses, and wait for the result. Raises ClientError.

        kind: SRVID_TAKEOVER_RUN or SRVID_FAILBACK_NOW.
        """
        srvid = self.next_srvid()
        self.connection.listen(srvid)
        request = SrvidMessage(self.connection.pnn, srvid).pack()
        deadline = time.monotonic() + self.limit_s
        self.progress("the addresses are distributed")
        while True:
            self.connection.message(BROADCAST_CONNECTED, kind, request)
            left = deadline - time.monotonic()
            reply = self.connection.message_to(srvid, timeout_s=min(left, ROUND_S))
            if reply is not None and len(reply.data) == _I32.size:
                (status,) = _I32.unpack(reply.data)
                if status < 0:
                    raise ClientError("cannot distribute the addresses: the takeover run failed")
                return
            if time.monotonic() >= deadline:
                raise TimeUp("cannot distribute the addresses: no leader has done so in time")

    def hold_up(self, kind: int, nodes: Collection[int], seconds: int) -> None:
        """Disable recoveries or takeover runs on nodes for some seconds. 0 enables them again.

        kind: SRVID_DISABLE_RECOVERIES or SRVID_DISABLE_TAKEOVER_RUNS.
        Raises ClientError if a node refuses or does not answer in time.
        """
        assert kind in (srvids.SRVID_DISABLE_RECOVERIES, srvids.SRVID_DISABLE_TAKEOVER_RUNS)
        what = "recoveries" if kind == srvids.SRVID_DISABLE_RECOVERIES else "takeover runs"
        verb = "disable" if seconds else "enable"
        srvid = self.next_srvid()
        self.connection.listen(srvid)
        request = DisableMessage(self.connection.pnn, srvid, seconds).pack()
        waiting = set(nodes)
        deadline = time.monotonic() + self.connection.timeout_s
        refusal = 0
        while waiting:
            # A refusal does not say which node sent it, so ask all remaining nodes again. They may agree
            # soon, because recoveries are short.
            for pnn in waiting:
                self.connection.message(pnn, kind, request)
            answers = len(waiting)
            while answers and waiting:
                left = deadline - time.monotonic()
                reply = self.connection.message_to(srvid, timeout_s=max(0.0, left))
                if reply is None:
                    if refusal:
                        break
                    raise TimeUp(f"cannot {verb} {what}: no answer from node {format_pnns(waiting)}")
                if len(reply.data) != _I32.size:
                    continue
                answers -= 1
                (pnn,) = _I32.unpack(reply.data)
                if pnn >= 0:
                    waiting.discard(pnn)
                elif pnn != -errno.EAGAIN:
                    raise ClientError(f"cannot {verb} {what}: a node refuses: {os.strerror(-pnn)}")
                else:
                    refusal = pnn
            if waiting and time.monotonic() + REFUSED_S >= deadline:
                raise TimeUp(f"cannot {verb} {what}: a recovery is under way and does not end; try again")
            if waiting:
                self._subscribe_to_changes()
                self.connection.message_to(srvids.SRVID_RECONFIGURE, timeout_s=REFUSED_S)

    def everywhere(self, opcode: Control, value: object, nodes: Collection[int]) -> dict[int, object]:
        """Send a control to several nodes. Returns the decoded replies by pnn.

        Raises ClientError if a node refuses or does not answer; the text names the nodes.
        """
        replies = self.connection.controls(opcode, value, nodes=nodes)
        silent_nodes = set(nodes) - set(replies)
        if silent_nodes:
            raise TimeUp(f"cannot do {opcode.name} on node {format_pnns(silent_nodes)}: no answer in time")
        answers: dict[int, object] = {}
        refusals: dict[str, list[int]] = {}
        status = 0
        for pnn, reply in replies.items():
            try:
                answers[pnn] = answer_of(opcode, reply)
            except Refused as error:
                refusals.setdefault(reply.error or f"status {reply.status}", []).append(pnn)
                status = error.status
        if refusals:
            details = "; ".join(f"node {format_pnns(pnns)}: {reason}" for reason, pnns in refusals.items())
            raise Refused(f"cannot do {opcode.name}: {details}", status)
        return answers

    def next_srvid(self) -> int:
        """A new srvid for the answers to one request."""
        self._srvid += 1
        return self._srvid

    def _subscribe_to_changes(self) -> None:
        if not self._is_subscribed_to_changes:
            for srvid in (srvids.SRVID_SET_NODE_FLAGS, srvids.SRVID_RECONFIGURE):
                self.connection.listen(srvid)
            self._is_subscribed_to_changes = True

    def until(self, what: str, look: Callable[[], _T | None], interval_s: float = LOOK_S) -> _T:
        """Poll `look` until it returns a value: after each change notification, and every `interval_s`."""
        self._subscribe_to_changes()
        deadline = time.monotonic() + self.limit_s
        self.progress(what)
        while (found := look()) is None:
            left = deadline - time.monotonic()
            if left <= 0:
                raise TimeUp(f"cannot wait any longer until {what}: {self.limit_s:g} s are over")
            self.connection.message_to(
                srvids.SRVID_SET_NODE_FLAGS, srvids.SRVID_RECONFIGURE, timeout_s=min(left, interval_s)
            )
        return found


def connected(nodes: Iterable[NodeEntry]) -> list[int]:
    """Numbers of the nodes that can be reached."""
    return [each.pnn for each in nodes if not each.flags & (NodeFlag.DISCONNECTED | NodeFlag.DELETED)]


def active(nodes: Iterable[NodeEntry], *, without: int = UNKNOWN_PNN) -> list[int]:
    """Numbers of the active nodes: connected, and neither banned nor stopped."""
    return [each.pnn for each in nodes if not each.flags & NodeFlag.INACTIVE and each.pnn != without]


def absent(nodes: Iterable[NodeEntry]) -> list[int]:
    """Numbers of the nodes that are disconnected, stopped or banned."""
    return [
        each.pnn for each in nodes if each.flags & NodeFlag.INACTIVE and not each.flags & NodeFlag.DELETED
    ]


def process_exists(connection: Connection, pnn: int, pid: int) -> bool:
    """Whether a process is a client of a node's daemon. False if that node cannot be reached."""
    return connection.control(Control.PROCESS_EXISTS, pid, destnode=pnn).status == 0


def _format_flags(flags: NodeFlag) -> str:
    words = {
        NodeFlag.PERMANENTLY_DISABLED: "disabled",
        NodeFlag.STOPPED: "stopped",
        NodeFlag.BANNED: "banned",
    }
    return " or ".join(word for flag, word in words.items() if flags & flag)
