# SPDX-License-Identifier: GPL-3.0-or-later
"""The API's client for asyncio programs. It has the methods of the blocking one, to be awaited."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any, ClassVar, Concatenate, Self, cast

import grpc

from ctdbpy.admin.commands.databases import Record
from ctdbpy.admin.commands.reasons import Event
from ctdbpy.admin.remote.base_client import BaseClient
from ctdbpy.admin.remote.stubs import AsyncCaller, P, R
from ctdbpy.client.nodes import Cluster
from ctdbpy.wire.records import RecordHeader


class AsyncClient(BaseClient[AsyncCaller], AsyncCaller):
    """The API of one cluster.

        async with AsyncClient("nas1", "nas2") as client:
            print((await client.cluster.status()).verdict.text)

    `blocking.Client` documents the methods.
    """

    _grpc: ClassVar[Any] = grpc.aio

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.close()

    async def close(self) -> None:
        await self._close()

    async def call(
        self, command: Callable[Concatenate[Cluster, P], R], *args: P.args, **kwargs: P.kwargs
    ) -> R:
        return cast(R, await self._call(command, args, kwargs))

    def events(self, after: str | None = None, *, only_new: bool = False) -> AsyncIterator[Event]:
        return self._events(after, only_new)

    def traverse(self, database: str) -> AsyncIterator[Record]:
        return self._traverse(database, with_headers=False)

    def traverse_with_headers(self, database: str) -> AsyncIterator[tuple[Record, RecordHeader]]:
        return self._traverse(database, with_headers=True)

    async def _wait(self, result: Any) -> Any:
        return await result

    async def _read(self, stream: Any) -> Any:
        # gRPC's end-of-stream marker is false, and every message is true.
        return await stream.read() or None
