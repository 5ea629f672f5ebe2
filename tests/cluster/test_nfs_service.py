# SPDX-License-Identifier: GPL-3.0-or-later
"""NFSv3 locks of a whole cluster, with Debian's NFS-Ganesha: one lock manager, and locks that survive it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing

import pytest

from ctdbpy.lab import Lab, wait_until
from tests.cluster.guest import Guest
from tests.cluster.nfs_holders import RANGE, Held, Repeated
from tests.cluster.nfs_stage import ADDRESSES, LIMIT_S, NfsCluster

pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def nfs() -> Iterator[NfsCluster]:
    with Lab(nodes=3, clients=3) as lab:
        nfs = NfsCluster(lab)
        try:
            nfs.start()
            yield nfs
            print(nfs.story())
        finally:
            nfs.close()


@pytest.fixture
def held(nfs: NfsCluster) -> Held:
    return Held(nfs)


@pytest.mark.long
def test_a_lock_is_valid_on_the_whole_cluster(nfs: NfsCluster, held: Held) -> None:
    assert held.thief.ask(*held.steal()) == "denied"
    free = (*held.steal()[:3], 500, 10, False)
    assert held.thief.ask(*free) == "granted", "another range is free"
    assert held.holder.ask("lock", held.address_b, held.file, 500, 10, False) == "denied"


@pytest.mark.long
def test_the_lock_node_sees_clients_and_not_forwarders(nfs: NfsCluster, held: Held) -> None:
    assert held.thief.ask("lock", held.address_c, held.file, 500, 10, False) == "granted"
    clients = {nfs.lab.address("c0"), nfs.lab.address("c1")}
    assert nfs.holders(held.c) == clients, "noted before their locks were granted"
    for host in nfs.lab.nodes:
        watched = list(nfs.lab.path(host, "/run/ctdb/nfs-statd/sm").iterdir())
        assert len(watched) == (2 if host == held.lock_node else 0), host


@pytest.mark.long
def test_a_status_monitor_without_privileges_sees_the_lock_holders(nfs: NfsCluster, held: Held) -> None:
    user = nfs.lab.run(held.lock_node, ["ps", "-o", "user=", "-C", "rpc.statd"], timeout_s=LIMIT_S).stdout
    assert user.split() == ["statd"]
    again = [held.holder.ask("lock", held.address_b, held.file, offset, 1, False) for offset in (10, 11, 12)]
    assert again == ["granted"] * 3


@pytest.mark.long
def test_locks_are_granted_while_an_address_moves(nfs: NfsCluster, held: Held) -> None:
    """The lock node lives, so clients need not reclaim their locks."""
    for node in (held.b, held.c):
        nfs.cluster.tool("n0", "moveip", held.address_c, node[1:])
        assert held.thief.ask("lock", held.address_c, held.file, 3000, 10, False) == "granted"
        assert held.thief.ask("unlock", held.address_c, held.file, 3000, 10) == "granted"


WRITER = """
import fcntl, os, sys, time
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT, 0o644)
fcntl.lockf(file, fcntl.LOCK_EX)
while True:
    os.pwrite(file, b"%d" % time.monotonic_ns(), 0)
    os.fsync(file)
    print("written", flush=True)
    time.sleep(0.2)
"""


@pytest.mark.long
def test_a_kernels_client_of_nfsv4_keeps_its_lock_when_its_address_moves(nfs: NfsCluster, held: Held) -> None:
    """A write fails if its lock is lost: the client's kernel ensures that."""
    guest = Guest(nfs.lab, "c2", "10.78.0.150")
    try:
        guest.run(f"mount -t nfs -o vers=4.2 {held.address_c}:/share /mnt", timeout_s=2 * LIMIT_S)
        guest.run(f"cat >/tmp/writer.py <<'END'\n{WRITER}\nEND", timeout_s=LIMIT_S)
        guest.start("python3 /tmp/writer.py /mnt/version-4", "writer")

        def written() -> int:
            lines = guest.run("cat /tmp/writer", timeout_s=LIMIT_S).splitlines()
            assert set(lines) <= {"written"}, f"{lines[-5:]}\n{guest.console()}\n{nfs.story()}"
            return len(lines)

        wait_until("the guest has a lock", lambda: written() > 1, timeout_s=2 * LIMIT_S, pause_s=1)
        for node in (held.b, held.c):
            nfs.cluster.tool("n0", "moveip", held.address_c, node[1:])
            more = written() + 2
            wait_until(
                "the guest writes on",
                lambda more=more: written() >= more,  # type: ignore[misc]
                timeout_s=2 * LIMIT_S,
                pause_s=1,
            )
        # It also keeps the lock when its server crashes.
        nfs.lab.run(held.c, ["pkill", "-KILL", "-x", "ganesha.nfsd"], timeout_s=LIMIT_S)
        more = written() + 2
        wait_until("the guest writes on", lambda: written() >= more, timeout_s=2 * LIMIT_S, pause_s=1)
        assert nfs.places()[held.address_c] == held.c
        guest.run("kill $(pidof python3); umount /mnt", timeout_s=LIMIT_S)
    finally:
        guest.close()


