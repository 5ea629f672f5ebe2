# SPDX-License-Identifier: GPL-3.0-or-later
"""In a recovery: finds the one copy of a persistent or replicated database that all nodes get.

Each node saves its copy to a file if the winner lacks some of its commits. The leader does so for nodes that
have no histories.

Source: docs/decisions/024.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from ctdbpy.core.membership.profiles import HISTORIES
from ctdbpy.core.messaging.requests import Reply
from ctdbpy.core.messaging.routing import Routing
from ctdbpy.core.records.ancestry import choose, compare
from ctdbpy.core.records.histories import Histories
from ctdbpy.core.records.rosters import Standing, holdings, up_to_date
from ctdbpy.core.recovery.control_round import ControlRound, Failed, decode_reply
from ctdbpy.core.state import State
from ctdbpy.errors import StoreError
from ctdbpy.wire.codecs import U32, U64, StructureCodec
from ctdbpy.wire.constants import LMASTER_ANY
from ctdbpy.wire.controls import Control
from ctdbpy.wire.histories import Content, Copy
from ctdbpy.wire.structures import PullDbExt

#: The longest wait until a banned or stopped node, which may hang, describes its copy.
INACTIVE_S: Final = 2.0
#: The leader holds the copy of a node without histories in memory. A larger one is compared by its number.
BYTES_MAX: Final = 200 << 20
_BUFFER_HEAD: Final = struct.Struct("=II")
_COPY: Final = StructureCodec[Copy](Copy)


def has_histories(state: State, pnn: int) -> bool:
    """False if the node runs ctdbd or an earlier release."""
    return pnn == state.pnn or (pnn in state.profiles and HISTORIES in state.profiles[pnn].features)


class Sources:
    """Asks the nodes of one recovery for their copies."""

    def __init__(
        self, asking: ControlRound, routing: Routing, histories: Histories, nodes: Sequence[int]
    ) -> None:
        state = asking.state
        self._asking = asking
        self._routing = routing
        self._histories = histories
        self.ours = [pnn for pnn in nodes if has_histories(state, pnn)]
        self._others = [pnn for pnn in nodes if pnn not in self.ours]
        #: Nodes without histories that have served together with this one until now.
        self._fellows = set(state.membership.taken_in if state.membership.trusted_generations else ())
        present = holdings(state)
        inactive = [pnn for pnn, each in present.items() if pnn not in nodes and each.roster]
        last = up_to_date(present)
        if holders := last.intersection(nodes):
            # A recovery that never ended has left no roster, but may have had commits without these members.
            is_start = all(present[pnn].standing is not Standing.RUNNING for pnn in holders)
            inactive = [pnn for pnn in inactive if is_start and pnn in last]
        #: Banned or stopped nodes that may have commits which no member has.
        self._inactive = inactive

    async def maps_of_inactive(self) -> dict[int, Reply]:
        """By pnn: the databases of banned or stopped nodes that may have the best copies.

        Members with empty disks know of no database, and would otherwise recreate each one.
        """
        call = partial(self._routing.call, opcode=Control.GET_DBMAP, timeout_s=INACTIVE_S)
        answers = {pnn: call(pnn) for pnn in self._inactive}
        return {pnn: reply for pnn, answer in answers.items() if (reply := await answer).is_good}

    async def choose(self, db_id: int) -> tuple[int, Copy]:
        """The node whose copy wins, and that copy. The database is in a transaction. Raises RecoveryError."""
        asking, number = self._asking, U32.pack(db_id)
        beside = {
            pnn: self._routing.call(pnn, Control.GET_COPY, number, timeout_s=INACTIVE_S)
            for pnn in self._inactive
        }
        copies = {
            pnn: _copy(pnn, reply)
            for pnn, reply in (await asking.all(self.ours, Control.GET_COPY, number)).items()
        }
        for pnn, answer in beside.items():
            if (reply := await answer).is_good:
                copies[pnn] = _copy(pnn, reply)
        pulled = {}
        for pnn, reply in (await asking.all(self._others, Control.GET_DB_SEQNUM, U64.pack(db_id))).items():
            seqnum = decode_reply(U64, reply, "its sequence number", pnn)
            own = copies[asking.state.pnn]
            if pnn in self._fellows and abs(seqnum - own.content.number) <= 1:
                # It differs by a commit at most, which was not acknowledged.
                continue
            pulled[pnn] = await self._pull(pnn, db_id)
            copies[pnn] = Copy(await self._content(db_id, seqnum, pulled[pnn]))
        best = choose(copies)
        for pnn, records in pulled.items():
            await self._keep_if_lost(db_id, pnn, copies[pnn], copies[best], records)
        return best, copies[best]

    async def describe(self, pnn: int, db_id: int) -> Copy:
        """The copy of one more node. Raises RecoveryError."""
        return _copy(pnn, (await self._asking.all([pnn], Control.GET_COPY, U32.pack(db_id)))[pnn])

    async def _pull(self, pnn: int, db_id: int) -> bytes:
        """All records of a node as one rec_buffer; b"" if they are too many. Raises RecoveryError."""
        asking = self._asking
        parts: list[bytes] = []
        count = size = 0

        def arrived(_pnn: int, buffer: bytes) -> None:
            nonlocal count, size
            size += len(buffer)
            if len(buffer) >= _BUFFER_HEAD.size and size <= BYTES_MAX:
                count += _BUFFER_HEAD.unpack_from(buffer)[1]
                parts.append(buffer[_BUFFER_HEAD.size :])

        srvid = asking.listen(arrived)
        try:
            # A node sends the records before its answer.
            request = PullDbExt(db_id, LMASTER_ANY, srvid).pack()
            reply = (await asking.all([pnn], Control.DB_PULL, request))[pnn]
        finally:
            asking.end(srvid)
        if size > BYTES_MAX:
            return b""
        if count != (expected := decode_reply(U32, reply, "its number of records", pnn)):
            raise Failed(f"DB_PULL from node {pnn}: {count} of {expected} records arrived", pnn)
        return b"".join([_BUFFER_HEAD.pack(db_id, count), *parts])

    async def _content(self, db_id: int, seqnum: int, records: bytes) -> Content:
        if not records:
            return Content(seqnum, 1)
        state = self._asking.state
        try:
            return replace(await self._histories.read_content(state.databases[db_id], records), number=seqnum)
        except StoreError as error:
            raise Failed(str(error), state.pnn) from error

    async def _keep_if_lost(self, db_id: int, pnn: int, copy: Copy, winner: Copy, records: bytes) -> None:
        state, relation = self._asking.state, compare(copy, winner)
        # Without any history, fall back on the sequence numbers.
        seems_outdated = not winner.history.epochs and copy.content.number < winner.content.number
        if relation.is_loss and records and copy.content != winner.content and not seems_outdated:
            try:
                await self._histories.keep(state.databases[db_id], pnn, copy.content, relation, records)
            except StoreError as error:
                raise Failed(str(error), state.pnn) from error


def _copy(pnn: int, reply: Reply) -> Copy:
    return decode_reply(_COPY, reply, "its copy", pnn)
