# SPDX-License-Identifier: GPL-3.0-or-later
"""Daemons read the key file when it changes, and sign their heartbeats with it. None of them restarts."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.client.cluster_keys import keys_of, unsigned_at
from ctdbpy.wire.cluster_keys import ClusterKey, keys_text
from ctdbpy.wire.controls import Control
from tests.unit.daemon.conftest import Cluster, Daemon, wait_until
from tests.unit.daemon.test_nodes import sees

OLD, NEW = ClusterKey("00000010", b"\x10" * 32), ClusterKey("00000020", b"\x20" * 32)


def put(node: Daemon, *keys: ClusterKey, mode: int = 0o400) -> Path:
    """Put a key file in place, as `mv` does."""
    path = node.base / "cluster.key"
    draft = path.with_name("draft")
    draft.write_text(keys_text(keys))
    draft.chmod(mode)
    return draft.replace(path)


def ids(node: Daemon) -> list[tuple[str, ...]]:
    with node.connect() as connection:
        return [each.ids for each in keys_of(connection)]


def unsigned(node: Daemon) -> dict[int, tuple[int, ...]]:
    with node.connect() as connection:
        return unsigned_at(connection, (0, 1))


def started(make: Cluster, *keys: ClusterKey) -> list[Daemon]:
    nodes = make(2)
    for node in nodes:
        if keys:
            put(node, *keys)
        node.spawn()
    for node in nodes:
        node.wait_serving()
    wait_until(lambda: all(sees(node, 2) for node in nodes), "both see both")
    return nodes


def recoveries(node: Daemon) -> int:
    with node.connect() as connection:
        return int(connection.ask(Control.STATISTICS).num_recoveries)


@pytest.mark.release
def test_keys_take_effect_and_are_replaced_in_running_daemons(make: Cluster) -> None:
    nodes = started(make)
    assert ids(nodes[0]) == [(), ()]
    before = [recoveries(node) for node in nodes]
    put(nodes[0], OLD)
    wait_until(lambda: ids(nodes[1]) == [(OLD.id,), ()], "node 1 hears of the key of node 0")
    put(nodes[1], OLD)
    wait_until(lambda: unsigned(nodes[0]) == {0: (), 1: ()}, "all heartbeats are signed")
    wait_until(lambda: ids(nodes[0]) == [(OLD.id,)] * 2, "both have the key")
    put(nodes[0], OLD, NEW)
    wait_until(lambda: ids(nodes[1]) == [(NEW.id,)] * 2, "both have the new key alone")
    assert unsigned(nodes[0]) == {0: (), 1: ()}
    assert [recoveries(node) for node in nodes] == before
    for node in nodes:
        assert "refused heartbeats" not in node.log()
        assert not any(key.secret.hex()[:8] in node.log() for key in (OLD, NEW))


@pytest.mark.release
def test_a_file_that_cannot_be_used_is_one_line_and_the_keys_stay(make: Cluster) -> None:
    nodes = started(make, OLD)
    path = put(nodes[0], NEW, mode=0o644)
    nodes[0].wait_log(rf"ERROR: cannot use '{path}': its mode is 0644, not 0400; run 'chmod 0400 {path}'")
    assert ids(nodes[0]) == [(OLD.id,)] * 2
    path.chmod(0o400)
    wait_until(lambda: ids(nodes[0])[0] == (NEW.id,), "the repaired file is in use")
    path.unlink()
    nodes[0].wait_log("is gone, and its keys are used until ctdbpyd ends")
    assert ids(nodes[0])[0] == (NEW.id,)
    assert nodes[0].log().count("its mode is 0644") <= 2


@pytest.mark.parametrize("text", ["nonsense\n", ""])
@pytest.mark.ci
def test_a_daemon_starts_without_keys_if_its_file_is_damaged(make: Cluster, text: str) -> None:
    (node,) = make()
    path = put(node)
    path.unlink()
    path.write_text(text)
    path.chmod(0o400)
    node.start()
    node.wait_log(rf"ERROR: cannot read '{path}.*; this node has no cluster key")
    assert ids(node) == [()]
