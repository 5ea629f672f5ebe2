# SPDX-License-Identifier: GPL-3.0-or-later
"""The page's HTTP server in front of a real daemon: who gets what, and what the page may load."""

from __future__ import annotations

import asyncio
import json
import re
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from importlib import resources
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from ctdbpy.admin.commands.definition import DEFINITIONS
from ctdbpy.admin.commands.table import is_change
from ctdbpy.admin.logins.login_links import PAGE_SOCKET, make_link
from ctdbpy.api.command_runner import CommandRunner
from ctdbpy.api.web import live, queries
from ctdbpy.api.web.actions import ACTIONS
from ctdbpy.api.web.server import KEY_HEADER, WebServer, link_validator
from ctdbpy.host.unix_socket import ListeningSocket
from tests.unit.daemon.conftest import LIMIT_S, Daemon

URL = "http://localhost"
STATIC = resources.files("ctdbpy.api.web") / "static"
ORDER = {"id": "0123456789abcdef", "action": "disable", "node": 0}


class Page:
    """A browser that has opened the page."""

    def __init__(self, http: aiohttp.ClientSession) -> None:
        self.http = http
        self.key = ""

    async def log_in(self, run: Path, role: str = "administer") -> None:
        token = make_link(run, "anna", role)
        status, answer = await self.post("login", {"token": token})
        assert status == 200
        self.key = answer["key"]

    async def post(self, path: str, body: object, **headers: str) -> tuple[int, dict[str, Any]]:
        async with self.http.post(
            f"{URL}/{path}", json=body, headers={KEY_HEADER: self.key, **headers}
        ) as answer:
            return answer.status, await answer.json()

    async def messages(self) -> AsyncIterator[tuple[str, Any]]:
        async with self.http.get(f"{URL}/live", headers={KEY_HEADER: self.key}) as answer:
            assert answer.status == 200
            told = ""
            async for part in answer.content.iter_any():
                *whole, told = (told + part.decode()).split("\n\n")
                for message in whole:
                    kind, data = message.splitlines()
                    yield kind.removeprefix("event: "), json.loads(data.removeprefix("data: "))


@asynccontextmanager
async def served(daemon: Daemon) -> AsyncIterator[Page]:
    run = daemon.socket.parent
    listener = ListeningSocket.listen(run / PAGE_SOCKET)
    connector = aiohttp.UnixConnector(str(listener.path))
    jar = aiohttp.CookieJar(unsafe=True)
    try:
        async with (
            asyncio.timeout(LIMIT_S),
            CommandRunner(daemon.socket) as operations,
            WebServer(operations, link_validator(run)) as server,
        ):
            await server.listen(listener.socket)
            async with aiohttp.ClientSession(connector=connector, cookie_jar=jar) as http:
                yield Page(http)
    finally:
        listener.close()


def run(daemon: Daemon, story: Callable[[Page], Awaitable[None]]) -> None:
    async def main() -> None:
        async with served(daemon) as page:
            await story(page)

    asyncio.run(main())


@pytest.mark.release
def test_without_a_session_only_the_empty_page_is_served(daemon: Daemon) -> None:
    async def story(page: Page) -> None:
        async with page.http.get(URL) as answer:
            assert answer.status == 200
            policy = answer.headers["Content-Security-Policy"]
            assert (
                "default-src 'none'" in policy
                and "unsafe" not in policy
                and "frame-ancestors 'none'" in policy
            )
        async with page.http.get(f"{URL}/live") as answer:
            assert (answer.status, await answer.json()) == (401, {"error": ""})
        for path in ("events", "act", "query", "question", "verdict", "logout"):
            assert (await page.post(path, ORDER))[0] == 401
        assert (await page.post("login", {"token": "guessed"}))[0] == 401
        for path in ("../server.py", "server.py", "__init__.py", "%2e%2e/server.py"):
            async with page.http.get(f"{URL}/{path}") as answer:
                assert answer.status == 404

    run(daemon, story)