@pytest.mark.long
def test_routing_rules_and_routes_that_were_removed_are_restored(nfs: NfsCluster, held: Held) -> None:
    def routing() -> list[str]:
        said = nfs.lab.shell(held.lock_node, "ip rule; ip route show table all")
        return sorted(line for line in said.splitlines() if " 459900" in line)

    before = routing()
    assert len(before) == 6
    for line in ("ip rule del pref 9000", f"ip route flush table 4599000{held.b[1:]}"):
        nfs.lab.shell(held.lock_node, line)
        wait_until("they are back", lambda: routing() == before, timeout_s=LIMIT_S, pause_s=0.5)
    held.obtain(RANGE[0] + RANGE[1], 1)
    assert nfs.log(held.lock_node).count("restored the routes") <= 2


@pytest.mark.long
def test_a_lock_manager_at_another_port_is_reported(nfs: NfsCluster, held: Held) -> None:
    script = "/etc/ctdb/events/legacy/61.nlm-forward.script"
    other = {"CTDB_BASE": "/etc/ctdb", "CTDB_NFS_LOCK_PORT": "600"}
    ended = nfs.lab.run(held.b, [script, "monitor"], timeout_s=LIMIT_S, check=False, env=other)
    assert ended.returncode == 1
    assert "the lock manager listens at tcp port 599, and not at CTDB_NFS_LOCK_PORT=600" in ended.stdout


@pytest.mark.long
def test_a_lock_that_was_waited_for_is_granted_from_the_address_that_was_asked(
    nfs: NfsCluster, held: Held
) -> None:
    place = (held.file, 2000, 10)
    held.worker.ask("over", "tcp")
    assert held.holder.ask("lock", held.address_b, *place, False) == "granted"
    assert held.worker.ask("wait_for_lock", held.address_c, *place) == "blocked"
    assert held.holder.ask("unlock", held.address_b, *place) == "granted"
    assert held.worker.ask("granted") == held.address_c
    assert held.worker.ask("unlock", held.address_c, *place) == "granted"


@pytest.mark.long
def test_a_client_that_restarts_frees_its_locks_through_any_address(nfs: NfsCluster, held: Held) -> None:
    assert held.holder.ask("restart", held.address_b) == nfs.lab.address("c0")
    wait_until("the range is free", lambda: held.thief.ask(*held.steal()) == "granted", timeout_s=LIMIT_S)
    place = held.steal()[1:5]
    assert held.thief.ask("unlock", *place) == "granted"
    assert held.holder.ask("lock", held.address_b, held.file, *RANGE, False) == "granted"


