# SPDX-License-Identifier: GPL-3.0-or-later
"""NFSv3 locks of a whole cluster, with Debian's NFS-Ganesha: one lock manager, and locks that survive it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import EXPORT, Bed
from tests.cluster.handover import lock_node
from tests.cluster.nfs_holders import RANGE, Held, Repeated, log_of, recorded_clients, start_client
from tests.cluster.nfs_stage import LIMIT_S, add_open_export, for_this_release

pytestmark = pytest.mark.timeout(900)

STATD = "/var/lib/ctdb/nfs/statd"
#: `export add` leaves such a server's settings alone, and does not enable 61.nlm-forward.
BY_HAND = """
NFS_CORE_PARAM { Protocols = 3, 4; Enable_NLM = true; mount_path_pseudo = true; MNT_Port = 597; %s }
NFSv4 { Grace_Period = 5; RecoveryBackend = fs; Server_Scope = "lab"; }
"""


def places(bed: Bed, asked: str = "n0") -> dict[str, str]:
    """By public address, the node that has it, according to one node."""
    said = bed.cluster.tool(asked, "ip", "all").stdout
    return {address: f"n{pnn}" for address, pnn in re.findall(r"^(10\.\S+) (\d+)$", said, re.MULTILINE)}


@contextmanager
def nfs_bed() -> Iterator[Bed]:
    """rpc.statd runs as the owner of its directories: an ordinary user, as under Debian's unit."""
    with Bed(3, [], clients=3) as bed:
        for host in bed.lab.nodes:
            bed.lab.shell(host, f"install -d -o statd {STATD} {STATD}/sm {STATD}/sm.bak")
        add_open_export(bed)
        yield bed


@pytest.fixture
def bed() -> Iterator[Bed]:
    with nfs_bed() as bed:
        yield bed


@pytest.fixture
def held(bed: Bed) -> Iterator[Held]:
    with Held(bed) as held:
        yield held


@pytest.mark.long
class TestWhileTheLockNodeLives:
    """These tests share one bed."""

    @pytest.fixture(scope="class")
    @staticmethod
    def bed() -> Iterator[Bed]:
        with nfs_bed() as bed:
            yield bed

    @pytest.fixture
    def held(self, bed: Bed) -> Iterator[Held]:
        with Held(bed) as held:
            yield held
            for client in (held.holder, held.thief, held.worker):
                client.ask("unlock", held.address_b, held.file, 0, 0)
        wait_until("no client is recorded", lambda: not recorded_clients(bed, "n0"), timeout_s=LIMIT_S)

    def test_a_lock_is_valid_on_the_whole_cluster(self, bed: Bed, held: Held) -> None:
        assert held.thief.ask(*held.steal()) == "denied"
        free = (*held.steal()[:3], 500, 10, False)
        assert held.thief.ask(*free) == "granted", "another range is free"
        assert held.holder.ask("lock", held.address_b, held.file, 500, 10, False) == "denied"

    def test_the_lock_node_sees_clients_and_not_forwarders(self, bed: Bed, held: Held) -> None:
        assert held.thief.ask("lock", held.address_c, held.file, 500, 10, False) == "granted"
        clients = {bed.lab.address("c0"), bed.lab.address("c1")}
        assert recorded_clients(bed, held.c) == clients, "noted before their locks were granted"
        for host in bed.lab.nodes:
            watched = list(bed.lab.path(host, "/run/ctdb/nfs-statd/sm").iterdir())
            assert len(watched) == (2 if host == held.lock_node else 0), host

    def test_a_status_monitor_without_privileges_sees_the_lock_holders(self, bed: Bed, held: Held) -> None:
        user = bed.lab.run(held.lock_node, ["ps", "-o", "user=", "-C", "rpc.statd"], timeout_s=LIMIT_S).stdout
        assert user.split() == ["statd"]
        again = [
            held.holder.ask("lock", held.address_b, held.file, offset, 1, False) for offset in (10, 11, 12)
        ]
        assert again == ["granted"] * 3

    def test_locks_are_granted_while_an_address_moves(self, bed: Bed, held: Held) -> None:
        """The lock node lives, so clients need not reclaim their locks."""
        for node in (held.b, held.c):
            bed.ctl(f"ip move {held.address_c} {node[1:]}")
            assert held.thief.ask("lock", held.address_c, held.file, 3000, 10, False) == "granted"
            assert held.thief.ask("unlock", held.address_c, held.file, 3000, 10) == "granted"

    def test_routing_rules_and_routes_that_were_removed_are_restored(self, bed: Bed, held: Held) -> None:
        def routing() -> list[str]:
            said = bed.lab.shell(held.lock_node, "ip rule; ip route show table all")
            return sorted(line for line in said.splitlines() if " 459900" in line)

        before, restored = routing(), log_of(bed, held.lock_node).count("restored the routes")
        assert len(before) == 6
        for line in ("ip rule del pref 9000", f"ip route flush table 4599000{held.b[1:]}"):
            bed.lab.shell(held.lock_node, line)
            wait_until("they are back", lambda: routing() == before, timeout_s=LIMIT_S, pause_s=0.5)
        held.obtain(RANGE[0] + RANGE[1], 1)
        assert log_of(bed, held.lock_node).count("restored the routes") <= restored + 2

    def test_a_lock_manager_at_another_port_is_reported(self, bed: Bed, held: Held) -> None:
        script = "/etc/ctdb/events/legacy/61.nlm-forward.script"
        other = {"CTDB_BASE": "/etc/ctdb", "CTDB_NFS_LOCK_PORT": "600"}
        ended = bed.lab.run(held.b, [script, "monitor"], timeout_s=LIMIT_S, check=False, env=other)
        assert ended.returncode == 1
        assert "the lock manager listens at tcp port 599, and not at CTDB_NFS_LOCK_PORT=600" in ended.stdout

    def test_a_lock_that_was_waited_for_is_granted_from_the_address_that_was_asked(
        self, bed: Bed, held: Held
    ) -> None:
        place = (held.file, 2000, 10)
        held.worker.ask("over", "tcp")
        assert held.holder.ask("lock", held.address_b, *place, False) == "granted"
        assert held.worker.ask("wait_for_lock", held.address_c, *place) == "blocked"
        assert held.holder.ask("unlock", held.address_b, *place) == "granted"
        assert held.worker.ask("granted") == held.address_c
        assert held.worker.ask("unlock", held.address_c, *place) == "granted"

    def test_a_client_that_restarts_frees_its_locks_through_any_address(self, bed: Bed, held: Held) -> None:
        assert held.holder.ask("restart", held.address_b) == bed.lab.address("c0")
        wait_until("the range is free", lambda: held.thief.ask(*held.steal()) == "granted", timeout_s=LIMIT_S)
        place = held.steal()[1:5]
        assert held.thief.ask("unlock", *place) == "granted"
        assert held.holder.ask("lock", held.address_b, held.file, *RANGE, False) == "granted"


