# SPDX-License-Identifier: GPL-3.0-or-later
"""A running cluster gets a key, then requires secure links: nothing restarts, and nobody can read or join."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from tests.cluster.history import problems
from tests.cluster.run import Run

LIMIT_S = 60.0
ROOT = str(Path(__file__).resolve().parents[2])
DATABASE = "confidential.tdb"
SECRET = "what-nobody-else-may-read"
#: Connects to the port of the first node, and does nothing or sends something.
PORT_CHECK = "import socket; socket.create_connection(('10.77.0.1', 4379)).close()"
GARBAGE = "import socket; socket.create_connection(('10.77.0.1', 4379)).sendall(b'GET / HTTP/1.0\\r\\n' * 9)"


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(nodes=3, clients=0) as built:
        yield built


def status(lab: Lab, host: str) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(lab.ctdbctl(host, "--json", "status", timeout_s=LIMIT_S).stdout)
    return found


def links(lab: Lab, host: str) -> list[str]:
    return [row["link"] for row in status(lab, host)["nodes"] if not row["this_node"]]


def start(lab: Lab) -> Cluster:
    """A cluster without a key, on a cluster file."""
    cluster = Cluster(lab, "ctdbpy", patient=True)
    cluster.configure()
    for host in lab.nodes:
        lab.path(host, "/etc/ctdbpy").mkdir()
        made = lab.ctdbctl(host, "config", "import", "-o", "/etc/ctdbpy/cluster.yaml", timeout_s=LIMIT_S)
        assert made.returncode == 0, made.stderr
        cluster.start(host)
    cluster.wait_healthy()
    return cluster


@pytest.mark.release
def test_a_running_cluster_becomes_secure_while_clients_write(lab: Lab) -> None:
    cluster = start(lab)
    before = status(lab, "n0")
    assert any("cluster key make" in note for note in before["notes"])
    assert links(lab, "n0") == ["plain", "plain"]
    run = Run(cluster, "moving.tdb", keys=5)
    run.start_everywhere(2, 100_000_000)
    run.wait_for_changes(300)

    # The key comes to one node after the other.
    assert lab.ctdbctl("n0", "cluster", "key", "make", timeout_s=LIMIT_S).returncode == 0
    key = lab.path("n0", "/etc/ctdbpy/cluster.key").read_bytes()
    for host in lab.nodes[1:]:
        run.wait_for_changes(50)
        path = lab.path(host, "/etc/ctdbpy/cluster.key")
        path.touch(0o400)
        path.write_bytes(key)
    for host in lab.nodes:
        wait_until(f"{host} has secure links", lambda: set(links(lab, host)) == {"secure"}, timeout_s=LIMIT_S)  # noqa: B023
    run.wait_for_changes(300)

    capture = lab.path("n0", "/tmp/frames")
    listener = lab.spawn(
        "n0",
        [sys.executable, "-m", "tests.cluster.capture", "/tmp/frames"],
        lab.path("n0", "/tmp/capture.log"),
        env={"PYTHONPATH": ROOT},
    )
    wait_until("the capture runs", capture.exists, timeout_s=LIMIT_S)
    # From now on, a plain connection is refused.
    file = lab.path("n0", "/tmp/secure.yaml")
    text = lab.path("n0", "/etc/ctdbpy/cluster.yaml").read_text()
    file.write_text(
        re.sub(
            r"(?m)^settings:\n(  cluster:\n)?", "settings:\n  cluster:\n    link security: require\n", text
        )
    )
    assert "link security" in file.read_text()
    applied = lab.ctdbctl("n0", "config", "apply", "--yes", "/tmp/secure.yaml", timeout_s=LIMIT_S)
    assert applied.returncode == 0, applied.stderr
    assert "restart" not in applied.stdout.replace("at once", "")
    cluster.tool("n1", "attach", DATABASE, "persistent")
    cluster.tool("n1", "pstore", DATABASE, "name", SECRET)
    assert cluster.tool("n0", "pfetch", DATABASE, "name").stdout.strip() == SECRET
    for program in (PORT_CHECK, GARBAGE) * 10:
        lab.run("n1", [sys.executable, "-c", program], timeout_s=LIMIT_S)
    run.wait_for_changes(300)
    after = status(lab, "n0")
    listener.kill()
    run.kill()

    assert after["generation"] == before["generation"], "there was a recovery"
    assert after["link_security"] == {"setting": "require", "has_key": True}
    assert after["notes"] == []
    assert links(lab, "n0") == ["secure", "secure"]
    log = cluster.log("n0").read_text()
    assert log.count("beside the link of node 1") <= 2
    frames = capture.read_bytes()
    assert len(frames) > 100_000
    for text in (DATABASE, SECRET, "moving.tdb", key.split()[1].decode()):
        assert text.encode() not in frames, text
    assert bytes.fromhex(key.split()[1].decode()) not in frames
    assert list(problems(run.changes(), run.finals())) == []


@pytest.mark.long
def test_a_node_without_the_key_is_refused_with_one_line_and_let_in_with_it(lab: Lab) -> None:
    key = "0a1b2c3d " + "5e" * 32 + "\n"
    cluster = Cluster(lab, "ctdbpy", patient=True)
    cluster.configure()
    for host in lab.nodes:
        with lab.path(host, "/etc/ctdb/ctdb.conf").open("a") as conf:
            conf.write("[cluster]\nlink security = require\n" if host != "n2" else "")
        path = lab.path(host, "/etc/ctdbpy/cluster.key")
        path.parent.mkdir()
        if host != "n2":
            path.touch(0o400)
            path.write_text(key)
        cluster.start(host)
    cluster.wait_healthy(lab.nodes[:2])
    wait_until("node 2 is refused", lambda: links(lab, "n0") == ["secure", "refused"], timeout_s=LIMIT_S)
    found = [each for each in status(lab, "n0")["verdict"]["findings"] if "link with node 2" in each["text"]]
    assert found and "it does not answer with TLS" in found[0]["text"]
    lines = [
        line for line in cluster.log("n0").read_text().splitlines() if "refused the link with node 2" in line
    ]
    assert len(lines) == 1
    assert "10.77.0.3" in lines[0] and "it has no cluster key" in lines[0]
    path = lab.path("n2", "/etc/ctdbpy/cluster.key")
    path.touch(0o400)
    path.write_text(key)
    cluster.wait_healthy()
    assert links(lab, "n0") == ["secure", "secure"]
    assert links(lab, "n2") == ["secure", "secure"]
