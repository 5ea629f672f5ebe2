# SPDX-License-Identifier: GPL-3.0-or-later
"""Starts tasks of asyncio programs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

#: asyncio itself only keeps weak references to tasks.
_running: set[asyncio.Task[Any]] = set()


def spawn(
    name: str,
    coro: Coroutine[Any, Any, None],
    ended: Callable[[asyncio.Task[None]], object] = lambda _task: None,
) -> asyncio.Task[None]:
    """Start a background task. `ended` is called with it when it finishes, fails or is cancelled."""
    task = asyncio.create_task(coro, name=name)
    _running.add(task)
    task.add_done_callback(_running.discard)
    task.add_done_callback(ended)
    return task


async def until_one_ends(*coros: Coroutine[Any, Any, Any]) -> None:
    """Run coroutines concurrently until one finishes, then cancel the rest. Propagates its exception."""
    tasks = [spawn(str(coro), coro) for coro in coros]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    for task in done:
        task.result()
