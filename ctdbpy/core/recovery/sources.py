# SPDX-License-Identifier: GPL-3.0-or-later
"""In a recovery: finds the one copy of a persistent or replicated database that all nodes get.

Each node saves its copy to a file if the winner lacks some of its commits. The leader does so for nodes that
have no histories.

Source: docs/decisions/024.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.records.ancestry import choose, compare, is_undecided
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.records.rosters import DataCondition, data_statuses, up_to_date
from ctdbpy.core.recovery.control_round import ControlRound, RecoveryError, decode_reply
from ctdbpy.core.state import State
from ctdbpy.errors import StoreError
from ctdbpy.wire.codecs import U32, U64, StructureCodec
from ctdbpy.wire.constants import LMASTER_ANY
from ctdbpy.wire.controls import Control
from ctdbpy.wire.histories import Content, Copy
from ctdbpy.wire.profiles import HISTORIES
from ctdbpy.wire.records import REC_BUFFER_HEADER
from ctdbpy.wire.structures import PullDbExt

#: The longest wait until a banned or stopped node, which may hang, describes its copy.
INACTIVE_TIMEOUT_S: Final = 2.0
#: The leader holds the copy of a node without histories in memory. A larger one is compared by its number.
BYTES_MAX: Final = 200 << 20
_COPY: Final = StructureCodec[Copy](Copy)


def has_histories(state: State, pnn: int) -> bool:
    """False if the node runs ctdbd."""
    return pnn == state.pnn or state.has_feature(pnn, HISTORIES)


class SourceSelector:
    """Asks the nodes of one recovery for their copies."""

    def __init__(
        self, controls: ControlRound, routing: ControlRouter, histories: Histories, nodes: Sequence[int]
    ) -> None:
        state = controls.state
        self._controls = controls
        self._routing = routing
        self._histories = histories
        self.with_histories = [pnn for pnn in nodes if has_histories(state, pnn)]
        self._without_histories = [pnn for pnn in nodes if pnn not in self.with_histories]
        #: Nodes without histories that have served together with this one until now.
        self._continuous_members = set(
            state.membership.admitted if state.membership.trusted_generations else ()
        )
        present = data_statuses(state)
        inactive = [pnn for pnn, each in present.items() if pnn not in nodes and each.roster]
        last = up_to_date(present)
        if holders := last.intersection(nodes):
            # A recovery that never ended has left no roster, but may have had commits without these members.
            is_cold_start = all(present[pnn].condition is not DataCondition.RUNNING for pnn in holders)
            inactive = [pnn for pnn in inactive if is_cold_start and pnn in last]
        #: Banned or stopped nodes that may have commits which no member has.
        self._inactive = inactive
        #: The databases of which each member keeps its own copy, whichever `choose` has returned.
        self.undecided: set[int] = set()

    async def inactive_dbmaps(self) -> dict[int, ControlReply]:
        """By pnn: the databases of banned or stopped nodes that may have the best copies.

        Members with empty disks know of no database, and would otherwise recreate each one.
        """
        call = partial(self._routing.call, opcode=Control.GET_DBMAP, timeout_s=INACTIVE_TIMEOUT_S)
        answers = {pnn: call(pnn) for pnn in self._inactive}
        return {pnn: reply for pnn, answer in answers.items() if (reply := await answer).is_good}

    async def choose(self, db_id: int) -> tuple[int, Copy]:
        """The node whose copy wins, and that copy. The database is in a transaction. Raises RecoveryError."""
        controls, packed_id = self._controls, U32.pack(db_id)
        inactive_calls = {
            pnn: self._routing.call(pnn, Control.GET_COPY, packed_id, timeout_s=INACTIVE_TIMEOUT_S)
            for pnn in self._inactive
        }
        copies = {
            pnn: _decode_copy(pnn, reply)
            for pnn, reply in (
                await controls.call_all(self.with_histories, Control.GET_COPY, packed_id)
            ).items()
        }
        for pnn, answer in inactive_calls.items():
            if (reply := await answer).is_good:
                copies[pnn] = _decode_copy(pnn, reply)
        pulled = {}
        for pnn, reply in (
            await controls.call_all(self._without_histories, Control.GET_DB_SEQNUM, U64.pack(db_id))
        ).items():
            seqnum = decode_reply(U64, reply, "its sequence number", pnn)
            own = copies[controls.state.pnn]
            is_member = pnn in self._continuous_members
            if is_member and not own.is_damaged and abs(seqnum - own.content.number) <= 1:
                # It differs by a commit at most, which was not acknowledged.
                continue
            pulled[pnn] = await self._pull(pnn, db_id)
            copies[pnn] = Copy(
                await self._content(db_id, seqnum, pulled[pnn]), is_complete=is_member and own.is_damaged
            )
        best = choose(copies, [pnn for pnn in copies if has_histories(controls.state, pnn)])
        all_can_wait = not self._without_histories
        if all_can_wait and len(copies) == len(self.with_histories) and is_undecided(copies.values()):
            self.undecided.add(db_id)
        for pnn, records in pulled.items():
            await self._keep_if_lost(db_id, pnn, copies[pnn], copies[best], records)
        return best, copies[best]

    async def describe(self, pnn: int, db_id: int) -> Copy:
        """The copy of one more node. Raises RecoveryError."""
        return _decode_copy(pnn, await self._controls.call(pnn, Control.GET_COPY, U32.pack(db_id)))

    async def _pull(self, pnn: int, db_id: int) -> bytes:
        """All records of a node as one rec_buffer; b"" if they are too many. Raises RecoveryError."""
        controls = self._controls
        parts: list[bytes] = []
        count = size = 0

        def on_buffer(_pnn: int, buffer: bytes) -> None:
            nonlocal count, size
            size += len(buffer)
            if len(buffer) >= REC_BUFFER_HEADER.size and size <= BYTES_MAX:
                count += REC_BUFFER_HEADER.unpack_from(buffer)[1]
                parts.append(buffer[REC_BUFFER_HEADER.size :])

        srvid = controls.listen(on_buffer)
        try:
            # A node sends the records before its answer.
            request = PullDbExt(db_id, LMASTER_ANY, srvid).pack()
            reply = await controls.call(pnn, Control.DB_PULL, request)
        finally:
            controls.state.unlisten(srvid)
        if size > BYTES_MAX:
            return b""
        if count != (expected := decode_reply(U32, reply, "its number of records", pnn)):
            raise RecoveryError(f"DB_PULL from node {pnn}: {count} of {expected} records arrived", pnn)
        return b"".join([REC_BUFFER_HEADER.pack(db_id, count), *parts])

    async def _content(self, db_id: int, seqnum: int, records: bytes) -> Content:
        if not records:
            return Content(seqnum, 1)
        state = self._controls.state
        try:
            return replace(await self._histories.read_content(state.databases[db_id], records), number=seqnum)
        except StoreError as error:
            raise RecoveryError(str(error), state.pnn) from error

    async def _keep_if_lost(self, db_id: int, pnn: int, copy: Copy, winner: Copy, records: bytes) -> None:
        state, relation = self._controls.state, compare(copy, winner)
        # Without any history, fall back on the sequence numbers.
        seems_outdated = not winner.history.epochs and copy.content.number < winner.content.number
        if relation.is_loss and records and copy.content != winner.content and not seems_outdated:
            try:
                await self._histories.keep_copy(state.databases[db_id], pnn, copy.content, relation, records)
            except StoreError as error:
                raise RecoveryError(str(error), state.pnn) from error


def _decode_copy(pnn: int, reply: ControlReply) -> Copy:
    return decode_reply(_COPY, reply, "its copy", pnn)