@pytest.mark.ci
def test_a_lock_outlives_the_lock_node(bed: Bed, held: Held) -> None:
    held.worker.ask("write", held.address_c, held.file, 0, "begin")
    thief = Repeated(held.thief, *held.steal())
    worker = Repeated(held.worker, "write", held.address_c, held.file, 0, "again")
    thief.wait_for("denied")
    log_sizes = {host: len(log_of(bed, host)) for host in (held.b, held.c)}
    bed.lab.power_off(held.lock_node)
    try:
        assert held.told() % 2 == 1, "a state in which the server is up"
        # The same UDP port from which it asked the node that is gone.
        assert held.holder.ask(*held.claim()) == "granted"
        assert lock_node(bed, held.b) in (held.b, held.c)
        thief.wait_for("grace")
        thief.wait_for("denied")
    finally:
        thief.stop()
        worker.stop()
    assert "granted" not in thief.answers()
    assert worker.answers() == {"5"}, "each write at another address was done"
    steps = ["a grace period begins", "clients of lock-node may reclaim", "notified clients"]
    # The node that has taken the client's address notifies it. That need not be the new lock node.
    logs = [log_of(bed, host)[size:] for host, size in log_sizes.items()]
    first = [min(re.findall(rf"(?m)^(\S+) .*: {step}", "".join(logs))) for step in steps]
    assert first == sorted(first)


@pytest.mark.long
def test_a_lock_outlives_the_lock_node_if_the_successors_statd_has_died(bed: Bed, held: Held) -> None:
    for host in (held.b, held.c):
        bed.cluster.tool(host, "setvar", "MonitorInterval", "600")  # `monitor` must not restart it first.
        bed.lab.run(host, ["pkill", "-KILL", "-x", "rpc.statd"], timeout_s=LIMIT_S)
    bed.lab.power_off(held.lock_node)
    held.told()
    assert held.holder.ask(*held.claim()) == "granted"


@pytest.mark.long
def test_a_node_that_returns_is_a_forwarder(bed: Bed, held: Held) -> None:
    bed.lab.power_off(held.lock_node)
    held.told()
    assert held.holder.ask(*held.claim()) == "granted"
    successor = lock_node(bed, held.b)
    log_size = len(log_of(bed, held.lock_node))
    bed.boot(held.lock_node)
    bed.wait_balanced()
    assert lock_node(bed, held.lock_node) == successor
    assert f"forwarded to node {successor[1:]}" in log_of(bed, held.lock_node)[log_size:]
    (address,) = bed.holders()[held.lock_node]
    assert held.thief.ask("lock", address, held.file, *RANGE, False) in ("denied", "grace")


