# SPDX-License-Identifier: GPL-3.0-or-later
"""Questions, orders and events, through real daemons."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any

import pytest

from ctdbpy.admin.commands import clients, cluster, daemons, nodes
from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.commands.reasons import Event
from ctdbpy.api.command_runner import SLOW_WAITING_MAX, CommandRunner, Overloaded
from ctdbpy.api.event_positions import parse_position
from ctdbpy.api.event_stream import EventLog
from ctdbpy.client.aio import Connection
from ctdbpy.client.nodes import Cluster as Nodes
from ctdbpy.daemon.files.event_numbers import EVENTS_PER_RUN_MAX
from ctdbpy.errors import ClientError
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_EVENTS_ASKED
from tests.unit.daemon.conftest import LIMIT_S, Cluster, Daemon


@pytest.mark.release
def test_many_callers_cost_the_daemon_one_question(daemon: Daemon, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[Nodes] = []
    ask = cluster.status

    def counted(of: Nodes, *, settle_s: float) -> cluster.ClusterStatus:
        asked.append(of)
        return ask(of, settle_s=settle_s)

    monkeypatch.setattr("ctdbpy.api.command_runner.ROLES", {counted: Role.VIEW})

    async def main() -> None:
        async with CommandRunner(daemon.socket) as operations:
            answers = await asyncio.gather(*(operations.run(counted, settle_s=0) for _ in range(50)))
            assert len(asked) == 1
            assert {answer.this_node for answer in answers} == {0}

    asyncio.run(main())


@pytest.mark.release
def test_an_event_ends_a_status_that_is_kept_for_many_callers(daemon, monkeypatch):
    monkeypatch.setattr("ctdbpy.api.command_runner.HOT_STATUS_HITS", 0)
    monkeypatch.setattr("ctdbpy.api.command_runner.HOT_STATUS_TTL_S", float("inf"))
    daemon.wait_log("own flags UNHEALTHY -> OK")

    async def main() -> None:
        async with CommandRunner(daemon.socket) as operations, asyncio.timeout(LIMIT_S):
            await until(operations.history.events(), lambda each: (each.kind, each.state) == ("flags", "OK"))
            assert (await operations.run(cluster.status)).nodes[0].state == "OK"
            with daemon.connect() as connection:
                nodes.disable(Nodes(connection), node=0)
            while (await operations.run(cluster.status)).nodes[0].state == "OK":
                await operations.run_uncached(nodes.ping)

    asyncio.run(main())


@pytest.mark.release
def test_an_order_is_carried_out_and_answered(daemon: Daemon) -> None:
    async def main() -> None:
        async with CommandRunner(daemon.socket) as operations:
            assert (await operations.run(nodes.disable, node=0)).done == "node 0 is disabled"
            (only,) = (await operations.run(nodes.list_)).nodes
            assert "DISABLED" in only.state
            with pytest.raises(ClientError, match="there is no node 7"):
                await operations.run(nodes.disable, node=7)

    asyncio.run(main())


def three(make: Cluster) -> list[Daemon]:
    """The daemons of three nodes, which serve."""
    daemons = make(3)
    for each in daemons:
        each.spawn()
    for each in daemons:
        each.wait_serving()
    return daemons


async def until(events: AsyncIterator[Event], wanted: Callable[[Event], object]) -> list[Event]:
    """The events up to the first one that is wanted."""
    found = []
    async with asyncio.timeout(LIMIT_S):
        async for event in events:
            found.append(event)
            if wanted(event):
                return found
    raise AssertionError("the stream has ended")


def identity(event: Event) -> tuple[Any, ...]:
    return event.told_by, event.number, event.text


@pytest.mark.release
def test_a_stream_goes_on_at_another_node_when_its_node_is_killed(make: Cluster) -> None:
    """Nothing is missing, and nothing comes twice."""
    daemons = three(make)

    async def main() -> None:
        async with (
            CommandRunner(daemons[0].socket) as first,
            CommandRunner(daemons[1].socket) as other,
            CommandRunner(daemons[2].socket) as lost,
        ):
            await lost.run(nodes.disable, node=0)
            got = await until(
                lost.history.events(), lambda event: event.told_by == 0 and "DISABLED" in event.state
            )
            daemons[2].process.kill()  # type: ignore[union-attr]
            await other.run(nodes.enable, node=0)
            reference = await until(
                other.history.events(), lambda event: event.told_by == event.node == 0 and event.state == "OK"
            )
            missing = {identity(event) for event in reference} - {identity(event) for event in got}

            def was_last(event: Event) -> bool:
                missing.discard(identity(event))
                return not missing

            got += await until(first.history.events(got[-1].position), was_last)
            assert len({identity(event) for event in got}) == len(got)

    asyncio.run(main())


@pytest.mark.release
def test_the_last_events_of_a_run_come_from_the_history_of_their_own_node(make: Cluster) -> None:
    """That history finds its new daemon later than the others do."""
    daemons = three(make)
    far, own = EventLog(str(daemons[0].socket)), EventLog(str(daemons[2].socket))

    async def collect(history: EventLog, wanted: Callable[[Event], bool]) -> list[Event]:
        running = asyncio.create_task(history.run())
        try:
            return await until(history.events(), wanted)
        finally:
            running.cancel()

    async def main() -> None:
        await collect(far, lambda event: event.told_by == 2)
        with daemons[2].connect() as connection:
            nodes.disable(Nodes(connection), node=2)
        *_, last = await collect(own, lambda event: event.told_by == 2 and "DISABLED" in event.state)
        daemons[2].end()
        daemons[2].start()
        async with (
            asyncio.timeout(LIMIT_S),
            await Connection.open(daemons[2].socket) as watcher,
            watcher.messages(SRVID_EVENTS_ASKED) as questions,
        ):
            while not await is_connected(watcher, 0):
                await watcher.control(Control.PING)
            read = asyncio.create_task(collect(far, partial(is_of_next_run, last)))
            for _ in range(2):
                await anext(questions)
            running = asyncio.create_task(own.run())
            assert identity(last) in map(identity, await read)
            running.cancel()

    def is_of_next_run(old: Event, event: Event) -> bool:
        return event.told_by == 2 and (event.number or 0) - (old.number or 0) > EVENTS_PER_RUN_MAX // 2

    async def is_connected(daemon: Connection, pnn: int) -> bool:
        return (await daemon.control(Control.GET_PID, destnode=pnn)).status > 0

    asyncio.run(main())


@pytest.mark.release
def test_a_history_that_begins_late_learns_of_nodes_that_are_gone(make: Cluster) -> None:
    daemons = three(make)

    async def main() -> None:
        async with CommandRunner(daemons[0].socket) as early:
            told = await until(early.history.events(), lambda event: event.told_by == 2)
            daemons[2].process.kill()  # type: ignore[union-attr]
            async with CommandRunner(daemons[1].socket) as late:
                found = await until(late.history.events(), lambda event: event.told_by == 2)
                assert identity(found[-1]) == identity(told[-1])

    asyncio.run(main())


@pytest.mark.parametrize("text", ["x", "1-", "1-2.", "1-2,3-4", "-1-2", "0-" + "9" * 30])
def test_what_is_no_position_is_refused(text: str) -> None:
    async def main() -> None:
        with pytest.raises(ClientError, match="it is not the position"):
            await anext(EventLog("nowhere").events(text))

    asyncio.run(main())
    assert parse_position("") == {}


@pytest.mark.release
def test_the_nodes_are_reloaded_only_without_dry_run(daemon):
    file = daemon.base / "nodes"
    own = file.read_text().split()[0]
    file.write_text(f"{own}\n{own.rpartition('.')[0]}.2\n")
    with daemon.connect() as connection:
        asked = Nodes(connection)
        with pytest.raises(ClientError, match="split brain"):
            daemons.reload(asked)
        with (daemon.base / "ctdb.conf").open("a") as settings:
            settings.write("[cluster]\nquorum = none\n")
        (change,) = daemons.reload(asked, dry_run=True).changes
        assert change.endswith("is new") and len(asked.nodes()) == 1
        assert daemons.reload(asked).changes == (change,)
        assert len(asked.nodes()) == 2


@pytest.mark.release
def test_the_status_is_answered_while_queries_for_files_hang(daemon, monkeypatch):
    file_system_is_back, call = threading.Event(), CommandRunner._call

    def hanging(runner, command, *args, **kwargs):
        if command is clients.files:
            return file_system_is_back.wait()
        return call(runner, command, *args, **kwargs)

    monkeypatch.setattr(CommandRunner, "_call", hanging)

    async def main():
        async with CommandRunner(daemon.socket) as runner, asyncio.timeout(LIMIT_S):
            hung = asyncio.gather(*(runner.run(clients.files, path=str(n)) for n in range(SLOW_WAITING_MAX)))
            try:
                await runner.run(daemons.pid)
                assert (await runner.run(cluster.status, settle_s=0)).this_node == 0
                with pytest.raises(Overloaded):
                    await runner.run(clients.files)
            finally:
                file_system_is_back.set()
            await hung

    asyncio.run(main())
