# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl clients`, `files`, `why` and `close`, with each version of Samba."""

from __future__ import annotations

import json
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from ctdbpy.admin.remote.blocking import Client
from ctdbpy.errors import ClientError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.handles import HandleClient
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.stack import StackSpec
from ctdbpy.lab.stack.images import RELEASES
from ctdbpy.lab.waiting import wait_until
from tests.cluster.sambas import OLDEST

# The first run downloads a Debian, and builds the package for it.
pytestmark = pytest.mark.timeout(2400)

LISTENER = "import socket, sys; socket.create_server(('', int(sys.argv[1]))).accept()[0].recv(1)"
ODD_NAMES = ["-rf", " node 1's   plan", "Ärger 日本 😀.txt", "a\u202eb%s$(x)", "x" * 250]


class Connections:
    """What one test has opened: SMB sessions, and the API of n0. Commands run there, too."""

    def __init__(self, bed, cleanup):
        self.bed, self.lab, self.cleanup = bed, bed.lab, cleanup
        self.addresses = {host: held[0] for host, held in bed.holders().items()}
        self.api = cleanup.enter_context(
            Client(f"unix:{self.lab.path('n0', '/run/ctdb/api.socket')}", timeout_s=60)
        )

    def connect(self, client, node, share="share"):
        with self.lab.network(client):
            return self.cleanup.enter_context(
                closing(smb.SmbConnection(self.addresses[node], share, USER, PASSWORD))
            )

    def ctl(self, *words, code=0):
        began_s = time.monotonic()
        result = self.lab.run("n0", ["ctdbctl", *words], timeout_s=120, check=False)
        print(
            "$ ctdbctl",
            *words,
            f"({time.monotonic() - began_s:.1f} s)\n{result.stdout[:1500]}{result.stderr}",
        )
        assert result.returncode == code
        return result.stdout + result.stderr


@pytest.fixture(
    scope="module",
    params=[pytest.param(each, marks=() if each == OLDEST else pytest.mark.long) for each in RELEASES],
)
def bed(request):
    with Bed(StackSpec(2, request.param), ["smb"], clients=2) as bed:
        log = bed.lab.path("n0", "/var/log/ctdb/api.log")
        bed.lab.spawn("n0", ["ctdbpy-api", "--listen", bed.lab.address("n0")], log)
        wait_until("the API listens", lambda: "listening" in log.read_text(), timeout_s=60)
        yield bed


@pytest.fixture
def nas(bed):
    with ExitStack() as cleanup:
        yield Connections(bed, cleanup)


def _open(connection, name, sharing=smb.SHARE_ALL):
    return connection.call(smb.create(name, smb.READ_AND_WRITE, smb.OPEN_IF, sharing=sharing)).handle


def _assert_closed(connection, handle):
    with pytest.raises(smb.SmbError, match="FILE_CLOSED"):
        connection.call(smb.write(handle, 0, b"late"))


@pytest.mark.release
def test_clients_of_all_protocols_are_listed_with_their_nodes(nas):
    nas.connect("c0", "n1")
    # Only the TCP connection counts, so any server on these ports will do.
    for port in (2049, 3260):
        nas.lab.spawn("n0", ["python3", "-c", LISTENER, str(port)], nas.lab.path("n0", "/var/log/listener"))
        nas.lab.wait_for("n0", f"ss -ltn | grep :{port}")
        with nas.lab.network("c1"):
            nas.cleanup.enter_context(socket.create_connection((nas.addresses["n0"], port)))
    found = nas.api.clients.list()
    assert not found.warnings
    assert sorted(
        (each.protocol, each.client, each.address, each.node, each.user, each.shares)
        for each in found.clients
    ) == [
        ("NFS", nas.lab.address("c1"), nas.addresses["n0"], 0, None, ()),
        ("SMB", nas.lab.address("c0"), nas.addresses["n1"], 1, USER, ("share",)),
        ("iSCSI", nas.lab.address("c1"), nas.addresses["n0"], 0, None, ()),
    ]
    clients, nodes = nas.ctl("clients", "--user", USER.upper()).split("\n\n")
    assert len(clients.splitlines()) == len(nodes.splitlines()) == 2
    assert "50.samba" in nas.ctl("script", "status", "-n", "1")


@pytest.mark.release
def test_closing_a_file_frees_it_and_ends_nothing_else(nas):
    holder, other = nas.connect("c0", "n1"), nas.connect("c1", "n0")
    plan, notes = _open(holder, "plan.xlsx", smb.SHARE_READ), _open(holder, "notes")
    holder.call(smb.lock(plan, 2**63, 10, smb.LOCK_NOW))
    with pytest.raises(smb.SmbError, match="SHARING_VIOLATION"):
        _open(other, "plan.xlsx")
    why = nas.ctl("why", "/cluster/share/plan.xlsx")
    assert f"cannot open it to write: denied by {USER} at {nas.lab.address('c0')}" in why
    assert f"10 bytes at {2**63} (exclusive)" in why
    assert "other open files at risk: 1" in nas.ctl("close", "plan.xlsx", code=1)
    holder.call(smb.write(plan, 0, b"not confirmed, so still open"))
    assert "has ended" not in nas.ctl("close", r"\\nas\SHARE\Plan.xlsx", "--yes")
    other.call(smb.lock(_open(other, "plan.xlsx"), 2**63, 10, smb.LOCK_NOW))
    _assert_closed(holder, plan)
    holder.call(smb.write(notes, 0, b"still open"))


