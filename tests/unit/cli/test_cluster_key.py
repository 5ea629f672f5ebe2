# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster key` on two daemons whose links are not secure: keys go by a stand-in for ssh."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from ctdbpy.admin.configuration import cluster_keys
from ctdbpy.backup.collection import collect_files
from ctdbpy.client.nodes import Cluster as Nodes
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.paths import Paths
from ctdbpy.diagnosis.support_bundle.masking import MASK, mask_text
from ctdbpy.wire.cluster_keys import ClusterKey
from tests.unit.cli.conftest import Run
from tests.unit.daemon.conftest import Cluster, Daemon, wait_until
from tests.unit.daemon.test_nodes import sees

Key = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def key(run: Run) -> Key:
    """Run `ctdbctl cluster key` as an administrator of this node."""

    def key(node: Daemon, *arguments: str) -> subprocess.CompletedProcess[str]:
        environ = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(node.base)}
        return run("cluster", "key", *arguments, socket=node.socket, **environ)

    return key


@pytest.fixture
def pair(make: Cluster) -> Iterator[list[Daemon]]:
    """Two connected daemons, and `reach` in the first one's directory, which runs a command on the second."""
    nodes = make(2)
    for node in nodes:
        node.spawn()
    for node in nodes:
        node.wait_serving()
    wait_until(lambda: all(sees(node, 2) for node in nodes), "both see both")
    reach = nodes[0].base / "reach"
    # The file's path is the same on every host. Here it is changed to the other node's directory.
    reach.write_text(
        f'#!/bin/sh\necho "$1" >>{nodes[0].base}/argv\n'
        f'sh -c "$(echo "$1" | sed s,{nodes[0].base},{nodes[1].base},g)"\n'
    )
    reach.chmod(0o755)
    yield nodes


def told(done: subprocess.CompletedProcess[str]) -> Any:
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.release
def test_a_key_is_made_distributed_shown_and_replaced(pair: list[Daemon], key: Key) -> None:
    first, second = pair
    via = ("--yes", "--via", str(first.base / "reach"))
    assert "make" in key(first, "--help").stdout
    assert "'ctdbctl cluster key make' makes the first key" in key(first, "push", *via).stderr
    old = told(key(first, "make", "--json"))["key"]
    again = key(first, "make")
    assert (again.returncode, f"has key {old} already" in again.stderr) == (1, True)
    wait_until(
        lambda: told(key(first, "status", "--json"))["nodes"][0]["uses"] == old, "the daemon uses the key"
    )
    assert f"node 0 has key {old} already" in key(second, "make").stderr
    assert told(key(first, "push", "--json", *via))["copied"] == [1]
    wait_until(
        lambda: (
            [node["heartbeats"] for node in told(key(first, "status", "--json"))["nodes"]] == ["signed"] * 2
        ),
        "all heartbeats are signed",
    )
    assert "all nodes have key" in key(first, "push", *via).stdout
    done = key(first, "rotate", *via)
    assert done.returncode == 0, done.stderr
    (new,) = read_keys(first.base / "cluster.key")
    assert f"all nodes use key {new.id}, and the old one is gone" in done.stdout
    assert read_keys(second.base / "cluster.key") == (new,)
    # No secret in an argument, a log or an answer.
    for text in ((first.base / "argv").read_text(), first.log(), second.log(), done.stdout, done.stderr):
        assert new.secret.hex() not in text


@pytest.mark.release
def test_a_missing_node_is_named_and_the_old_key_stays_in_use(pair: list[Daemon], key: Key) -> None:
    first, second = pair
    via = ("--yes", "--via", str(first.base / "reach"))
    old = told(key(first, "make", "--json"))["key"]
    told(key(first, "push", "--json", *via))
    wait_until(lambda: told(key(first, "status", "--json"))["nodes"][1]["uses"] == old, "both have the key")
    second.end()
    wait_until(lambda: sees(first, 1), "the second is missing")
    begun = key(first, "rotate", *via)
    assert (begun.returncode, begun.stdout.startswith("node 1 is missing, so key ")) == (1, True), (
        begun.stderr
    )
    assert read_keys(first.base / "cluster.key")[0].id == old
    assert "is distributed, but node 1 is missing" in key(first, "status").stdout
    forced = key(first, "rotate", "--now", *via)
    assert forced.returncode == 0, forced.stderr
    assert "node 1 is missing; before it starts again, copy the key there" in forced.stdout
    (new,) = read_keys(first.base / "cluster.key")
    assert new.id != old


@pytest.mark.release
def test_a_rotation_that_another_one_overtakes_ends_with_that_key(
    make: Cluster, key: Key, monkeypatch: pytest.MonkeyPatch
) -> None:
    (daemon,) = make()
    daemon.start()
    old = told(key(daemon, "make", "--json"))["key"]
    winner, loser = (ClusterKey(f"{int(old, 16) + more:08x}", bytes(32)) for more in (1, 2))
    write = cluster_keys._write
    monkeypatch.setattr(cluster_keys, "generate_key", lambda _known: loser)
    monkeypatch.setattr(cluster_keys, "_write", lambda path, _keys: write(path, (winner,)))
    with daemon.connect() as connection:
        cluster, path = Nodes(connection, limit_s=20), daemon.base / "cluster.key"
        assert cluster_keys.rotate(cluster, path, print, "false", now=False) == (winner.id, [])


@pytest.mark.release
def test_a_host_that_cannot_be_reached_is_named(pair: list[Daemon], key: Key) -> None:
    told(key(pair[0], "make", "--json"))
    failed = key(pair[0], "push", "--yes", "--via", "sh -c 'echo no route >&2; exit 255'")
    assert failed.returncode == 1
    assert "cluster.key' cannot be copied to node 1 at 127." in failed.stderr
    assert "no route" in failed.stderr


def test_bundles_and_backups_keep_the_secret(tmp_path: Path, run: Run) -> None:
    base = tmp_path / "etc"
    base.mkdir()
    environ = {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(base)}
    assert run("cluster", "key", "make", **environ).returncode == 0
    path = base / "cluster.key"
    assert path.stat().st_mode & 0o7777 == 0o400
    (made,) = read_keys(path)
    assert mask_text(path.read_text()) == f"{made.id} {MASK}\n"
    for name in ("cluster.key", "cluster.key~"):
        copy = tmp_path / "host/etc/ctdbpy" / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(path.read_text())
    for secrets in (False, True):
        files, _missing = collect_files(Paths.from_environment({}), secrets=secrets, root=tmp_path / "host")
        assert any(made.secret.hex().encode() in each.content for each in files) is secrets
        assert all(each.is_secret for each in files if "cluster.key" in each.path)