@pytest.mark.ci
def test_a_lock_outlives_the_lock_node(nfs: NfsCluster, held: Held) -> None:
    held.worker.ask("write", held.address_c, held.file, 0, "begin")
    thief = Repeated(held.thief, *held.steal())
    worker = Repeated(held.worker, "write", held.address_c, held.file, 0, "again")
    thief.wait_for("denied")
    log_sizes = {host: len(nfs.log(host)) for host in (held.b, held.c)}
    nfs.lab.power_off(held.lock_node)
    try:
        assert held.told() % 2 == 1, "a state in which the server is up"
        # The same UDP port from which it asked the node that is gone.
        assert held.holder.ask(*held.claim()) == "granted"
        assert nfs.lock_node(held.b) in (held.b, held.c)
        thief.wait_for("grace")
        thief.wait_for("denied")
    finally:
        thief.stop()
        worker.stop()
    assert "granted" not in thief.answers()
    assert worker.answers() == {"5"}, "each write at another address was done"
    steps = ["a grace period begins", "clients of lock-node may reclaim", "notified clients"]
    # The node that has taken the client's address notifies it. That need not be the new lock node.
    logs = [nfs.log(host)[size:] for host, size in log_sizes.items()]
    first = [min(re.findall(rf"(?m)^(\S+) .*: {step}", "".join(logs))) for step in steps]
    assert first == sorted(first)


@pytest.mark.long
def test_a_lock_outlives_the_lock_node_if_the_successors_statd_has_died(nfs: NfsCluster, held: Held) -> None:
    for host in (held.b, held.c):
        nfs.cluster.tool(host, "setvar", "MonitorInterval", "600")  # `monitor` must not restart it first.
        nfs.lab.run(host, ["pkill", "-KILL", "-x", "rpc.statd"], timeout_s=LIMIT_S)
    nfs.lab.power_off(held.lock_node)
    held.told()
    assert held.holder.ask(*held.claim()) == "granted"


@pytest.mark.long
def test_a_node_that_returns_is_a_forwarder(nfs: NfsCluster, held: Held) -> None:
    nfs.lab.power_off(held.lock_node)
    held.told()
    assert held.holder.ask(*held.claim()) == "granted"
    lock_node = nfs.lock_node(held.b)
    nfs.lab.power_on(held.lock_node)
    nfs.boot(held.lock_node)
    nfs.cluster.wait_healthy()
    wait_until("it has an address", lambda: held.lock_node in nfs.places(held.b).values(), timeout_s=LIMIT_S)
    assert nfs.lock_node(held.lock_node) == lock_node
    assert f"forwarded to node {lock_node[1:]}" in nfs.log(held.lock_node)
    address = nfs.address_of(held.lock_node, held.b)
    assert held.thief.ask("lock", address, held.file, *RANGE, False) in ("denied", "grace")


@pytest.mark.long
def test_after_the_lock_node_is_disabled_clients_can_reclaim_their_locks(nfs: NfsCluster, held: Held) -> None:
    lock_node = nfs.lock_node(held.b)
    held.holder.ask("forget_notices")
    nfs.cluster.tool(lock_node, "disable")
    wait_until("another lock node", lambda: nfs.lock_node(held.b) != lock_node, timeout_s=LIMIT_S)
    place = nfs.places(held.b)[held.address_b]
    assert place != lock_node, "its addresses have gone as well"
    held.told()
    assert held.holder.ask(*held.claim()) == "granted"
    assert held.thief.ask("lock", held.address_c, held.file, *RANGE, False) in ("grace", "denied")
    nfs.cluster.tool(lock_node, "enable")
    nfs.cluster.wait_healthy()


@pytest.mark.long
def test_a_crashed_server_is_restarted_and_its_clients_reclaim(nfs: NfsCluster, held: Held) -> None:
    places, log = nfs.places(), nfs.cluster.log(held.lock_node)
    before = len(log.read_text())
    held.holder.ask("forget_notices")
    nfs.lab.run(held.lock_node, ["pkill", "-KILL", "-x", "ganesha.nfsd"], timeout_s=LIMIT_S)
    held.told()
    assert held.thief.ask(*held.steal()) == "grace"
    assert held.holder.ask(*held.claim()) == "granted"
    wait_until(
        "another node is in a grace period",
        lambda: "a grace period begins" in nfs.log(held.b),
        timeout_s=LIMIT_S,
    )
    assert (nfs.lock_node(), nfs.places()) == (held.lock_node, places)
    assert "UNHEALTHY" not in log.read_text()[before:]


