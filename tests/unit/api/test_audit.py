# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes of the NAS reach the API's list and stream, through a real daemon."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from ctdbpy.admin.commands import reasons
from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.remote import messages
from ctdbpy.api.authorization import Caller
from ctdbpy.api.command_runner import CALLER, CommandRunner
from ctdbpy.client.databases import TDB_LOCK
from ctdbpy.nas import commit, store
from ctdbpy.runtime.node import Node
from tests.unit.api.test_command_runner import until


def test_a_change_has_its_caller_and_a_stream_resumes_after_it(daemon, monkeypatch):
    def add_receiver(cluster, *, name):
        environ = {"CTDB_TEST_MODE": "yes", "CTDB_BASE": str(daemon.base)}
        node = replace(Node.from_environment(environ), author=cluster.connection.author)
        with TDB_LOCK:
            commit.commit(node, changes={f"receiver/{name}": {"name": name}}, expected={}, used_ids=[])

    monkeypatch.setattr("ctdbpy.api.command_runner.ROLES", {add_receiver: Role.ADMINISTER})
    # This daemon has no host of its own that it could reconcile.
    monkeypatch.setattr(store, "notify", lambda *_arguments: None)
    daemon.wait_log("own flags UNHEALTHY -> OK")

    async def add(name, position):
        CALLER.set(Caller("alice", Role.ADMINISTER, "192.0.2.7"))
        async with CommandRunner(daemon.socket) as runner:
            await runner.history.start_position()
            await runner.run(add_receiver, name=name)
            streamed = await until(runner.history.events(position), lambda node: node.change)
            return streamed[-1], await runner.run(reasons.events)

    first, _listed = asyncio.run(add("one", None))
    second, listed = asyncio.run(add("two", first.position))
    assert first.text == "receiver 'one' added by 'alice' with the API at 192.0.2.7: name 'one'"
    assert [each.change for each in listed.events if each.change] == [first.change, second.change]
    assert messages.encode_answer(second).change.fields[0].new == "two"