@pytest.mark.long
def test_only_the_chosen_file_of_the_chosen_client_is_closed(nas):
    nas.ctl("share", "add", "wide", "/cluster/wide ä")
    first, second, third = nas.connect("c0", "n0"), nas.connect("c1", "n1"), nas.connect("c1", "n0", "wide")
    handles = [_open(each, "same") for each in (first, second, third)]
    stream = _open(first, "same:tag")
    assert "'/cluster/wide ä/same'" in nas.ctl("close", "same", "--yes", code=1)
    for word in (nas.lab.address("c0"), USER, "same"):
        assert "/cluster/share/same:tag" in nas.ctl("why", word)
    nas.api.clients.close(path="share/same", client=nas.lab.address("c0"))
    _assert_closed(first, handles[0])
    _assert_closed(first, stream)
    second.call(smb.write(handles[1], 0, b"x"))
    third.call(smb.write(handles[2], 0, b"x"))


@pytest.mark.long
def test_odd_names_are_listed_and_closed(nas):
    client = nas.connect("c0", "n1")
    handles = [_open(client, name) for name in ODD_NAMES]
    for handle in handles:
        client.call(smb.lock(handle, 0, 1, smb.LOCK_NOW))
    listed = json.loads(nas.ctl("files", "--locked", "--json"))["files"]
    assert [each["path"] for each in listed] == [f"/cluster/share/{name}" for name in sorted(ODD_NAMES)]
    assert "a\\u202eb" in nas.ctl("files")
    for name, handle in zip(ODD_NAMES[1:3], handles[1:3], strict=True):
        nas.api.clients.close(path=name)
        _assert_closed(client, handle)


@pytest.mark.long
def test_a_connection_that_ends_with_its_file_is_reported(nas):
    holder, waiter = nas.connect("c0", "n0"), nas.connect("c1", "n1")
    handle = _open(holder, "queue")
    holder.call(smb.lock(handle, 0, 1, smb.LOCK_NOW))
    waiter.send(smb.lock(_open(waiter, "queue"), 0, 1, smb.LOCK_OR_WAIT))
    assert not list(waiter.receive())
    assert "has ended" in nas.api.clients.close(path="queue", client=nas.lab.address("c1")).done
    holder.call(smb.write(handle, 0, b"x"))


@pytest.mark.long
def test_a_persistent_handle_is_closed_unless_its_client_is_away(nas):
    if not nas.bed.spec.has_persistent_handles:
        pytest.skip("needs Samba 4.25")
    nas.ctl("share", "add", "ca", "/cluster/ca")
    nas.ctl("share", "continuous", "ca", "--yes")
    nas.bed.wait_serving()
    with nas.lab.network("c0"), closing(HandleClient(nas.addresses["n0"], "ca")) as client:
        closed, kept = client.open("closed"), client.open("kept")
        assert kept.is_persistent
        nas.api.clients.close(path="closed")
        _assert_closed(client.connection, closed.file_id)
    wait_until("Samba has noticed", lambda: "(disconnected)" in nas.ctl("why", "ca/kept"), timeout_s=60)
    with pytest.raises(ClientError, match="until its client returns"):
        nas.api.clients.close(path="kept")


@pytest.mark.long
def test_hot_records_have_file_names_and_leave_top_when_they_rest(nas):
    clients = [nas.connect("c0", "n0"), nas.connect("c1", "n1")]
    _open(clients[0], "hot.db")
    stop = threading.Event()

    def contend():
        while not stop.wait(0.01):
            for client in clients:
                client.call(smb.close(_open(client, "hot.db")))

    with ThreadPoolExecutor(1) as pool:
        work = pool.submit(contend)
        try:
            assert "/cluster/share/hot.db" in nas.ctl("top", "--count", "1")
        finally:
            stop.set()
        work.result()
    assert "hot.db" not in nas.ctl("top", "--count", "1", "--interval", "0.2")
    assert "/cluster/share/hot.db" in nas.ctl("db", "hot", "locking.tdb", "-n", "1")
    keys = {each.path: each.key for each in nas.api.databases.hot(database="locking.tdb").hot_records}
    assert "hot.db" in nas.ctl("why", "record", "locking.tdb", f"0x{keys['/cluster/share/hot.db']}")
    assert nas.api.cluster.activity().nodes[0].smb_clients == 1


@pytest.mark.long
def test_one_of_many_thousand_files_is_found_and_closed(nas):
    for number in range(20):
        client = nas.connect("c0", f"n{number % 2}")
        nas.lab.shell(
            "n0",
            f"mkdir /cluster/share/d{number}; cd /cluster/share/d{number}; umask 0; seq 0 499 | xargs touch",
        )
        handles = [_open(client, f"d{number}\\{each}") for each in range(500)]
    assert "200 of 10000 are shown" in nas.ctl("files", "share/d")
    assert len(nas.api.clients.files(path="share/d", node=1, limit=5000).files) == 5000
    nas.ctl("close", "d19/7", "--yes")
    _assert_closed(client, handles[7])


@pytest.mark.long
def test_adding_and_deleting_an_address_say_that_they_are_temporary(nas):
    for words in (("add", "10.78.0.220/24", "pub0"), ("delete", "10.78.0.220", "--yes")):
        assert "until its daemon restarts; to keep" in nas.ctl("ip", *words)


@pytest.mark.long
def test_a_stopped_node_asks_another_and_an_outage_is_named(nas):
    client = nas.connect("c0", "n1")
    handle = _open(client, "last")
    try:
        nas.ctl("node", "stop", "--yes")
        nas.api.clients.close(path="last")
        _assert_closed(client, handle)
        nas.ctl("node", "stop", "1", "--yes", "--no-wait")
        nas.lab.wait_for("n0", "ctdb nodestatus 1 | grep STOPPED")
        assert "databases are frozen" in nas.ctl("files", code=1)
        assert "warning: cannot list SMB users" in nas.ctl("clients")
    finally:
        for node in "01":
            nas.ctl("node", "continue", node, "--no-wait")
        nas.bed.wait_serving()
