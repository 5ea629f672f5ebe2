# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl qualify` notices each mistake of a file system, a network or a node, and lets sound ones pass."""

from __future__ import annotations

import json
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.admin.qualify import table
from ctdbpy.admin.qualify.context import Pace, QualifyOptions
from ctdbpy.admin.qualify.pool import WorkerPool
from ctdbpy.admin.qualify.report import CheckOutcome, CheckResult, QualifyVerdict, Report
from ctdbpy.admin.qualify.run import PREFIX, run
from ctdbpy.admin.qualify.steps.isolation import TABLE
from ctdbpy.admin.qualify.uses import Use
from ctdbpy.lab import Lab, clock, wait_until
from ctdbpy.lab.logins import allow_logins
from tests.cluster.file_systems import PLACE, mount_broken, shell
from tests.cluster.qualification import start

PACE = Pace("test", seconds=0.4, agents_per_node=2, pause_s=0, rounds=20, files=120, timeout_s=0.8)
#: Tests of the file system that other tests below prove: a configuration breaks them, or every FUSE file
#: system does.
PROVED_BELOW = {"places.lock", "hints.leases", "hints.notify", "locks.silent"}
#: The group "nfs" needs real servers: see test_nfs_exports_shipped.py.
MISTAKES = [
    test.name
    for test in table.TESTS
    if test.name.partition(".")[0] not in (*table.INDEPENDENT_GROUPS, "nfs") and test.name not in PROVED_BELOW
]
_LIMIT_S = 60.0


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """Three hosts without a daemon, and a file system for each mistake."""
    with Lab(nodes=3, clients=0) as built:
        nodes = "".join(f"{built.address(host, 'private')}\n" for host in built.nodes)
        for host in built.nodes:
            built.path(host, "/etc/ctdb").mkdir(exist_ok=True)
            built.path(host, "/etc/ctdb/nodes").write_text(nodes)
        mount_broken(built, ["none", "full", "nodes.disk", *MISTAKES], tmp_path_factory.mktemp("broken"))
        yield built


@pytest.fixture(scope="module")
def workers(lab: Lab) -> Iterator[WorkerPool]:
    found = start(lab)
    yield found
    found.close()


def run_tests(workers: WorkerPool, path: str, *only: str, **options: object) -> Report:
    """Run these tests."""
    given = QualifyOptions(path, PACE, only, **options)  # type: ignore[arg-type]
    return run(workers, given, {}, lambda *_progress: None)


def one(report: Report) -> CheckResult:
    (result,) = report.results
    return result


def not_passed(report: Report) -> dict[str, str]:
    return {each.name: each.text for each in report.results if each.outcome is not CheckOutcome.PASSED}


@pytest.mark.long
def test_a_file_system_without_mistakes_passes(workers: WorkerPool) -> None:
    report = run_tests(workers, f"{PLACE}/none", "places", "locks", "data", "names", "files", "hints")
    # What FUSE lacks: shared mappings without a cache, and leases and notification between its clients.
    assert not_passed(report).keys() == {"data.mapped", *PROVED_BELOW}
    assert report.verdict is QualifyVerdict.QUALIFIED
    assert report.advice["fileid:algorithm"] == "fsid"
    assert report.advice["kernel oplocks"] == report.advice["kernel change notify"] == "no"


@pytest.mark.long
@pytest.mark.parametrize("mistake", MISTAKES)
def test_each_mistake_is_noticed(workers: WorkerPool, mistake: str) -> None:
    found = one(run_tests(workers, f"{PLACE}/{mistake}", mistake))
    assert found.outcome in (CheckOutcome.FAILED, CheckOutcome.LIMITED), found.text
    assert found.rules_out == ((Use.PROGRAMS,) if mistake in ("data.append", "data.mapped") else ())
    print(found.text)


