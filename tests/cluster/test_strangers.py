# SPDX-License-Identifier: GPL-3.0-or-later
"""Without the cluster key nobody reads, changes or stops anything. Each kind of attempt is one log line."""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from tests.cluster.history import name_of, problems
from tests.cluster.run import Run
from tests.cluster.stranger import KINDS, NOBODY

ROOT = str(Path(__file__).resolve().parents[2])
KEY_FILE = "/etc/ctdbpy/cluster.key"
TIMES = 100
HALF_HANDSHAKES = 1000
#: A line of the log without its time, level and process.
LINE = re.compile(r"^.*?ctdbpyd?\S*: ")
#: On a busy machine a daemon logs this by itself.
PAUSE = "NOTICE: this host was paused for"


class Site:
    """Three nodes with secure links, clients at work, and one more host on the private network."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.cluster = Cluster(lab, "ctdbpy", members=3, secure=True, patient=True)
        self.cluster.configure()
        self.outsider = lab.nodes[3]
        lab.path(self.outsider, KEY_FILE).unlink()
        self.cluster.up()
        self.run = self.start_clients("secretive.tdb", *self.cluster.hosts)

    def start_clients(self, database: str, *hosts: str) -> Run:
        """Have clients change records on these hosts."""
        run = Run(self.cluster, database, keys=20)
        for host in hosts:
            run.start(host, 100_000_000)
        run.wait_for_changes(300)
        return run

    def stop_clients(self) -> None:
        """End the clients, and check that no change was lost."""
        self.run.kill()
        assert list(problems(self.run.changes(), self.run.finals())) == [], self.cluster.log_end(
            "n0", lines=200
        )

    def generation(self) -> str:
        """The first node's generation. Each recovery makes a new one."""
        said = self.cluster.tool("n0", "status").stdout
        return next(line for line in said.splitlines() if line.startswith("Generation"))

    def try_as(self, host: str, pnn: int, kind: str, *options: str, address: str = "") -> list[str]:
        """Have a stranger on a host try one kind as node `pnn`. Returns what the first node logged."""
        log = self.cluster.log("n0")
        before = log.stat().st_size
        own = address or self.lab.address(host, "private")
        times = str(HALF_HANDSHAKES if kind == "half handshake" else TIMES)
        argv = [
            sys.executable,
            "-m",
            "tests.cluster.stranger",
            kind,
            f"0={self.lab.address('n0', 'private')}",
        ]
        self.lab.run(host, [*argv, f"{pnn}={own}", times, *options], timeout_s=60, env={"PYTHONPATH": ROOT})
        self.run.wait_for_changes(300)
        return [line for line in log.read_bytes()[before:].decode().splitlines() if PAUSE not in line]


@pytest.fixture
def site() -> Iterator[Site]:
    with Lab(nodes=4, clients=0) as lab:
        yield Site(lab)


@pytest.mark.long
def test_a_capture_of_the_private_network_holds_no_key_name_or_value(site: Site) -> None:
    lab, cluster = site.lab, site.cluster
    capture = lab.path("n0", "/tmp/private.pcapng")
    argv = ["tshark", "-q", "-i", "priv0", "-w", "/tmp/private.pcapng"]
    listener = lab.spawn("n0", argv, lab.path("n0", "/tmp/tshark.log"))
    wait_until("tshark listens", lambda: capture.exists() and capture.stat().st_size, timeout_s=30)
    cluster.tool("n1", "attach", "confidential.tdb", "persistent")
    cluster.tool("n1", "pstore", "confidential.tdb", "owner", "nobody-may-read-this")
    assert cluster.tool("n0", "pfetch", "confidential.tdb", "owner").stdout.strip() == "nobody-may-read-this"
    site.run.wait_for_changes(500)
    # The capture has what is readable: this is a request to the same port.
    site.try_as("n1", 1, "web browser")
    wait_until("the request is in the file", lambda: b"GET / HTTP" in capture.read_bytes(), timeout_s=30)
    listener.kill()

    def frames(wanted: str) -> int:
        argv = ["tshark", "-r", "/tmp/private.pcapng", "-Y", wanted, "-T", "fields", "-e", "frame.number"]
        return len(lab.run("n0", argv, timeout_s=100).stdout.splitlines())

    secret = lab.path("n0", KEY_FILE).read_text().split()[1]
    words = ["secretive.tdb", "confidential.tdb", "nobody-may-read-this", secret[:16], name_of(1).decode()]
    assert frames("tcp.port == 4379 && tcp.len > 0") > 1000
    assert frames('frame contains "GET / HTTP"') > 0
    hidden = [f'frame contains "{word}"' for word in words]
    hidden.append(f"frame contains {':'.join([secret[:2]] * 8)}")
    assert frames(" || ".join(hidden)) == 0


