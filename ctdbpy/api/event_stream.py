# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster's events as one stream, which a client can start on one node and resume on another.

Each daemon numbers its own events. Every API server polls all daemons and logs the events in arrival order.
When a node leaves or joins, the API servers exchange its events. So all of them have the last events of a
node that lost power.

Source: docs/decisions/014-events-by-node-and-number.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import replace
from typing import Final

from ctdbpy.admin.commands.answers import with_names
from ctdbpy.admin.commands.reasons import Event, event_of
from ctdbpy.api.event_positions import parse_position, position_text
from ctdbpy.client.aio import Connection
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.tasks import until_one_ends
from ctdbpy.errors import ClientError, ProtocolError
from ctdbpy.wire.constants import BROADCAST_CONNECTED, NodeFlag
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.packets import ReqMessage
from ctdbpy.wire.srvids import SRVID_EVENTS_ASKED, SRVID_EVENTS_TOLD
from ctdbpy.wire.structures import EventsWanted, NodeEvent, NodeEvents, NodeMap, Profiles

log = logging.getLogger("ctdbpy.api")

#: The log keeps this many events of all nodes together, some 5 MB.
EVENTS_MAX: Final = 10_000
#: How long a daemon may wait for a new event, and how much longer its answer may take.
_WAIT_MS: Final = 5_000
_ANSWER_S: Final = 5.0
#: Interval for trying again after an error, and for looking for new nodes.
_RETRY_S: Final = 0.5
#: How many times to sync with peers after a node leaves or joins. They may lack events at first.
_ASKS: Final = 3
_LOOK_S: Final = 5.0
#: A sync is complete when no peer has sent anything for this long.
_QUIET_S: Final = 0.2
_ANSWERS_S: Final = 2.0
_MESSAGE_EVENTS_MAX: Final = 200


class EventsLost(ClientError):
    """Events after the given position are no longer kept."""


