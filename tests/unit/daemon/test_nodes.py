# SPDX-License-Identifier: GPL-3.0-or-later
"""Several daemons: broken links, peers that hang or send invalid packets, and bulk transfers of records."""

from __future__ import annotations

import errno
import os
import random
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach, read_all, replace_records
from ctdbpy.client.nodes import Cluster as Nodes
from ctdbpy.client.records import push_record
from ctdbpy.errors import ClientError
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import DbFlag, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import RecBuffer, RecData, RecordHeader
from ctdbpy.wire.structures import PushRecord
from tests.unit.daemon.conftest import (
    LIMIT_S,
    PATIENT_TUNABLES,
    Cluster,
    Daemon,
    private_bytes,
    wait_for_idle_workers,
    wait_until,
)


@pytest.fixture
def pair(make: Cluster) -> Iterator[list[Daemon]]:
    """Two connected nodes."""
    yield begin(make, "StallLimit=600000\n")


def begin(make: Cluster, tunables: str) -> list[Daemon]:
    """Start two nodes and wait until they are connected."""
    nodes = make(2)
    for node in nodes:
        (node.base / "ctdb.tunables").write_text(PATIENT_TUNABLES + tunables)
        node.spawn()
    for node in nodes:
        node.wait_serving()
    wait_until(lambda: all(sees(node, 2) for node in nodes), "both see both")
    return nodes


def sees(node: Daemon, count: int) -> bool:
    """Whether a node sees this many connected nodes, and recovery is over."""
    with node.connect() as connection:
        flags = [each.flags for each in connection.ask(Control.GET_NODEMAP).nodes]
        recovering = connection.control(Control.GET_RECMODE).status
    return not recovering and sum(not each & NodeFlag.DISCONNECTED for each in flags) == count


@pytest.mark.release
def test_a_killed_peer_is_noticed_named_and_taken_back(pair: list[Daemon]) -> None:
    first, second = pair
    address = (first.base / "nodes").read_text().split()[1]
    second.end(signal.SIGKILL)
    wait_until(lambda: sees(first, 1), "the first sees itself only")
    # Its guard reports it, or the link breaks: whichever arrives first.
    first.wait_log(
        rf"node 1 flags .*DISCONNECTED.*: (it is gone: |connection (to|from) {address} port {first.port}: )"
    )
    first.wait_log(
        rf"WARNING: cannot connect to node 1 at {address} port {first.port}: "
        r"ECONNREFUSED Connection refused \(daemon not running\?\)"
    )
    second.start()
    wait_until(lambda: all(sees(node, 2) for node in pair), "both see both again")


@pytest.mark.release
def test_a_peer_that_hangs_is_disconnected_and_taken_back(make: Cluster) -> None:
    pair = begin(make, "KeepaliveInterval=1\nKeepaliveLimit=2\nStallLimit=600000\n")
    first, second = pair
    os.kill(second.pid, signal.SIGSTOP)
    try:
        first.wait_log("node 1 flags .*DISCONNECTED.*: no packet in 2 keepalive intervals")
        wait_until(lambda: sees(first, 1), "the first sees itself only")
    finally:
        os.kill(second.pid, signal.SIGCONT)
    wait_until(lambda: all(sees(node, 2) for node in pair), "both see both again")


def test_garbage_and_port_scans_beside_a_link_change_nothing(pair: list[Daemon]) -> None:
    first, _second = pair
    addresses = (first.base / "nodes").read_text().split()
    chance = random.Random(3)
    before = [node.log().count("DISCONNECTED") for node in pair]
    with first.connect() as connection:
        generation = connection.ask(Control.GETVNNMAP).generation
        for _ in range(20):
            # Like `nc -z`.
            with socket.socket() as scanner:
                scanner.bind((addresses[1], 0))
                scanner.connect((addresses[0], first.port))
        for _ in range(20):
            with socket.socket() as bad:
                bad.settimeout(LIMIT_S)
                bad.bind((addresses[1], 0))
                bad.connect((addresses[0], first.port))
                try:
                    bad.sendall(chance.randbytes(chance.randrange(32, 4000)))
                    bad.shutdown(socket.SHUT_WR)
                    while bad.recv(4096):
                        pass
                except (ConnectionResetError, BrokenPipeError):
                    pass
                except OSError as error:
                    # The daemon has closed the connection already, so there is nothing left to shut down.
                    assert error.errno == errno.ENOTCONN
            assert connection.control(Control.PING).status >= 1
        assert connection.ask(Control.GETVNNMAP).generation == generation
    assert all(sees(node, 2) for node in pair)
    assert [node.log().count("DISCONNECTED") for node in pair] == before
    assert not any("defect" in node.log() for node in pair)


