# SPDX-License-Identifier: GPL-3.0-or-later
"""The asyncio client, against a real daemon."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from ctdbpy.client.aio import Connection
from ctdbpy.client.connection import Connection as BlockingConnection
from ctdbpy.client.connection import NoDaemon, Refused, TimeUp
from ctdbpy.client.databases import attach
from ctdbpy.client.transactions import Transaction
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.controls import Control
from tests.unit.daemon.conftest import Daemon

SRVID = 0x1234


def test_requests_are_answered_while_others_wait(daemon: Daemon) -> None:
    async def main() -> None:
        async with await Connection.open(daemon.socket) as client:
            assert client.pnn == 0
            numbers = await asyncio.gather(*(client.ask(Control.GET_RUNSTATE) for _ in range(50)))
            assert len(set(numbers)) == 1
            assert set(await client.controls(Control.GET_PNN, nodes=[0])) == {0}
            with pytest.raises(Refused, match="database"):
                await client.ask(Control.GETDBPATH, 0x1234)

    asyncio.run(main())


@pytest.mark.release
def test_messages_arrive_within_their_block(daemon: Daemon) -> None:
    async def main() -> None:
        async with await Connection.open(daemon.socket) as client:
            async with client.messages(SRVID) as arriving:
                for number in range(3):
                    await client.message(client.pnn, SRVID, bytes([number]))
                found = [(await anext(arriving)).data for _ in range(3)]
            assert found == [b"\0", b"\1", b"\2"]
            # It can be used again.
            async with client.messages(SRVID) as arriving:
                await client.message(client.pnn, SRVID, b"again")
                assert (await anext(arriving)).data == b"again"

    asyncio.run(main())


@pytest.mark.release
def test_a_traverse_finds_every_record(daemon: Daemon) -> None:
    async def main() -> set[bytes]:
        async with await Connection.open(daemon.socket) as client:
            db_id = await client.attach("keys.tdb", DbFlag.PERSISTENT)
            return {record.key async for record in client.traverse(db_id)}

    keys = {f"key-{number}".encode() for number in range(100)}
    with (
        BlockingConnection(daemon.socket) as client,
        Transaction(client, attach(client, "keys.tdb", DbFlag.PERSISTENT)) as transaction,
    ):
        for key in keys:
            transaction.store(key, b"value")
    assert keys <= asyncio.run(main())


def test_a_daemon_that_is_not_there_is_named(tmp_path: Path) -> None:
    with pytest.raises(NoDaemon, match="is ctdbpyd running"):
        asyncio.run(Connection.open(tmp_path / "none"))


def test_a_daemon_that_does_not_answer_costs_the_limit_alone(tmp_path: Path) -> None:
    async def main() -> None:
        path = str(tmp_path / "silent")

        async def say_nothing(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.read()
            writer.close()

        async with await asyncio.start_unix_server(say_nothing, path):
            with pytest.raises(TimeUp):
                await Connection.open(path, timeout_s=0.1)

    asyncio.run(main())


def test_requests_that_wait_hear_of_the_end(tmp_path: Path) -> None:
    async def main() -> None:
        path = str(tmp_path / "ends")

        async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.read(1)
            writer.close()

        async with await asyncio.start_unix_server(hang_up, path):
            with pytest.raises(NoDaemon, match="closed the connection"):
                await Connection.open(path)

    asyncio.run(main())