class History:
    """The events of all nodes. `run` has to run while they are read."""

    def __init__(self, socket: str) -> None:
        self._socket = socket
        self._events: list[NodeEvent] = []
        #: How many events were dropped from the front of the list.
        self._dropped = 0
        #: By node: the highest number that has arrived, and the highest one that was discarded.
        self._seen: dict[int, int] = {}
        self._lost: dict[int, int] = {}
        self._names: Mapping[int, str] = {}
        self._news = asyncio.Event()
        self._is_complete = asyncio.Event()
        #: Events received from peers during the current sync.
        self._told: list[NodeEvent] = []
        #: The peers that have replied during the current sync.
        self._answered: set[int] = set()
        self._asking = asyncio.Lock()

    # -- for readers ----------------------------------------------------------------------------------

    @property
    def position(self) -> str:
        """The position after the last event that is known now."""
        return position_text(self._seen)

    async def begin(self, after: str = "", *, only_new: bool = False) -> str:
        """The position at which a new stream begins. Raises ClientError if `after` is invalid.

        only_new: Without `after`, begin with the next event, not with the oldest one.
        """
        parse_position(after)
        await self._is_complete.wait()
        if after:
            return after
        return self.position if only_new else position_text(self._floor())

    def _floor(self) -> dict[int, int]:
        """The position before the oldest event that is kept. It names all nodes, to detect later gaps."""
        return {node: self._lost.get(node, 0) for node in self._seen}

    async def events(self, after: str | None = None) -> AsyncIterator[Event]:
        """Events of all nodes, then new ones as they happen. Each arrives once, and none is missing.

        after: The `position` of the last received event, from any node. Without it, the stream
        begins with the oldest event that is kept.

        Raises EventsLost if events after that position are no longer kept, ClientError if it is invalid.
        """
        seen = dict(parse_position(after or ""))
        await self._is_complete.wait()
        seen = seen or self._floor()
        for node, number in seen.items():
            if number < self._lost.get(node, 0):
                raise self._gone()
        at = self._dropped
        while True:
            news = self._news
            while at < self._dropped + len(self._events):
                if at < self._dropped:
                    raise self._gone()
                told = self._events[at - self._dropped]
                at += 1
                source = told.event.source
                if told.number > seen.get(source, 0):
                    if 0 < seen.get(source, 0) < self._lost.get(source, 0):
                        # This node was cut off from that one for so long that events are lost.
                        raise self._gone()
                    seen[source] = told.number
                    event = replace(event_of(told.event), number=told.number, position=position_text(seen))
                    yield with_names(event, self._names)
            await news.wait()

    @staticmethod
    def _gone() -> EventsLost:
        return EventsLost(
            f"cannot go on after this event: only the last {EVENTS_MAX} are kept; begin without a position"
        )

    # -- collecting -----------------------------------------------------------------------------------

    async def run(self) -> None:
        """Collect events until cancelled. If the daemon of this node exits, reconnect."""
        problem = ""
        while True:
            try:
                async with await Connection.open(self._socket) as daemon:
                    problem = ""
                    await self._collect(daemon)
            except (ClientError, ProtocolError) as error:
                if str(error) != problem:
                    problem = str(error)
                    log.warning("no new events: %s", problem)
            await asyncio.sleep(_RETRY_S)

    async def _collect(self, daemon: Connection) -> None:
        """Collect until the node list changes, or the daemon is gone."""
        nodes = await self._nodes(daemon)
        async with (
            daemon.messages(SRVID_EVENTS_ASKED) as questions,
            daemon.messages(SRVID_EVENTS_TOLD) as answers,
        ):
            await until_one_ends(
                self._answer(daemon, questions),
                self._listen(answers),
                self._other_nodes(daemon, nodes),
                self._read_all(daemon, nodes),
            )

    async def _nodes(self, daemon: Connection) -> set[int]:
        nodemap: NodeMap = await daemon.ask(Control.GET_NODEMAP)
        reply = await daemon.control(Control.GET_NODE_NAMES)
        if reply.status == 0:
            named: Profiles = decode_reply(Control.GET_NODE_NAMES, reply.data)
            self._names = {each.pnn: each.get("name") for each in named.entries if each.get("name")}
        return {node.pnn for node in nodemap.nodes if not node.flags & NodeFlag.DELETED}

    async def _other_nodes(self, daemon: Connection, nodes: set[int]) -> None:
        while await self._nodes(daemon) == nodes:  # noqa: ASYNC110 (the daemon sends no message about it)
            await asyncio.sleep(_LOOK_S)

    async def _read_all(self, daemon: Connection, nodes: Iterable[int]) -> None:
        # First the older events, which only peers may still have.
        await self._ask_others(daemon)
        self._is_complete.set()
        await until_one_ends(*(self._read(daemon, pnn) for pnn in nodes))

    async def _read(self, daemon: Connection, pnn: int) -> None:
        """Long-poll one node for new events."""
        is_there, asks = True, 0
        while True:
            wanted = EventsWanted(self._seen.get(pnn, 0), _WAIT_MS)
            try:
                reply = await daemon.control(
                    Control.GET_EVENTS, wanted, destnode=pnn, timeout_s=_WAIT_MS / 1000 + _ANSWER_S
                )
            except TimeUp:
                reply = None
            if was_there := is_there:
                is_there = reply is not None and reply.status == 0
            elif reply is not None and reply.status == 0:
                is_there = True
            if is_there is not was_there:
                asks = _ASKS
            if asks:
                # The node has left or joined. Peers may have more of its events.
                asks -= 1
                await self._ask_others(daemon)
            if reply is None or reply.status != 0:
                await asyncio.sleep(_RETRY_S)
                continue
            found: NodeEvents = decode_reply(Control.GET_EVENTS, reply.data)
            if found.forgotten > self._seen.get(pnn, 0):
                self._lost[pnn] = found.forgotten
            if pnn != daemon.pnn and found.entries and 0 < wanted.after < found.entries[0].number - 1:
                await self._ask_for_last_run(daemon, pnn)
            self._take(each for each in found.entries if each.event.source == pnn)

    def _take(self, events: Iterable[NodeEvent]) -> None:
        """Add events that are new. Those of each node come in the order of their numbers."""
        before = len(self._events)
        for each in events:
            source = each.event.source
            if each.number > self._seen.get(source, 0):
                self._seen[source] = each.number
                self._events.append(each)
        if len(self._events) == before:
            return
        if len(self._events) > 2 * EVENTS_MAX:
            for each in self._events[:-EVENTS_MAX]:
                self._lost[each.event.source] = each.number
            self._dropped += len(self._events) - EVENTS_MAX
            del self._events[:-EVENTS_MAX]
        self._news.set()
        self._news = asyncio.Event()

    # -- sync with the peers -- ------------------------------------------------------------------------

    async def _ask_for_last_run(self, daemon: Connection, pnn: int) -> None:
        """Fetch the events from before a daemon's restart, ahead of its new ones.

        Perhaps only that node's API server has them, and it has not reconnected to its daemon yet. A node
        without an API server never replies.
        """
        until_s = asyncio.get_running_loop().time() + _ANSWERS_S
        while pnn not in await self._ask_others(daemon) and asyncio.get_running_loop().time() < until_s:
            pass

    async def _ask_others(self, daemon: Connection) -> set[int]:
        """Fetch missing events from the other nodes' API servers. Returns the nodes that replied."""
        async with self._asking:
            self._told, self._answered = [], set()
            until_s = asyncio.get_running_loop().time() + _ANSWERS_S
            await daemon.message(BROADCAST_CONNECTED, SRVID_EVENTS_ASKED, self.position.encode())
            count = -1
            while count != len(self._told) and asyncio.get_running_loop().time() < until_s:
                count = len(self._told)
                await asyncio.sleep(_QUIET_S)
            self._take(sorted(self._told, key=lambda each: each.number))
            self._told = []
            return self._answered

    async def _listen(self, answers: AsyncIterator[ReqMessage]) -> None:
        async for message in answers:
            entries = NodeEvents.unpack(message.data).entries
            if self._asking.locked():
                self._told += entries
                self._answered.add(message.srcnode)
            else:
                # A busy node has answered late.
                self._take(sorted(entries, key=lambda each: each.number))

    async def _answer(self, daemon: Connection, questions: AsyncIterator[ReqMessage]) -> None:
        """Send each requesting peer the events that it lacks, or an empty reply."""
        async for message in questions:
            if message.srcnode == daemon.pnn:
                continue
            after = parse_position(message.data.decode("ascii", "replace"))
            later = [each for each in self._events if each.number > after.get(each.event.source, 0)]
            for first in range(0, len(later) or 1, _MESSAGE_EVENTS_MAX):
                part = NodeEvents(0, tuple(later[first : first + _MESSAGE_EVENTS_MAX]))
                await daemon.message(message.srcnode, SRVID_EVENTS_TOLD, part.pack())
