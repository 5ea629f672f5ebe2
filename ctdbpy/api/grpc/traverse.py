# SPDX-License-Identifier: GPL-3.0-or-later
"""Streams all records of a database. The daemons throttle a traverse while their own clients are busy."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncGenerator
from contextlib import aclosing, closing
from typing import Final

from ctdbpy.admin.remote.messages import new_message
from ctdbpy.api.grpc.errors import TraverseIncomplete
from ctdbpy.client.aio import Connection
from ctdbpy.client.connection import NoDaemon, TimeUp
from ctdbpy.client.databases import Unknown
from ctdbpy.client.protocol import Protocol, answer_of
from ctdbpy.errors import ClientError
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.databases import TraverseStartExt
from ctdbpy.wire.packets import ReplyControl
from ctdbpy.wire.records import RecordHeader
from ctdbpy.wire.srvids import SRVID_CLIENT_RANGE

#: A message has the records of one read from the daemon.
_READ_BYTES: Final = 1 << 18


async def traverse(socket: str, database: str, *, with_headers: bool) -> AsyncGenerator[bytes, None]:
    """Yield serialized `Records`. Raises ClientError, or TraverseIncomplete if some may be missing."""
    async with await Connection.open(socket) as daemon:
        db_id = await _database_id(daemon, database)
        before = await _cluster_state(daemon)
        if daemon.pnn not in before[0]:
            raise ClientError(
                f"cannot traverse '{database}': this node is stopped or banned; ask another one"
            )
        async with aclosing(_read_batches(socket, db_id, with_headers, daemon.timeout_s)) as parts:
            async for part in parts:
                yield part
        # The daemon ends a traverse in the same way if a node with records is lost, or on a timeout.
        if (after := await _cluster_state(daemon)) != before:
            why = (
                "the cluster has changed meanwhile"
                if after[:2] != before[:2]
                else "a traverse on this node has reached TraverseTimeout; read faster, or raise that tunable"
                ". The nodes' logs say if a file could not be read"
            )
            raise TraverseIncomplete(f"cannot tell all records of '{database}': {why}")


async def _read_batches(
    socket: str, db_id: int, with_headers: bool, timeout_s: float
) -> AsyncGenerator[bytes, None]:
    """Yield one message for each read. A separate connection lets the records be parsed in bulk."""
    protocol, srvid = Protocol(), SRVID_CLIENT_RANGE | secrets.randbits(56)
    start = TraverseStartExt(db_id, protocol.new_id(), srvid, False)
    try:
        reader, writer = await asyncio.open_unix_connection(socket, limit=_READ_BYTES)
        with closing(writer):
            writer.write(protocol.control(Control.REGISTER_SRVID, srvid=srvid)[1])
            writer.write(protocol.control(Control.TRAVERSE_START_EXT, start)[1])
            while True:
                async with asyncio.timeout(timeout_s):
                    data = await reader.read(_READ_BYTES)
                if not data:
                    raise ConnectionError("it closed the connection")
                protocol.feed(data)
                records = protocol.next_records(srvid)
                while (packet := protocol.next_packet()) is not None:
                    if isinstance(packet, ReplyControl):
                        answer_of(Control.TRAVERSE_START_EXT, packet)
                    records += protocol.next_records(srvid)
                if part := _serialize(records, with_headers):
                    yield part
                if records and records[-1] == (b"", b""):
                    return
    except TimeoutError:
        raise TimeUp("cannot get more records from the daemon: time is up") from None
    except OSError as error:
        raise NoDaemon(f"cannot get more records from the daemon: {error}") from error


def _serialize(records: list[tuple[bytes, bytes]], with_headers: bool) -> bytes:
    message, size = new_message("Records"), RecordHeader.SIZE
    add = message.records.add
    for key, data in records:
        if len(data) > size:
            add(key=key, value=data[size:])
            if with_headers:
                header = RecordHeader.unpack(data)
                message.headers.add(dmaster=header.dmaster, rsn=header.rsn, flags=header.flags)
    packed: bytes = message.SerializeToString()
    return packed


async def _database_id(daemon: Connection, name: str) -> int:
    """The id of a database of this node. Raises Unknown."""
    for each in (await daemon.ask(Control.GET_DBMAP)).entries:
        if name in (f"0x{each.db_id:08x}", await daemon.ask(Control.GET_DBNAME, each.db_id)):
            return int(each.db_id)
    raise Unknown(f"cannot find database '{name}': no such database is attached on this node")


async def _cluster_state(daemon: Connection) -> tuple[list[int], int, int]:
    """A traverse is complete if these are the same before and after it."""
    nodemap = await daemon.ask(Control.GET_NODEMAP)
    vnnmap = await daemon.ask(Control.GETVNNMAP)
    stats = await daemon.ask(Control.STATISTICS)
    members = [node.pnn for node in nodemap.nodes if not node.flags & NodeFlag.INACTIVE]
    return members, vnnmap.generation, stats.timeouts.traverse