@pytest.mark.release
def test_nodes_of_two_versions_refuse_each_other_and_both_log_why(make: Cluster) -> None:
    nodes = make(2)
    nodes[0].start()
    nodes[1].spawn(CTDB_TEST_SAMBA_VERSION=str(4 << 16 | 22))
    for node, theirs, ours in ((nodes[0], "4.22", "4.17"), (nodes[1], "4.17", "4.22")):
        node.wait_log(
            f"ERROR: node {1 - node.pnn}: its link is refused: its version is {theirs}, ours {ours}"
        )
        with node.connect() as connection:
            report = connection.ask(Control.GET_REASONS, 1 - node.pnn)
        assert any(f"its version is {theirs}" in each.text for each in report.standing.entries)
    # After a restart with the right version it is accepted at once.
    nodes[1].end()
    nodes[1].start()
    wait_until(lambda: all(sees(node, 2) for node in nodes), "both see both")


@pytest.mark.release
def test_a_host_outside_the_nodes_file_is_refused(make: Cluster) -> None:
    first = make(2)[0].start()
    address = (first.base / "nodes").read_text().split()[0]
    stranger = address.rpartition(".")[0] + ".99"
    with socket.socket() as bad:
        bad.settimeout(LIMIT_S)
        bad.bind((stranger, 0))
        bad.connect((address, first.port))
        assert bad.recv(1) == b""
    first.wait_log(
        f"WARNING: refused a connection from '{stranger}': no node of the nodes file has this address"
    )


def fill(connection: Connection, name: str, pnn: int, count: int) -> int:
    """Store this many records of 100 KB, owned by `pnn`, in that node's copy."""
    db_id, path, flags = connection.attach(name)
    value = RecordHeader(1, pnn).pack() + bytes(100_000)
    with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as tdb:
        for number in range(count):
            tdb.store(b"%d" % number, value)
    return db_id


@pytest.mark.release
def test_a_slow_client_of_a_traverse_makes_the_other_nodes_wait(pair: list[Daemon]) -> None:
    first, second = pair
    with first.connect() as slow, first.connect() as other, second.connect() as there:
        db_id = fill(there, "large.tdb", 1, 3000)
        slow.attach("large.tdb")
        before = [private_bytes(node.pid) for node in pair]
        slow.start_traverse(db_id, 0x88)
        wait_for_idle_workers(second)
        assert other.control(Control.PING).status >= 1
        most = [0, 0]
        keys = set()
        while True:
            record = RecData.unpack(slow.next_message(LIMIT_S).data)
            now = [private_bytes(node.pid) for node in pair]
            most = [max(old, new - was) for old, new, was in zip(most, now, before, strict=True)]
            if not record.key:
                break
            keys.add(record.key)
        assert len(keys) == 3000
        assert max(most) < 64 << 20
        # The worker there is free again.
        assert len(list(other.traverse(db_id))) == 3000


def bytes_in_links(node: Daemon) -> int:
    """What the kernel holds in the send and receive queues of the connections to this node."""
    address = (node.base / "nodes").read_text().split()[node.pnn]
    end = f"{int.from_bytes(socket.inet_aton(address), sys.byteorder):08X}:{node.port:04X}"
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    return sum(int(queue, 16) for row in rows if end in row[1:3] for queue in row[4].split(":"))


@pytest.mark.release
def test_records_of_a_traverse_do_not_pile_up_in_the_link_to_a_busy_node(pair: list[Daemon]) -> None:
    first, second = pair
    with first.connect() as client, second.connect() as there:
        db_id = fill(there, "large.tdb", 1, 1000)
        client.attach("large.tdb")
        before = private_bytes(first.pid)
        # After this, the kernel has enlarged the link's buffers.
        assert sum(1 for _ in client.traverse(db_id)) == 1000
        client.start_traverse(db_id, 0x88)
        os.kill(first.pid, signal.SIGSTOP)
        try:
            wait_for_idle_workers(second)
            assert bytes_in_links(first) < 5 << 20
        finally:
            os.kill(first.pid, signal.SIGCONT)
        wait_for_idle_workers(second)
        most = count = 0
        while RecData.unpack(client.next_message(LIMIT_S).data).key:
            most = max(most, private_bytes(first.pid) - before)
            count += 1
        assert count == 1000
        assert most < 64 << 20


@pytest.mark.long
def test_a_recovery_of_large_databases_does_not_fill_memory_on_the_source_nodes(pair: list[Daemon]) -> None:
    first, second = pair
    with first.connect() as here, second.connect() as there:
        # The keys are the same, so the leader has to merge the copies.
        for connection in (here, there):
            db_id = fill(connection, "large.tdb", connection.pnn, 3000)
        leader = next(node for node in pair if "recovery done in" in node.log())
        pulled = next(node for node in pair if node is not leader)
        before, most, done = private_bytes(pulled.pid), 0, leader.log().count("recovery done in")

        def is_done() -> bool:
            nonlocal most
            most = max(most, private_bytes(pulled.pid) - before)
            return leader.log().count("recovery done in") > done

        here.ask(Control.SET_RECMODE, 1)
        wait_until(is_done, "a recovery")
        assert most < 128 << 20
        assert len(list(here.traverse(db_id))) == 3000
    assert not any("recovery failed" in node.log() for node in pair)


