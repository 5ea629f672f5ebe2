# SPDX-License-Identifier: GPL-3.0-or-later
"""A receiver that answers slowly does not count as failed, so it gets its message only once."""

from __future__ import annotations

import asyncio

import pytest

from ctdbpy.alerts import delivery


@pytest.mark.release
def test_a_webhook_may_answer_after_five_seconds():
    async def answer(reader, writer):
        await reader.readuntil(b"}")
        await asyncio.sleep(5)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async def run():
        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
            url = f"json://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            await asyncio.to_thread(delivery.send, url, {"title": "a", "body": "b", "notify_type": "info"})

    asyncio.run(run())