@pytest.mark.long
def test_a_full_file_system_ends_with_a_verdict(workers: WorkerPool) -> None:
    report = run_tests(workers, f"{PLACE}/full", "places.same", "data.closed")
    assert report.verdict is QualifyVerdict.NOT_TESTED
    assert all("No space left on device" in each.text for each in report.results)


@pytest.mark.long
def test_one_kernel_has_leases_notification_and_mappings_for_all(workers: WorkerPool) -> None:
    assert not_passed(run_tests(workers, "/cluster", "hints", "data.mapped")) == {}


@pytest.mark.release
def test_the_cluster_lock_has_to_be_one_file(lab: Lab, workers: WorkerPool) -> None:
    for lock, is_shared in (("/cluster/lock", True), ("/var/lib/ctdb/lock", False)):
        for host in lab.nodes:
            lab.path(host, "/etc/ctdb/ctdb.conf").write_text(f"[cluster]\ncluster lock = {lock}\n")
        found = one(run_tests(workers, "/cluster", "places.lock"))
        assert (found.outcome is CheckOutcome.PASSED) is is_shared, found.text
    assert "is not one file for all" in found.text
    for host in lab.nodes:
        lab.path(host, "/etc/ctdb/ctdb.conf").unlink()
    for host in lab.nodes:
        assert [*lab.path(host, "/var/lib/ctdb").glob(f"{PREFIX}*")] == []


@pytest.mark.long
def test_the_network_between_the_nodes_is_sound(workers: WorkerPool) -> None:
    report = run_tests(workers, "/cluster", "network.links", "network.moves", spare_address="10.78.0.250/24")
    assert not_passed(report) == {}
    (links, *_) = report.results
    assert links.pairs["median round trip, ms"].keys() == {"0-1", "0-2", "1-0", "1-2", "2-0", "2-1"}


@pytest.mark.long
def test_a_firewall_between_the_nodes_is_named(lab: Lab, workers: WorkerPool) -> None:
    for host in lab.nodes:
        shell(
            lab,
            host,
            "nft add table inet wall\n"
            "nft 'add chain inet wall arriving { type filter hook input priority 0; }'\n"
            "nft add rule inet wall arriving iifname != lo udp dport 1-65535 drop",
        )
    try:
        found = one(run_tests(workers, "/cluster", "network.links"))
    finally:
        for host in lab.nodes:
            shell(lab, host, "nft delete table inet wall")
    assert found.text == "no datagram arrives between the nodes"
    assert "open TCP and UDP port 4379" in found.repair


@pytest.mark.long
def test_faults_of_the_network_are_named(lab: Lab, workers: WorkerPool) -> None:
    lab.silence("n1", "n2", "private")
    try:
        assert (
            "nothing from node 1 reaches node 2" in one(run_tests(workers, "/cluster", "network.links")).text
        )
    finally:
        lab.mend("n1")
    shell(lab, "n2", "ip link set priv0 mtu 9000")
    shell(lab, "n1", "ip link set priv0 mtu 9000")
    found = one(run_tests(workers, "/cluster", "network.sizes"))
    shell(lab, "n1", "ip link set priv0 mtu 1500")
    shell(lab, "n2", "ip link set priv0 mtu 1500; ip address add 10.77.0.1/32 dev priv0")
    assert "1500 on node 0, 9000 on node 1" in found.text
    taken = one(run_tests(workers, "/cluster", "network.addresses"))
    shell(lab, "n2", "ip address del 10.77.0.1/32 dev priv0")
    assert "another machine answers for 10.77.0.1" in taken.text