@pytest.mark.release
def test_twenty_databases_are_recovered_at_the_same_time(make: Cluster) -> None:
    nodes = make(3)
    for node in nodes:
        node.spawn()
    for node in nodes:
        node.wait_serving()
    wait_until(lambda: all(sees(node, 3) for node in nodes), "all see all")

    def last_duration() -> float:
        found = "".join(node.log() for node in nodes).rpartition("20 databases rebuilt in ")[2]
        return float(found.split()[0])

    with nodes[0].connect() as connection:
        for number in range(20):
            connection.attach(f"db{number}.tdb", DbFlag.PERSISTENT if number % 4 == 3 else DbFlag(0))
        taken = []
        for number in range(1, 4):
            connection.ask(Control.SET_RECMODE, 1)
            wait_until(
                lambda: "".join(node.log() for node in nodes).count("20 databases rebuilt in ") >= number,  # noqa: B023
                "a recovery",
            )
            wait_until(lambda: all(sees(node, 3) for node in nodes), "it is over")
            taken.append(last_duration())
    # One after the other, they would take minutes, because each would wait for the control timeout. The exact
    # speed is in docs/reference/performance.md: the machine that runs these tests is busy.
    assert min(taken) < 20


@pytest.mark.release
def test_a_pushed_copy_that_arrives_late_does_not_replace_a_newer_one(pair: list[Daemon]) -> None:
    first, second = pair
    with first.connect() as owner, second.connect() as other:
        owner.attach("handles.tdb")
        db_id, path, flags = other.attach("handles.tdb")
        with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as copies:

            def push(rsn: int, value: bytes) -> bytes | None:
                generation = owner.ask(Control.GETVNNMAP).generation
                header = RecordHeader(rsn, first.pnn)
                pushed = PushRecord(generation=generation, db_id=db_id, header=header, key=b"k", value=value)
                owner.control(Control.PUSH_RECORD, pushed, destnode=second.pnn)
                stored = copies.fetch(b"k")
                return stored and stored[RecordHeader.SIZE :]

            # A copy is refused if a recovery has just begun a new generation.
            wait_until(lambda: push(12, b"new") == b"new", "the newer copy is stored")
            assert push(10, b"old") == b"new"


@pytest.mark.release
def test_a_pushed_record_is_on_every_node_when_the_push_returns(pair: list[Daemon]) -> None:
    first, second = pair
    with first.connect() as connection, second.connect() as other:
        volatile = attach(connection, "handles.tdb", DbFlag(0))
        _db_id, path, flags = other.attach("handles.tdb")
        with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as copies:
            for number in range(50):
                key = b"handle %d" % number
                push_record(connection, volatile, key, b"open")
                stored = copies.fetch(key)
                assert stored is not None, f"record {number} is not on the other node"
                assert stored[RecordHeader.SIZE :] == b"open"


#: Commits until its standard input ends. Prints a line for each commit, with the error if there was one.
_COMMITS = """
import select, sys
from pathlib import Path
from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach
from ctdbpy.client.transactions import Transaction
from ctdbpy.wire.constants import DbFlag
with Connection(Path(sys.argv[1]), timeout_s=60) as connection:
    database = attach(connection, "kept.tdb", DbFlag.PERSISTENT)
    while not select.select([sys.stdin], [], [], 0)[0]:
        with Transaction(connection, database) as transaction:
            transaction.store(b"counter", transaction.fetch(b"counter") + b"+")
        print("done", flush=True)
"""


@pytest.mark.release
def test_a_restore_while_programs_commit_leaves_equal_copies(pair: list[Daemon]) -> None:
    first, second = pair
    restored = tuple(RecData.of(b"old %d" % number, RecordHeader(1), b"v") for number in range(20))
    with first.connect() as connection, second.connect() as other:
        database = attach(connection, "kept.tdb", DbFlag.PERSISTENT)

        def restore() -> bool:
            buffers = [RecBuffer(database.db_id, restored)]
            try:
                replace_records(Nodes(connection), database, buffers, count=len(restored))
            except ClientError:
                # A commit during the last restore has caused a recovery, which has ended this commit.
                return False
            return True

        command = [sys.executable, "-c", _COMMITS, str(first.socket)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as commits:
            assert commits.stdout is not None
            for _ in range(10):
                assert commits.stdout.readline() == b"done\n"
                wait_until(restore, "the records are replaced")
            commits.communicate(timeout=LIMIT_S)
            assert commits.returncode == 0
        copies = []
        for each in (connection, other):
            _db_id, path, flags = each.attach("kept.tdb", DbFlag.PERSISTENT)
            with Tdb.open(path, flags=flags, open_flags=os.O_RDWR) as tdb:
                copies.append({record.key: record.data for record in read_all(database, tdb)})
        assert copies[0] == copies[1]
        assert {record.key for record in restored} <= copies[0].keys()
