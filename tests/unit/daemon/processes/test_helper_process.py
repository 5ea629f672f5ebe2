# SPDX-License-Identifier: GPL-3.0-or-later
"""How the end of a helper process is noticed."""

from __future__ import annotations

import asyncio
import socket

from ctdbpy.daemon.processes.helper_process import HelperSocket


def test_the_last_words_of_a_process_are_heard_if_sending_to_it_fails() -> None:
    """The lock helper says why it gives the lock up, and ends, while the daemon is paused."""
    heard: list[str] = []

    async def run() -> None:
        ours, its = socket.socketpair()
        ours.setblocking(False)
        process = HelperSocket(ours, its.close)
        ended = asyncio.Event()

        def on_end(reason: str) -> None:
            heard.append(f"end: {reason}")
            process.close(kill=False)
            ended.set()

        process.listen(lambda data: heard.append(data.decode()), on_end)
        its.sendall(b"the reason")
        its.close()
        process.send(b"are you there?")
        await asyncio.wait_for(ended.wait(), 10)

    asyncio.run(run())
    assert heard[0] == "the reason"
    assert len(heard) == 2