@pytest.mark.long
def test_a_slow_cable_and_a_node_that_does_not_learn_a_moved_address_are_named(
    lab: Lab, workers: WorkerPool
) -> None:
    with_limit = """
nft add table inet slow
nft 'add chain inet slow arriving { type filter hook input priority 0; }'
nft add rule inet slow arriving ip saddr 10.77.0.1 limit rate over 1 mbytes/second drop
ip neighbour replace 10.78.0.251 lladdr 02:00:00:00:00:01 dev pub0 nud permanent
"""
    shell(lab, "n1", with_limit)
    try:
        found = not_passed(
            run_tests(workers, "/cluster", "network.speed", "network.moves", spare_address="10.78.0.251/24")
        )
    finally:
        shell(lab, "n1", "nft delete table inet slow; ip neighbour del 10.78.0.251 dev pub0")
    assert re.fullmatch(r"node 0 sends only .* MB/s to node 1", found["network.speed"])
    assert "after it has moved to node 0" in found["network.moves"]


@pytest.mark.long
def test_a_slow_disk_a_wrong_clock_and_low_limits_of_a_node_are_named(lab: Lab) -> None:
    shell(lab, "n2", f"mount --bind {PLACE}/nodes.disk /var/lib/ctdb")
    clock.install(lab)
    clock.jump(lab, "n2", 100)
    workers = start(lab, "prlimit", "--sigpending=100", "env", *map("=".join, clock.ENVIRON.items()))
    try:
        found = not_passed(run_tests(workers, "/cluster", "nodes.disk", "nodes.clocks", "nodes.limits"))
    finally:
        workers.close()
        shell(lab, "n2", "umount /var/lib/ctdb")
    assert "a sync of node 2 takes" in found["nodes.disk"]
    assert re.search(r"its clock is (99|100)\.\d s ahead of", found["nodes.clocks"])
    assert "only 100 signals may wait" in found["nodes.limits"]


@pytest.mark.long
def test_locks_of_a_node_that_is_cut_off_are_watched(lab: Lab) -> None:
    workers = start(lab)
    try:
        found = one(run_tests(workers, "/cluster", "locks.silent", cut_off=2, cut_off_s=1.5))
    finally:
        workers.close()
    assert "node 2 was cut off for 1.5 s, and its locks stayed" in found.text
    wait_until(
        "the node is back",
        lambda: TABLE not in shell(lab, "n2", "nft list tables"),
        timeout_s=_LIMIT_S,
    )


@pytest.mark.release
def test_one_command_tests_all_nodes_by_ssh(lab: Lab, tmp_path: Path) -> None:
    allow_logins(lab, tmp_path)
    argv = ["ctdbctl", "qualify", "/cluster", "--tests", "places.same,locks.woken"]
    done = lab.run("n0", [*argv, "--json"], timeout_s=_LIMIT_S, check=False)
    assert done.returncode == 0, done.stderr
    answer = json.loads(done.stdout)
    assert answer["verdict"] == "qualified" and [node["pnn"] for node in answer["nodes"]] == [0, 1, 2]
    # Every node has the report.
    again = lab.run("n2", ["ctdbctl", "qualify", "--last", "--json"], timeout_s=_LIMIT_S)
    assert json.loads(again.stdout)["tested_at"] == answer["tested_at"]

    # Ctrl-C in the middle of the next run: it has a verdict, and leaves nothing.
    log = tmp_path / "log"
    argv = ["ctdbctl", "qualify", "/cluster", "--progress", "--tests", "places.same,locks,data"]
    running = lab.spawn("n0", argv, log)
    wait_until("a test has begun", lambda: "competing" in log.read_text(), timeout_s=_LIMIT_S)
    running.signal(signal.SIGINT)
    assert running.wait(timeout_s=_LIMIT_S) == 4, log.read_text()
    assert "the run was interrupted" in log.read_text()
    assert [*lab.path("n0", "/cluster").glob(f"{PREFIX}*")] == []

    # The program is killed: the workers clean up.
    log.unlink()
    running = lab.spawn("n0", argv, log)
    wait_until("a test has begun", lambda: "competing" in log.read_text(), timeout_s=_LIMIT_S)
    running.kill()
    wait_until(
        "nothing is left",
        lambda: not [*lab.path("n0", "/cluster").glob(f"{PREFIX}*")],
        timeout_s=_LIMIT_S,
    )
