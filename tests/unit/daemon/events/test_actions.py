# SPDX-License-Identifier: GPL-3.0-or-later
"""A client runs node actions on real daemons."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import sys
from dataclasses import replace

import pytest

from ctdbpy.core.effects import RunAction
from ctdbpy.daemon.events.actions import ActionRunner
from ctdbpy.errors import ClientError, ServiceError
from ctdbpy.host.process.children import Children
from ctdbpy.runtime import run_action
from ctdbpy.runtime.node_actions import run_on_node, run_on_nodes
from ctdbpy.servers.storage.subject import MEASURE_SPACE
from ctdbpy.wire.controls import Control


@pytest.mark.release
def test_each_node_answers_or_is_named_with_its_error(make, tmp_path):
    nodes = make(2)
    for node in nodes:
        node.start(CTDB_SCRIPT_VARDIR=str(node.base / "scripts"))
    with nodes[0].connect() as connection:
        paths = [str(tmp_path), str(tmp_path / "missing")]
        results, errors = run_on_nodes(connection, [0, 1, 5], MEASURE_SPACE, paths=paths)
        assert set(results) == {0, 1} and set(errors) == {5}
        for present, missing in results.values():
            assert present["size_bytes"] == shutil.disk_usage(tmp_path).total
            assert missing["error"] == "No such file or directory"
        with pytest.raises(ClientError, match=r"node 1: .*release does not have it"):
            run_on_node(connection, 1, replace(MEASURE_SPACE, name="os.system"))
        with pytest.raises(ClientError, match="unexpected keyword"):
            run_on_node(connection, 0, MEASURE_SPACE, paths=[], colour="red")
        with pytest.raises(ClientError, match="malformed"):
            connection.ask(Control.RUN_ACTION, "[" * 20000)


def test_an_action_that_needs_trust_is_refused_over_a_plain_link():
    with pytest.raises(ServiceError, match="without TLS"):
        run_action._run(b'{"action": "host.cluster-file", "arguments": {}}', is_trusted=False)


def test_queries_that_hang_do_not_block_other_actions(tmp_path, monkeypatch):
    monkeypatch.setattr("ctdbpy.daemon.events.actions.SHARED_SLOTS", 2)
    (tmp_path / "functions").write_text("exec sleep 60")
    children = Children()
    runner = ActionRunner(children, {**os.environ, "CTDB_BASE": str(tmp_path)}, tmp_path / "socket")

    def run(name):
        request = json.dumps({"action": name, "arguments": {"paths": []}}).encode()
        return runner.run(RunAction(1, request, is_trusted=True))

    async def main():
        hung = asyncio.gather(run("space.measure"), run("space.measure"), return_exceptions=True)
        third, other = await asyncio.gather(run("space.measure"), run("other.action"))
        hung.cancel()
        await asyncio.gather(hung, *(child.wait() for child in children.running), return_exceptions=True)
        assert "still running on this node (space.measure)" in third.error
        assert "does not have it" in other.error

    asyncio.run(main())


@pytest.mark.parametrize(
    ("body", "reply"),
    [
        ("return os.system('printf noise; printf noise >&2')", b"0"),
        ("return os.readlink('/proc/self/fd/0')", b'"/dev/null"'),
        (r"raise OSError('M\udcfcller')", rb"M\xfcller"),
        ("return {}['key']", b"KeyError at <string>:2: 'key'"),
    ],
)
def test_the_reply_is_only_the_result_or_the_error(body, reply):
    program = (
        "import os; from ctdbpy.runtime import run_action\n"
        f"def run(request, is_trusted): {body}\n"
        "run_action._run = run; run_action.main()"
    )
    result = subprocess.run([sys.executable, "-P", "-c", program], input=b"", capture_output=True)
    assert result.stdout + result.stderr == reply
