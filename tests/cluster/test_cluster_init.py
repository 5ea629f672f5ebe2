# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl cluster init` on three hosts with sshd: from nothing to a healthy cluster."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.logins import allow_logins

LIMIT_S = 100.0
PUBLIC = "10.78.0.201"
OPTIONS = [
    *("--node", "alpha=10.77.0.1", "--node", "n1", "--node", "10.77.0.3"),
    *("--address", PUBLIC, "--lock", "/cluster/.ctdb/lock", "--yes"),
]
OCCUPY = "import socket; s = socket.create_server(('10.77.0.2', 4379)); s.accept()"


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    with Lab(nodes=3, clients=0) as built:
        allow_logins(built, tmp_path)
        for host in built.nodes:
            # The machine's own settings of event scripts would count in the lab, too.
            built.path(host, "/etc/ctdb/script.options").unlink(missing_ok=True)
        yield built


def init(lab: Lab, *options: str, host: str = "n0") -> subprocess.CompletedProcess[str]:
    return lab.run(host, ["ctdbctl", "cluster", "init", *options], timeout_s=LIMIT_S, check=False)


def files(lab: Lab) -> list[dict[str, tuple[int, bytes]]]:
    """The files of each host, with their modes."""
    return [
        {path.name: (path.stat().st_mode & 0o777, path.read_bytes()) for path in etc.iterdir()}
        for etc in (lab.path(host, "/etc/ctdbpy") for host in lab.nodes)
        if etc.is_dir()
    ]


@pytest.mark.release
def test_one_command_makes_a_healthy_cluster(lab: Lab) -> None:
    for host in lab.nodes:
        lab.path(host, "/etc/ctdbpy").mkdir(exist_ok=True)
    occupant = lab.spawn("n1", ["python3", "-c", OCCUPY], lab.path("n1", "/var/log/occupant"))
    listens = ["sh", "-c", "ss -ltn | grep 10.77.0.2:4379"]
    wait_until(
        "the port is taken",
        lambda: lab.run("n1", listens, timeout_s=LIMIT_S, check=False).returncode == 0,
        timeout_s=20,
    )
    lab.run("n2", ["ip", "address", "add", f"{PUBLIC}/24", "dev", "pub0"], timeout_s=LIMIT_S)
    refused = init(lab, *OPTIONS)
    assert refused.returncode == 1
    assert "nothing was changed:\nn1 (10.77.0.2): TCP port 4379 of 10.77.0.2 is not free" in refused.stderr
    assert f"n2 (10.77.0.3): public address {PUBLIC} is on 'pub0' already" in refused.stderr
    assert files(lab) == [{}, {}, {}]
    occupant.kill()
    lab.run("n2", ["ip", "address", "del", f"{PUBLIC}/24", "dev", "pub0"], timeout_s=LIMIT_S)

    # The key cannot be written on the last host, so the command ends half way.
    in_the_way = lab.path("n2", "/etc/ctdbpy/cluster.key")
    in_the_way.mkdir()
    broken = init(lab, *OPTIONS)
    assert broken.returncode == 1
    assert "n2 (10.77.0.3): cannot write '/etc/ctdbpy/cluster.key'" in broken.stderr
    assert "run 'ctdbctl cluster init' again" in broken.stderr
    in_the_way.rmdir()

    done = init(lab, "--yes")
    assert (done.returncode, done.stdout.splitlines()[0]) == (0, "OK: 3 nodes serve, and 1 public address")
    before = files(lab)
    assert before[0] == before[1] == before[2]
    assert {name: mode for name, (mode, _content) in before[0].items()} == {
        "cluster.yaml": 0o644,
        "cluster.key": 0o400,
        "cluster.formed": 0o644,
    }
    again = init(lab, *OPTIONS, host="n1")
    assert again.returncode == 1 and "its daemon runs already, as node 1" in again.stderr
    assert files(lab) == before
    status = json.loads(lab.run("n0", ["ctdbctl", "status", "--json"], timeout_s=LIMIT_S).stdout)
    assert status["notes"] == []
    assert [row["profile"]["security"] for row in status["nodes"]] == ["require"] * 3


@pytest.mark.release
def test_without_options_it_asks_on_a_terminal(lab: Lab) -> None:
    """README's line."""
    typed = ["10.77.0.1", "n1, n2", f"{PUBLIC}/24", "/cluster/.ctdb/lock", "y"]
    on_terminal = ["script", "-qec", "ctdbctl cluster init", "/dev/null"]
    done = lab.run("n0", on_terminal, input="\n".join([*typed, ""]), timeout_s=LIMIT_S)
    assert "OK: 3 nodes serve, and 1 public address" in done.stdout
    shown = [lab.run(host, ["ip", "-brief", "address"], timeout_s=LIMIT_S).stdout for host in lab.nodes]
    assert sum(f" {PUBLIC}/24" in each for each in shown) == 1