@pytest.mark.release
def test_a_request_that_another_page_forges_is_refused(daemon: Daemon) -> None:
    async def story(page: Page) -> None:
        await page.log_in(daemon.socket.parent)
        (cookie,) = page.http.cookie_jar
        assert (cookie["httponly"], cookie["samesite"], cookie["path"]) == (True, "Strict", "/")
        # The browser adds the cookie, but another page cannot know the key.
        assert (await page.post("act", ORDER, **{KEY_HEADER: "guessed"}))[0] == 401
        # A form can send no JSON with its type.
        headers = {KEY_HEADER: page.key, "Content-Type": "text/plain"}
        async with page.http.post(f"{URL}/act", data=json.dumps(ORDER), headers=headers) as answer:
            assert answer.status == 400
        async with page.http.post(f"{URL}/login", data={"token": "x"}) as answer:
            assert answer.status == 400

    run(daemon, story)


@pytest.mark.release
def test_an_order_is_carried_out_once_and_shown(daemon: Daemon) -> None:
    async def story(page: Page) -> None:
        await page.log_in(daemon.socket.parent)
        kinds, status = set(), None
        messages = page.messages()
        async for kind, data in messages:
            kinds.add(kind)
            if kind == "hello":
                assert data["session"] == {"name": "anna", "role": "administer"}
                disable = next(each for each in data["actions"] if each["name"] == "disable")
                assert disable["has_question"]
                first, again = [await page.post("act", ORDER) for _ in range(2)]
                assert first[0] == again[0] == 200 and first[1]["id"] == again[1]["id"]
            if kind == "status":
                status = data
            if kind == "jobs" and data["jobs"][0]["state"] != "running":
                assert [job["progress"] for job in data["jobs"]] == ["node 0 is disabled"]
                kinds.add("done")
            if (
                kinds >= {"done", "changed", "timeline", "alive"}
                and status
                and "DISABLED" in status["nodes"][0]["state"]
            ):
                break
        await messages.aclose()  # type: ignore[attr-defined]

    run(daemon, story)


WRONG = [
    ({}, 400, "a request needs an id"),
    ({**ORDER, "action": "explode"}, 400, "there is no action 'explode'"),
    ({**ORDER, "server": "the one before a failover"}, 409, "another server answers now"),
    ({**ORDER, "node": "0"}, 400, "'disable' needs 'node'"),
    ({**ORDER, "node": True}, 400, "'disable' needs 'node'"),
    ({**ORDER, "action": "drain", "force": "yes"}, 400, "'drain' needs 'force'"),
    ({"id": ORDER["id"], "action": "disable"}, 400, "'disable' needs 'node'"),
    ({**ORDER, "action": "close", "path": "a", "handles": [1]}, 400, "'close' needs 'handles'"),
    ({**ORDER, "action": "share-remove", "share": "a"}, 403, "may not do this"),
    (["disable"], 400, "the body has to be a JSON object"),
    (ORDER, 403, "role 'view' may not do this"),
]


@pytest.mark.release
def test_wrong_orders_are_refused(daemon: Daemon) -> None:
    async def story(page: Page) -> None:
        for order, status, why in WRONG:
            await page.log_in(daemon.socket.parent, "view" if status == 403 else "operate")
            found, answer = await page.post("act", order)
            assert found == status and why in answer["error"]

    run(daemon, story)


@pytest.mark.release
def test_a_viewer_can_run_no_action_and_no_query_of_a_higher_role(daemon: Daemon) -> None:
    async def story(page: Page) -> None:
        await page.log_in(daemon.socket.parent, "view")
        for name in ACTIONS:
            assert (await page.post("act", {**ORDER, "action": name}))[0] == 403, name
        for name in ("directories", "groups", "access", "share-options", "share-grant", "share-revoke"):
            assert (await page.post("query", {"query": name}))[0] == 403, name

    run(daemon, story)


def test_a_change_that_is_asked_as_a_query_is_only_a_dry_run() -> None:
    class Runner:
        async def run_uncached(self, command, *, pool, **arguments):
            return arguments

    changes = [name for name, query in queries.QUERIES.items() if query in DEFINITIONS and is_change(query)]
    assert changes
    for name in changes:
        assert asyncio.run(queries.Queries(Runner()).ask(name, {"dry_run": False})) == {"dry_run": True}


