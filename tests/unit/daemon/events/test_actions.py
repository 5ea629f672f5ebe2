# SPDX-License-Identifier: GPL-3.0-or-later
"""A client runs node actions on real daemons."""

from __future__ import annotations

import shutil
from dataclasses import replace

import pytest

from ctdbpy.admin.node_actions import run_on_node, run_on_nodes
from ctdbpy.errors import ClientError, ServiceError
from ctdbpy.services import run_action
from ctdbpy.services.runtime.actions import REGISTRY
from ctdbpy.services.storage import space
from ctdbpy.wire.controls import Control


def test_each_node_answers_or_is_named_with_its_error(make, tmp_path):
    nodes = make(2)
    for node in nodes:
        node.start(CTDB_SCRIPT_VARDIR=str(node.base / "scripts"))
    with nodes[0].connect() as connection:
        paths = [str(tmp_path), str(tmp_path / "missing")]
        results, errors = run_on_nodes(connection, [0, 1, 5], space.measure, paths=paths)
        assert set(results) == {0, 1} and set(errors) == {5}
        for present, missing in results.values():
            assert present["size_bytes"] == shutil.disk_usage(tmp_path).total
            assert missing["error"] == "No such file or directory"
        with pytest.raises(ClientError, match=r"node 1: .*release does not have it"):
            run_on_node(connection, 1, replace(space.measure, name="os.system"))
        with pytest.raises(ClientError, match="unexpected keyword"):
            run_on_node(connection, 0, space.measure, paths=[], colour="red")
        with pytest.raises(ClientError, match="malformed"):
            connection.ask(Control.RUN_ACTION, "[" * 20000)


def test_an_action_that_needs_trust_is_refused_over_a_plain_link(monkeypatch):
    monkeypatch.setitem(REGISTRY, "space.measure", replace(space.measure, needs_trust=True))
    with pytest.raises(ServiceError, match="without TLS"):
        run_action._run(b'{"action": "space.measure", "arguments": {"paths": []}}', is_trusted=False)