@pytest.mark.release
@pytest.mark.parametrize(
    "who", ["a host that is no node", pytest.param("an ordinary user of a node", marks=pytest.mark.long)]
)
def test_strangers_change_nothing_and_each_kind_is_one_line(site: Site, who: str) -> None:
    host, options = (site.outsider, ()) if who == "a host that is no node" else ("n1", ("--ordinary",))
    generation = site.generation()
    lines: list[str] = []
    for kind in KINDS:
        if kind != "files" or options:
            lines += site.try_as(host, 1, kind, *options)
    assert site.generation() == generation, "there was a recovery"
    site.cluster.wait_healthy()
    counts = Counter(LINE.sub("", line) for line in lines)
    assert counts, "nothing was logged"
    assert max(counts.values()) == 1, counts
    assert len(counts) <= len(KINDS) + 2, counts
    assert all(site.lab.address(host, "private") in line or "node 1" in line for line in counts), counts


@pytest.mark.long
def test_the_tools_refuse_an_ordinary_user(site: Site) -> None:
    user = ["setpriv", "--reuid", str(NOBODY), "--regid", str(NOBODY), "--clear-groups"]
    for command in (["ctdb", "status"], ["ctdb", "ban", "60"], ["cat", KEY_FILE]):
        done = site.lab.run("n1", [*user, *command], timeout_s=30, check=False)
        assert done.returncode != 0, command


@pytest.mark.long
def test_a_key_that_others_can_read_is_named_with_its_repair(site: Site) -> None:
    lab, cluster = site.lab, site.cluster
    site.stop_clients()
    site.run = site.start_clients("later.tdb", "n0", "n1")
    cluster.stop("n2")
    key = lab.path("n2", KEY_FILE)
    key.chmod(0o644)
    before = cluster.log("n0").stat().st_size
    cluster.start("n2")
    refused = f"cannot use '{KEY_FILE}': its mode is 0644, not 0400; run 'chmod 0400 {KEY_FILE}'"
    wait_until("node 2 says why", lambda: refused in cluster.log("n2").read_text(), timeout_s=30)
    wait_until("node 0 says why", lambda: b"node 2" in cluster.log("n0").read_bytes()[before:], timeout_s=30)
    site.run.wait_for_changes(500, "n0", "n1")
    lab.run("n2", ["chmod", "0400", KEY_FILE], timeout_s=30)
    cluster.wait_healthy()
    assert cluster.log("n2").read_text().count(refused) == 1
    # While the daemon runs it keeps its keys, even if the file gets another owner.
    generation = site.generation()
    lab.run("n2", ["chown", str(NOBODY), KEY_FILE], timeout_s=30)
    owned = f"it belongs to user {NOBODY}, not to root; run 'chown 0:0 {KEY_FILE} && chmod 0400 {KEY_FILE}'"
    wait_until("node 2 names the owner", lambda: owned in cluster.log("n2").read_text(), timeout_s=30)
    site.run.wait_for_changes(300)
    assert site.generation() == generation
    lab.run("n2", ["chown", "0:0", KEY_FILE], timeout_s=30)


@pytest.mark.long
def test_a_host_with_the_address_of_a_lost_node_does_not_become_that_node(site: Site) -> None:
    lab, cluster = site.lab, site.cluster
    address = lab.address("n2", "private")
    site.stop_clients()
    site.run = site.start_clients("later.tdb", "n0", "n1")
    lab.power_off("n2")
    wait_until("node 2 is lost", lambda: "DISCONNECTED" in cluster.tool("n0", "status").stdout, timeout_s=60)
    cluster.wait_healthy(["n0", "n1"])
    lab.run(site.outsider, ["ip", "address", "add", f"{address}/24", "dev", "priv0"], timeout_s=30)
    # Otherwise the kernel sends to the lost host for up to a minute.
    lab.run("n0", ["ip", "neighbour", "flush", "dev", "priv0"], timeout_s=30)
    lines: list[str] = []
    for kind in ("orders", "unknown key", "wrong secret", "datagrams"):
        lines += site.try_as(site.outsider, 2, kind, address=address)
    counts = Counter(LINE.sub("", line) for line in lines)
    assert max(counts.values()) == 1, counts
    said = cluster.tool("n0", "status").stdout
    assert re.search(rf"pnn:2 {address} +DISCONNECTED", said), said
    site.stop_clients()