def test_a_query_that_began_before_a_change_does_not_answer_one_after_it() -> None:
    class Runner:
        stored = "old"

        async def run_uncached(self, command, *, pool):
            read = self.stored
            await asyncio.sleep(0)
            has_read.set()
            await may_answer.wait()
            return {"value": read}

    async def main() -> list:
        runner = Runner()
        asker = queries.Queries(runner)

        async def ask_after_a_change():
            await has_read.wait()
            runner.stored = "new"
            asker.outdate()
            may_answer.set()
            return await asker.ask("shares", {})

        return await asyncio.gather(asker.ask("shares", {}), ask_after_a_change())

    has_read, may_answer = asyncio.Event(), asyncio.Event()
    assert asyncio.run(main()) == [{"value": "old"}, {"value": "new"}]


def test_queries_that_hang_are_limited_and_do_not_block_the_verdict(daemon: Daemon, monkeypatch) -> None:
    release, calls = threading.Event(), []

    def hang(cluster: object, *, path: str) -> dict:
        calls.append(path)
        release.wait(LIMIT_S)
        return {}

    monkeypatch.setitem(queries.QUERIES, "files", hang)

    async def story(page: Page) -> None:
        await page.log_in(daemon.socket.parent, "view")
        assert (await page.post("query", {"query": "close"}))[0] == 400
        paths = [str(number) for number in range(queries.RUNNING_MAX + 1)] * 2
        answers = asyncio.as_completed(
            [page.post("query", {"query": "files", "path": each}) for each in paths]
        )
        for _ in range(2):
            assert "still waiting" in (await next(answers))[1]["error"]
        assert "level" in (await page.post("verdict", {}))[1]
        assert len(calls) == len(set(calls))
        release.set()
        await asyncio.gather(*answers)

    run(daemon, story)


@pytest.mark.release
def test_a_password_reaches_neither_the_log_nor_other_browsers(daemon: Daemon, caplog) -> None:
    caplog.set_level("INFO")

    async def story(page: Page) -> None:
        await page.log_in(daemon.socket.parent)
        join = {"action": "domain-join", "realm": "no\nrealm", "name": "nas", "password": "s3cret"}
        await page.post("act", ORDER | join)
        async for kind, data in page.messages():
            assert "s3cret" not in str(data)
            if kind == "jobs" and data["jobs"][0]["state"] == "failed":
                break

    run(daemon, story)
    assert "'nas'" in caplog.text and "s3cret" not in caplog.text and "no\nrealm" not in caplog.text


def test_a_page_that_does_not_read_loses_its_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "UNREAD_MAX", 10)

    async def main() -> None:
        told = live.LiveFeed(CommandRunner("no daemon"))
        told.publish("status", {})
        slow, quick = told.subscribe(), told.subscribe()
        for stream in (slow, quick):
            assert (await anext(stream)).startswith(b"event: status")
        for number in range(20):
            told.publish("jobs", number)
            assert await anext(quick) == live.encode_event("jobs", number)
        assert [each async for each in slow] == []

    asyncio.run(main())


def test_a_browser_that_connects_while_the_daemon_hangs_is_not_told_that_all_is_current(
    daemon: Daemon, monkeypatch
) -> None:
    async def first_kinds(feed: live.LiveFeed) -> list[bytes]:
        stream = feed.subscribe()
        kinds = [await anext(stream)]
        feed.close()
        return [each.split()[1] for each in [*kinds, *[each async for each in stream]]]

    async def main() -> None:
        feed = live.LiveFeed(CommandRunner(daemon.socket))
        await feed._poll_status()
        monkeypatch.setattr(live, "_ALIVE_S", LIMIT_S)
        assert await first_kinds(feed) == [b"status", b"alive"]
        monkeypatch.setattr(live, "_ALIVE_S", -1)
        assert await first_kinds(feed) == [b"status"]

    asyncio.run(main())


def test_the_page_loads_nothing_from_elsewhere() -> None:
    for file in STATIC.rglob("*.*"):
        text = file.read_text()
        found = set(re.findall(r"(?:https?:)?//[\w.]+", re.sub(r"(?m)^\s*//.*$", "", text)))
        assert found <= {"http://www.w3.org"}, file.name
        assert not re.search(r"innerHTML|insertAdjacentHTML|document\.write|\beval\(|\bstyle=", text), (
            file.name
        )
