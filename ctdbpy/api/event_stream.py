# SPDX-License-Identifier: GPL-3.0-or-later
"""The cluster's events as one stream, which a client can start on one node and resume on another.

Each daemon numbers its own events. Every API server polls all daemons and logs the events in arrival order.
When a node leaves or joins, the API servers exchange its events. So all of them have the last events of a
node that lost power.

Changes of the NAS come from this node's copy of the audit trail. In a position, that counts as one more node.

Source: docs/decisions/014-events-by-node-and-number.md.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ctdbpy.admin.commands.answers import with_names
from ctdbpy.admin.commands.reasons import Event, event_of, event_of_change
from ctdbpy.api.event_positions import format_position, parse_position
from ctdbpy.client.aio import Connection
from ctdbpy.client.connection import Connection as BlockingConnection
from ctdbpy.client.connection import TimeUp
from ctdbpy.client.tasks import until_one_ends
from ctdbpy.errors import ClientError, ProtocolError
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.model import Record
from ctdbpy.wire.constants import BROADCAST_CONNECTED, UNKNOWN_PNN, NodeFlag
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.extensions import EventsWanted, NodeEvent, NodeEvents, Reason
from ctdbpy.wire.nodes import NodeMap
from ctdbpy.wire.packets import ReqMessage
from ctdbpy.wire.profiles import Profiles
from ctdbpy.wire.records import db_id_of
from ctdbpy.wire.srvids import SRVID_EVENTS_ASKED, SRVID_EVENTS_TOLD

log = logging.getLogger("ctdbpy.api")

#: The log keeps this many events of all nodes together, some 5 MB.
EVENTS_MAX: Final = 10_000
#: How long a daemon may wait for a new event, and how much longer its answer may take.
_LONG_POLL_MS: Final = 5_000
_REPLY_TIMEOUT_S: Final = 5.0
#: Interval for trying again after an error, and for looking for new nodes.
_RETRY_S: Final = 0.5
#: How many times to sync with peers after a node leaves or joins. They may lack events at first.
_SYNC_ROUNDS: Final = 3
_NODE_POLL_S: Final = 5.0
#: A sync is complete when no peer has sent anything for this long.
_QUIET_S: Final = 0.2
_SYNC_TIMEOUT_S: Final = 2.0
_MESSAGE_EVENTS_MAX: Final = 200
#: The audit trail's number in a position. No node has it.
_TRAIL: Final = UNKNOWN_PNN
_TRAIL_POLL_S: Final = 1.0


class EventsLost(ClientError):
    """Events after the given position are no longer kept."""


class EventLog:
    """The events of all nodes. `run` has to run while they are read."""

    def __init__(self, socket: str) -> None:
        self._socket = socket
        self._events: list[NodeEvent | Record] = []
        #: How many events were dropped from the front of the list.
        self._dropped = 0
        #: By node: the highest number that has arrived, and the highest one that was discarded.
        self._seen: dict[int, int] = {}
        self._lost: dict[int, int] = {}
        self._names: Mapping[int, str] = {}
        self._appended = asyncio.Event()
        self._synced = asyncio.Event()
        #: Events received from peers during the current sync.
        self._peer_events: list[NodeEvent] = []
        #: The peers that have replied during the current sync.
        self._answered: set[int] = set()
        self._sync_lock = asyncio.Lock()

    # -- for readers ----------------------------------------------------------------------------------

    @property
    def position(self) -> str:
        """The position after the last event that is known now."""
        return format_position(self._seen)

    def newest(self, count: int) -> list[Reason | Record]:
        """This many of the events that have arrived last, in the daemons' own words, and as many changes."""
        changes = [each for each in self._events if isinstance(each, Record)]
        return [*(each.event for each in self._node_events()[-count:]), *changes[-count:]]

    def _node_events(self) -> list[NodeEvent]:
        return [each for each in self._events if isinstance(each, NodeEvent)]

    async def start_position(self, after: str = "", *, only_new: bool = False) -> str:
        """The position at which a new stream begins. Raises ClientError if `after` is invalid.

        only_new: Without `after`, begin with the next event, not with the oldest one.
        """
        parse_position(after)
        await self._synced.wait()
        if after:
            return after
        return self.position if only_new else format_position(self._oldest_position())

    def _oldest_position(self) -> dict[int, int]:
        """The position before the oldest event that is kept. It names all nodes, to detect later gaps."""
        return {node: self._lost.get(node, 0) for node in self._seen}

    async def events(self, after: str | None = None) -> AsyncIterator[Event]:
        """Events of all nodes, then new ones as they happen. Each arrives once, and none is missing.

        after: The `position` of the last received event, from any node. Without it, the stream
        begins with the oldest event that is kept.

        Raises EventsLost if events after that position are no longer kept, ClientError if it is invalid.
        """
        seen = dict(parse_position(after or ""))
        await self._synced.wait()
        seen = seen or self._oldest_position()
        for node, number in seen.items():
            if number < self._lost.get(node, 0):
                raise self._lost_error()
        index = self._dropped
        while True:
            appended = self._appended
            while index < self._dropped + len(self._events):
                if index < self._dropped:
                    raise self._lost_error()
                entry = self._events[index - self._dropped]
                index += 1
                source = _source_of(entry)
                if entry.number > seen.get(source, 0):
                    if 0 < seen.get(source, 0) < self._lost.get(source, 0):
                        # This node was cut off from that one for so long that events are lost.
                        raise self._lost_error()
                    seen[source] = entry.number
                    event = replace(_answer_of(entry), number=entry.number, position=format_position(seen))
                    yield with_names(event, self._names)
            await appended.wait()

    @staticmethod
    def _lost_error() -> EventsLost:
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
            daemon.messages(SRVID_EVENTS_ASKED) as requests,
            daemon.messages(SRVID_EVENTS_TOLD) as replies,
        ):
            await until_one_ends(
                self._serve_sync_requests(daemon, requests),
                self._receive_sync_replies(replies),
                self._wait_for_node_change(daemon, nodes),
                self._poll_all(daemon, nodes),
            )

    async def _nodes(self, daemon: Connection) -> set[int]:
        nodemap: NodeMap = await daemon.ask(Control.GET_NODEMAP)
        reply = await daemon.control(Control.GET_NODE_NAMES)
        if reply.status == 0:
            named: Profiles = decode_reply(Control.GET_NODE_NAMES, reply.data)
            self._names = {each.pnn: each.get("name") for each in named.entries if each.get("name")}
        return {node.pnn for node in nodemap.nodes if not node.flags & NodeFlag.DELETED}

    async def _wait_for_node_change(self, daemon: Connection, nodes: set[int]) -> None:
        while await self._nodes(daemon) == nodes:  # noqa: ASYNC110 (the daemon sends no message about it)
            await asyncio.sleep(_NODE_POLL_S)

    async def _poll_all(self, daemon: Connection, nodes: Iterable[int]) -> None:
        # First the older events, which only peers may still have.
        await self._sync_with_peers(daemon)
        await self._read_trail()
        self._synced.set()
        await until_one_ends(self._poll_trail(daemon), *(self._poll_node(daemon, pnn) for pnn in nodes))

    async def _poll_trail(self, daemon: Connection) -> None:
        """Read the audit trail whenever a database of it changes. The daemon sends no message about that."""
        db_ids = {db_id_of(name) for name in trail.DATABASES}
        attached: set[int] = set()
        known_seqnums: list[bytes] = []
        while True:
            with suppress(TimeUp):
                if attached != db_ids:
                    attached = db_ids & {each.db_id for each in (await daemon.ask(Control.GET_DBMAP)).entries}
                replies = [await daemon.control(Control.GET_DB_SEQNUM, each) for each in sorted(attached)]
                seqnums = [each.data for each in replies if each.status == 0]
                if seqnums and seqnums != known_seqnums and await self._read_trail():
                    known_seqnums = seqnums
            await asyncio.sleep(_TRAIL_POLL_S)

    async def _read_trail(self) -> bool:
        """Add the new changes. Returns False if they cannot be read now."""

        def read(after: int) -> list[Record]:
            with BlockingConnection(self._socket, timeout_s=_REPLY_TIMEOUT_S) as connection:
                return trail.read(connection, after=after)

        try:
            records = await asyncio.to_thread(read, self._seen.get(_TRAIL, 0))
        except ClientError as error:
            log.debug("no new changes: %s", error)
            return False
        if len(records) == trail.RECORDS_MAX:
            # The ring may have dropped older ones that a client has not got.
            self._lost[_TRAIL] = records[0].number - 1
        self._append(records)
        return True

    async def _poll_node(self, daemon: Connection, pnn: int) -> None:
        """Long-poll one node for new events."""
        is_up, syncs_left = True, 0
        while True:
            request = EventsWanted(self._seen.get(pnn, 0), _LONG_POLL_MS)
            try:
                reply = await daemon.control(
                    Control.GET_EVENTS,
                    request,
                    destnode=pnn,
                    timeout_s=_LONG_POLL_MS / 1000 + _REPLY_TIMEOUT_S,
                )
            except TimeUp:
                reply = None
            was_up, is_up = is_up, reply is not None and reply.status == 0
            if is_up is not was_up:
                syncs_left = _SYNC_ROUNDS
            if syncs_left:
                # The node has left or joined. Peers may have more of its events.
                syncs_left -= 1
                await self._sync_with_peers(daemon)
            if reply is None or reply.status != 0:
                await asyncio.sleep(_RETRY_S)
                continue
            batch: NodeEvents = decode_reply(Control.GET_EVENTS, reply.data)
            if batch.forgotten > self._seen.get(pnn, 0):
                self._lost[pnn] = batch.forgotten
            if pnn != daemon.pnn and batch.entries and 0 < request.after < batch.entries[0].number - 1:
                await self._sync_after_restart(daemon, pnn)
            self._append(each for each in batch.entries if each.event.source == pnn)

    def _append(self, events: Iterable[NodeEvent | Record]) -> None:
        """Add events that are new. Those of each node come in the order of their numbers."""
        before = len(self._events)
        for each in events:
            source = _source_of(each)
            if each.number > self._seen.get(source, 0):
                self._seen[source] = each.number
                self._events.append(each)
        if len(self._events) == before:
            return
        if len(self._events) > 2 * EVENTS_MAX:
            for each in self._events[:-EVENTS_MAX]:
                self._lost[_source_of(each)] = each.number
            self._dropped += len(self._events) - EVENTS_MAX
            del self._events[:-EVENTS_MAX]
        self._appended.set()
        self._appended = asyncio.Event()

    # -- sync with the peers ---------------------------------------------------------------------------

    async def _sync_after_restart(self, daemon: Connection, pnn: int) -> None:
        """Fetch the events from before a daemon's restart, ahead of its new ones.

        Perhaps only that node's API server has them, and it has not reconnected to its daemon yet. A node
        without an API server never replies.
        """
        deadline_s = asyncio.get_running_loop().time() + _SYNC_TIMEOUT_S
        while (
            pnn not in await self._sync_with_peers(daemon) and asyncio.get_running_loop().time() < deadline_s
        ):
            pass

    async def _sync_with_peers(self, daemon: Connection) -> set[int]:
        """Fetch missing events from the other nodes' API servers. Returns the nodes that replied."""
        async with self._sync_lock:
            self._peer_events, self._answered = [], set()
            deadline_s = asyncio.get_running_loop().time() + _SYNC_TIMEOUT_S
            await daemon.message(BROADCAST_CONNECTED, SRVID_EVENTS_ASKED, self.position.encode())
            count = -1
            while count != len(self._peer_events) and asyncio.get_running_loop().time() < deadline_s:
                count = len(self._peer_events)
                await asyncio.sleep(_QUIET_S)
            self._append(sorted(self._peer_events, key=lambda each: each.number))
            self._peer_events = []
            return self._answered

    async def _receive_sync_replies(self, replies: AsyncIterator[ReqMessage]) -> None:
        async for message in replies:
            entries = NodeEvents.unpack(message.data).entries
            if self._sync_lock.locked():
                self._peer_events += entries
                self._answered.add(message.srcnode)
            else:
                # A busy node has answered late.
                self._append(sorted(entries, key=lambda each: each.number))

    async def _serve_sync_requests(self, daemon: Connection, requests: AsyncIterator[ReqMessage]) -> None:
        """Send each requesting peer the events that it lacks, or an empty reply."""
        async for message in requests:
            if message.srcnode == daemon.pnn:
                continue
            after = parse_position(message.data.decode("ascii", "replace"))
            later = [each for each in self._node_events() if each.number > after.get(each.event.source, 0)]
            for first in range(0, len(later) or 1, _MESSAGE_EVENTS_MAX):
                part = NodeEvents(0, tuple(later[first : first + _MESSAGE_EVENTS_MAX]))
                await daemon.message(message.srcnode, SRVID_EVENTS_TOLD, part.pack())


def _source_of(entry: NodeEvent | Record) -> int:
    return _TRAIL if isinstance(entry, Record) else entry.event.source


def _answer_of(entry: NodeEvent | Record) -> Event:
    return event_of_change(entry) if isinstance(entry, Record) else event_of(entry.event)
