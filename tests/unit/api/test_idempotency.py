# SPDX-License-Identifier: GPL-3.0-or-later
"""Orders act once: while they run, after their end, and after a restart of the API."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from ctdbpy.api import idempotency
from ctdbpy.api.idempotency import Deduplicator, NotStarted, OutcomeUnknown, RequestIdReused
from ctdbpy.errors import ClientError


class Deeds:
    """Counts the orders that were carried out. `go` lets them end."""

    def __init__(self) -> None:
        self.done = 0
        self.begun = asyncio.Event()
        self.go = asyncio.Event()
        self.error: Exception | None = None

    async def __call__(self) -> bytes:
        self.done += 1
        self.begun.set()
        await self.go.wait()
        if self.error is not None:
            raise self.error
        return b"answer %d" % self.done


def story(tell: Callable[[Deeds], Awaitable[None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(10):
            await tell(Deeds())

    asyncio.run(main())


def test_an_order_goes_on_if_its_sender_leaves(tmp_path: Path) -> None:
    async def tell(deeds: Deeds) -> None:
        orders = Deduplicator(tmp_path / "orders")
        for request_id in ("", "one"):
            sender = asyncio.create_task(orders.run_once("anna", request_id, b"", deeds))
            await asyncio.sleep(0)
            sender.cancel()
        deeds.go.set()
        await orders.finish(5)
        assert deeds.done == 2
        assert await orders.run_once("anna", "one", b"", deeds) == b"answer 2"

    story(tell)


def test_an_order_that_runs_is_never_forgotten(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(idempotency, "REQUESTS_MAX", 3)

    async def tell(deeds: Deeds) -> None:
        orders, others = Deduplicator(tmp_path / "orders"), Deeds()
        others.go.set()
        slow = asyncio.create_task(orders.run_once("anna", "slow", b"", deeds))
        await asyncio.sleep(0)
        for number in range(10):
            await orders.run_once("anna", str(number), b"", others)
        again = asyncio.create_task(orders.run_once("anna", "slow", b"", deeds))
        deeds.go.set()
        assert await slow == await again == b"answer 1"
        # An old one that has ended is forgotten, the last ones are not.
        await orders.run_once("anna", "9", b"", others)
        assert others.done == 10

    story(tell)


def test_after_a_restart_an_order_gets_the_answer_that_it_had(tmp_path: Path) -> None:
    async def tell(deeds: Deeds) -> None:
        notes = tmp_path / "orders"
        deeds.go.set()
        first = Deduplicator(notes)
        assert await first.run_once("anna", "one", b"move", deeds) == b"answer 1"
        deeds.error = ClientError("no such node")
        with pytest.raises(ClientError):
            await first.run_once("anna", "two", b"move", deeds)
        deeds.go.clear()
        deeds.begun.clear()
        killed = asyncio.create_task(first.run_once("anna", "three", b"move", deeds))
        await deeds.begun.wait()
        # The process was killed while it wrote.
        with notes.open("a") as file:
            file.write('["anna", "fo')
        again = Deduplicator(notes)
        assert await again.run_once("anna", "one", b"move", deeds) == b"answer 1"
        with pytest.raises(ClientError, match="no such node"):
            await again.run_once("anna", "two", b"move", deeds)
        with pytest.raises(OutcomeUnknown, match="look at the cluster"):
            await again.run_once("anna", "three", b"move", deeds)
        with pytest.raises(RequestIdReused):
            await again.run_once("anna", "one", b"another", deeds)
        assert deeds.done == 3
        assert notes.stat().st_mode & 0o777 == 0o600
        killed.cancel()

    story(tell)


def test_what_has_not_begun_may_be_sent_again(tmp_path: Path) -> None:
    async def tell(deeds: Deeds) -> None:
        orders = Deduplicator(tmp_path / "orders")
        deeds.go.set()
        deeds.error = NotStarted("no daemon")
        with pytest.raises(NotStarted):
            await orders.run_once("anna", "one", b"", deeds)
        deeds.error = None
        assert await orders.run_once("anna", "one", b"", deeds) == b"answer 2"
        assert await Deduplicator(tmp_path / "orders").run_once("anna", "one", b"", deeds) == b"answer 2"

    story(tell)