@pytest.mark.long
def test_after_a_server_crash_another_node_is_the_lock_node(nfs: NfsCluster, held: Held) -> None:
    lock_node = nfs.lock_node(held.b)
    nfs.lab.shell(lock_node, "echo CTDB_SERVICE_RESTARTS=0 >>/etc/ctdb/script.options")
    nfs.cluster.tool(lock_node, "ipreallocate")  # This ends a `monitor` event that has the old options.
    held.holder.ask("forget_notices")
    nfs.lab.run(lock_node, ["pkill", "-KILL", "-x", "ganesha.nfsd"], timeout_s=LIMIT_S)
    wait_until("another lock node", lambda: nfs.lock_node(held.b) != lock_node, timeout_s=LIMIT_S)
    assert "cannot call nfs at '127.0.0.1' by tcp" in nfs.cluster.tool(lock_node, "scriptstatus").stdout
    held.told()
    assert held.holder.ask(*held.claim()) == "granted"
    other = next(address for address in ADDRESSES if address != held.address_b)
    assert held.thief.ask("lock", other, held.file, *RANGE, False) in ("grace", "denied")


@pytest.mark.long
def test_without_a_lock_node_locks_move_with_their_address(nfs: NfsCluster, held: Held) -> None:
    for host in nfs.lab.nodes:
        nfs.cluster.tool(host, "event", "script", "disable", "legacy", "61.nlm-forward")
    nfs.cluster.wait_healthy()
    for host in nfs.lab.nodes:
        nfs.lab.wait_for(host, "! nft list table inet ctdb_nlm")
    nfs.cluster.wait_healthy()
    place = nfs.places()[held.address_b]
    lock = ("lock", held.address_b, held.file, 1000, 10)
    held.obtain(1000, 10)
    noted = f"{nfs.lab.address('c0')}@{held.address_b}"
    wait_until("the client is noted there", lambda: noted in nfs.holders(held.b), timeout_s=LIMIT_S)
    held.holder.ask("forget_notices")
    nfs.cluster.tool(place, "disable")
    held.told()
    assert nfs.places()[held.address_b] != place
    assert held.holder.ask(*lock, True) == "granted"
    assert held.thief.ask(*lock, False) in ("grace", "denied")
    # They also outlive a crash of the server.
    held.holder.ask("forget_notices")
    nfs.lab.run(nfs.places()[held.address_b], ["pkill", "-KILL", "-x", "ganesha.nfsd"], timeout_s=LIMIT_S)
    held.told()
    assert held.holder.ask(*lock, True) == "granted"


@pytest.mark.long
@pytest.mark.parametrize("port", ["NLM_Port = 32769;", ""], ids=["another", "none"])
def test_locks_leave_with_their_address_at_any_lock_port_and_a_hung_server_is_restarted(port: str) -> None:
    with Lab(nodes=3, clients=1) as lab, closing(NfsCluster(lab, ("60.nfs",))) as nfs:
        nfs.start(("NLM_Port = 599;", port))
        address, client = nfs.address_of("n0"), nfs.client("c0", "holder")
        file = client.ask("create", address, client.ask("mount", address, "/share"), "held")

        def server(host: str) -> str:
            return lab.shell(host, "pgrep -x ganesha.nfsd || true").strip()

        def lock_at(host: str) -> None:
            def is_granted() -> bool:
                client.ask("find_lock_port", address)
                return client.ask("lock", address, file, *RANGE, False) == "granted"

            wait_until(f"'{host}' grants the lock", is_granted, timeout_s=LIMIT_S, pause_s=0.5)
            noted = f"{lab.address('c0')}@{address}"
            wait_until("the client is noted", lambda: noted in nfs.holders(host), timeout_s=LIMIT_S)

        for host in lab.nodes:  # A takeover run must not move the address back before the server hangs.
            nfs.cluster.tool(host, "setvar", "NoIPFailback", "1")
        lock_at("n0")
        first = server("n0")
        nfs.cluster.tool("n0", "moveip", address, "1")
        lock_at("n1")
        assert server("n0") == first
        hung = server("n1")
        nfs.cluster.tool("n1", "setvar", "MonitorInterval", "600")  # `monitor` must not restart it first.
        nfs.cluster.tool("n1", "ipreallocate")
        lab.shell("n1", f"kill -STOP {hung}")
        nfs.cluster.tool("n0", "moveip", address, "2")
        lock_at("n2")
        wait_until("another server runs", lambda: server("n1") not in ("", hung), timeout_s=LIMIT_S)
        nfs.cluster.wait_healthy()