@pytest.mark.long
def test_a_crashed_server_is_restarted_and_its_clients_reclaim(bed: Bed, held: Held) -> None:
    addresses, log = places(bed), bed.cluster.log(held.lock_node)
    before = len(log.read_text())
    held.holder.ask("forget_notices")
    bed.kill_nfs_server(held.lock_node)
    held.told()
    assert held.thief.ask(*held.steal()) == "grace"
    assert held.holder.ask(*held.claim()) == "granted"
    wait_until(
        "another node is in a grace period",
        lambda: "a grace period begins" in log_of(bed, held.b),
        timeout_s=LIMIT_S,
    )
    assert (lock_node(bed), places(bed)) == (held.lock_node, addresses)
    assert "UNHEALTHY" not in log.read_text()[before:]


@pytest.mark.long
def test_after_a_server_crash_another_node_is_the_lock_node(bed: Bed, held: Held) -> None:
    crashed = held.lock_node
    bed.ctl("config set CTDB_SERVICE_RESTARTS 0 --yes")
    bed.ctl("ip distribute")  # This ends a `monitor` event that has the old options.
    held.holder.ask("forget_notices")
    bed.kill_nfs_server(crashed)
    wait_until("another lock node", lambda: lock_node(bed, held.b) != crashed, timeout_s=LIMIT_S)
    assert "cannot call nfs at '127.0.0.1' by tcp" in bed.cluster.tool(crashed, "scriptstatus").stdout
    held.told()
    assert held.holder.ask(*held.claim()) == "granted"
    other = next(address for address in bed.addresses if address != held.address_b)
    assert held.thief.ask("lock", other, held.file, *RANGE, False) in ("grace", "denied")


@pytest.mark.long
def test_without_a_lock_node_locks_move_with_their_address(bed: Bed, held: Held) -> None:
    bed.ctl("config set CTDB_SKIP_SERVICES 61.nlm-forward --yes")
    for host in bed.lab.nodes:
        bed.ctl("script disable 61.nlm-forward", host)
    for host in bed.lab.nodes:
        bed.lab.wait_for(host, "! nft list table inet ctdb_nlm")
    bed.cluster.wait_healthy()
    place = places(bed)[held.address_b]
    lock = ("lock", held.address_b, held.file, 1000, 10)
    held.obtain(1000, 10)
    noted = f"{bed.lab.address('c0')}@{held.address_b}"
    wait_until("the client is noted there", lambda: noted in recorded_clients(bed, held.b), timeout_s=LIMIT_S)
    held.holder.ask("forget_notices")
    bed.ctl(f"node disable {place[1:]} --yes")
    held.told()
    assert places(bed)[held.address_b] != place
    assert held.holder.ask(*lock, True) == "granted"
    assert held.thief.ask(*lock, False) in ("grace", "denied")
    # They also outlive a crash of the server.
    held.holder.ask("forget_notices")
    bed.kill_nfs_server(places(bed)[held.address_b])
    held.told()
    assert held.holder.ask(*lock, True) == "granted"


@pytest.mark.long
@pytest.mark.parametrize("port", ["NLM_Port = 32769;", ""], ids=["another", "none"])
def test_locks_leave_with_their_address_at_any_lock_port_and_a_hung_server_is_restarted(port: str) -> None:
    with Bed(3, []) as bed, closing(start_client(bed.lab, "c0", "holder")) as client:
        lab = bed.lab
        for host in lab.nodes:
            lab.path(host, "/etc/ganesha/ganesha.conf").write_text(for_this_release(BY_HAND % port))
        add_open_export(bed)
        lab.shell("n0", "test ! -e /etc/ctdb/events/legacy/61.nlm-forward.script")
        (address,) = bed.holders()["n0"]
        file = client.ask("create", address, client.ask("mount", address, EXPORT), "held")

        def server(host: str) -> str:
            return lab.shell(host, "pgrep -x ganesha.nfsd || true").strip()

        def lock_at(host: str) -> None:
            def is_granted() -> bool:
                client.ask("find_lock_port", address)
                return client.ask("lock", address, file, *RANGE, False) == "granted"

            wait_until(f"'{host}' grants the lock", is_granted, timeout_s=LIMIT_S, pause_s=0.5)
            noted = f"{lab.address('c0')}@{address}"
            wait_until("the client is noted", lambda: noted in recorded_clients(bed, host), timeout_s=LIMIT_S)

        # A takeover run must not move the address back before the server hangs.
        bed.ctl("config set NoIPFailback 1 --yes")
        lock_at("n0")
        first = server("n0")
        bed.ctl(f"ip move {address} 1")
        lock_at("n1")
        assert server("n0") == first
        hung = server("n1")
        bed.cluster.tool("n1", "setvar", "MonitorInterval", "600")  # `monitor` must not restart it first.
        bed.cluster.tool("n1", "ipreallocate")
        lab.shell("n1", f"kill -STOP {hung}")
        bed.ctl(f"ip move {address} 2")
        lock_at("n2")
        wait_until("another server runs", lambda: server("n1") not in ("", hung), timeout_s=LIMIT_S)
        bed.cluster.wait_healthy()
