# SPDX-License-Identifier: GPL-3.0-or-later
"""The requests that a recovery sends to nodes. Every node has to answer in time, and without an error."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from types import MappingProxyType
from typing import Final, TypeVar

from ctdbpy.core.membership.flag_reasons import BanCause
from ctdbpy.core.messaging.requests import ControlReply, refuse
from ctdbpy.core.messaging.routing import DISCONNECTED, NOT_CONNECTED, TIMED_OUT, ControlRouter
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.progress import with_work_timeout
from ctdbpy.core.state import State
from ctdbpy.errors import NO_SPACE, READ_ONLY, ProtocolError
from ctdbpy.wire.codecs import Codec
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import srvid_of_recovery

N = TypeVar("N")
#: A control and its data.
Step = tuple[Control, bytes]
_DISCONNECT_ERRORS: Final = (DISCONNECTED, NOT_CONNECTED)
#: A node may refuse these because of something that the leader does not know yet. That is not its fault.
_MAY_BE_REFUSED: Final = (Control.SETVNNMAP, Control.SET_RECMODE, Control.DB_THAW)

_NO_TIMEOUTS: Final[Mapping[int, float]] = MappingProxyType({})


class RecoveryError(Exception):
    """A step of a recovery has failed. The recovery has to be repeated.

    pnn: the node that caused it, None if no node did.
    timed_out: that node did not answer in time. Otherwise it answered with an error.
    is_node_fault: that node will probably fail again.
    """

    def __init__(
        self, text: str, pnn: int | None = None, *, timed_out: bool = False, is_node_fault: bool = True
    ) -> None:
        super().__init__(text)
        self.pnn = pnn
        self.timed_out = timed_out
        self.is_node_fault = is_node_fault
        #: All nodes at which the step failed.
        self.nodes = {pnn}
        #: The disk of that node is full or read-only.
        self.is_disk_error = any(marker in text.lower() for marker in (NO_SPACE, READ_ONLY))
        self.cause = BanCause.DISK if self.is_disk_error else BanCause.FAILURES


class RecoverySuperseded(RecoveryError):
    """Another recovery is needed, so this one is aborted. No node is to blame for that."""


class ControlRound:
    """Sends the requests of one recovery, and makes the srvids that only this recovery uses."""

    def __init__(
        self,
        state: State,
        runner: Runner,
        routing: ControlRouter,
        generation: int,
        timeouts: Mapping[int, float] = _NO_TIMEOUTS,
        *,
        channel: int = 0,
        members: Collection[int] = (),
    ) -> None:
        """timeouts: by pnn, the timeout for one step on that node, if it is shorter than RecoverTimeout.

        channel: for requests outside a recovery, a counter that keeps their srvids apart.
        members: nodes whose timeouts count only time without progress. Other nodes have to answer in time.
        """
        self.state = state
        self.runner = runner
        self._routing = routing
        self._timeouts = timeouts
        self._members = members
        # Other leaders and other recoveries use other srvids, so their late messages are not received here.
        self._first_srvid = (state.pnn & 0xFF) << 24 | (generation & 0xFF) << 16
        self._last_srvid = 0x8000 + channel % 0x100 * 0x40 if channel else 0

    @property
    def timeout_s(self) -> float:
        """Timeout for one step."""
        return float(self.state.tunables.recover_timeout)

    async def call_all(
        self,
        nodes: Sequence[int],
        opcode: Control,
        data: bytes = b"",
        *,
        flags: int = 0,
        is_count: bool = False,
    ) -> Mapping[int, ControlReply]:
        """Send the same request to several nodes, and return their replies. Raises RecoveryError.

        is_count: a positive status is a number, not an error.
        """
        answers = {pnn: self._call(pnn, opcode, data, flags) for pnn in nodes}
        replies = {pnn: await answer for pnn, answer in answers.items()}
        failures: list[RecoveryError] = []
        for pnn, reply in replies.items():
            try:
                if not (is_count and reply.status >= 0):
                    _check(pnn, opcode, reply)
            except RecoveryError as failure:
                failures.append(failure)
        if failures:
            failures[0].nodes = {failure.pnn for failure in failures}
            raise failures[0]
        return replies

    async def call(self, pnn: int, opcode: Control, data: bytes) -> ControlReply:
        """Send a request to one node. Raises RecoveryError."""
        return (await self.call_all([pnn], opcode, data))[pnn]

    async def call_in_order(self, pnn: int, steps: Sequence[Step], *, pipelined: bool) -> list[ControlReply]:
        """Send several requests that depend on each other to one node. Raises RecoveryError.

        pipelined: do not wait for one reply before the next request. This works with ctdbpy nodes, as they
        handle requests for one database in order (`Freezes.run_in_order`).
        """
        replies = []
        pending = [self._call(pnn, *step) for step in steps] if pipelined else []
        for number, step in enumerate(steps):
            reply = await (pending[number] if pipelined else self._call(pnn, *step))
            _check(pnn, step[0], reply)
            replies.append(reply)
        return replies

    def listen(self, handler: Callable[[int, bytes], None]) -> int:
        """Receive messages for a new srvid, and return that."""
        srvid = self.new_srvid()
        self.state.listen(srvid, handler)
        return srvid

    def new_srvid(self) -> int:
        """A new srvid, on which other nodes will receive messages."""
        self._last_srvid += 1
        return srvid_of_recovery(self._first_srvid + self._last_srvid)

    def node_timeout_s(self, pnn: int) -> float:
        """Timeout for one step on node `pnn`."""
        if pnn == self.state.pnn:
            return self.timeout_s
        return min(self.timeout_s, self._timeouts.get(pnn, self.timeout_s))

    def limit(self, promise: Promise[N], pnn: int, default: N) -> Promise[N]:
        """Give the promise the value `default` if a step on node `pnn` times out."""
        if pnn in self._members:
            return with_work_timeout(self.state, self.runner, promise, self.node_timeout_s(pnn), default)
        return self.runner.with_timeout(promise, self.node_timeout_s(pnn), default)

    def _call(self, pnn: int, opcode: Control, data: bytes, flags: int = 0) -> Promise[ControlReply]:
        timeout_s, is_work = self.node_timeout_s(pnn), pnn in self._members
        answer = self._routing.call(pnn, opcode, data, flags=flags, timeout_s=timeout_s, is_work=is_work)
        if pnn == self.state.pnn and opcode is Control.DB_FREEZE:
            # Controls for this node have no timeout, but a freeze waits for other programs.
            self.limit(answer, pnn, refuse(TIMED_OUT))
        return answer


def decode_reply(codec: Codec[N], reply: ControlReply, what: str, pnn: int) -> N:
    """Decode the data of a reply; `what` names it in the error text. Raises RecoveryError."""
    try:
        return codec.unpack(reply.data)
    except ProtocolError as error:
        raise RecoveryError(f"node {pnn} did not report {what}: {error}", pnn) from error


def _check(pnn: int, opcode: Control, reply: ControlReply) -> None:
    if not reply.is_good:
        text = f"{opcode.name} on node {pnn}: {reply.error or f'status {reply.status}'}"
        # A node that has disconnected is not to blame; the next recovery leaves it out.
        timed_out = reply.error == TIMED_OUT
        raise RecoveryError(
            text,
            None if reply.error in _DISCONNECT_ERRORS else pnn,
            timed_out=timed_out,
            is_node_fault=timed_out or opcode not in _MAY_BE_REFUSED,
        )
