# SPDX-License-Identifier: GPL-3.0-or-later
"""Which clients wait for a lock at this host, and what the waker asks of the lock manager for them."""

from __future__ import annotations

import socket
import struct
import threading
import time
from contextlib import closing, suppress
from dataclasses import replace

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.locking import waiters, waker
from ctdbpy.servers.nfs.locking.capture import Message
from ctdbpy.servers.nfs.locking.waiters import BLOCKED, GRACE, GRANTED, NM_LOCK, UNLOCK, Waiters
from ctdbpy.servers.nfs.rpc_packets import HEAD
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.wire.xdr import opaque, uint

CLIENT, SERVER = bytes([10, 0, 0, 1]), bytes([10, 0, 0, 2])
SERVICE = oncrpc.RpcService("nlockmgr", oncrpc.LOCK_MANAGER, 4)


def call(procedure=waiters.LOCK, *, xid=1, block=True, offset=0):
    flags = b"" if procedure == UNLOCK else uint(block) + uint(True)
    lock = opaque(b"host") + opaque(b"file") + opaque(b"7@host") + struct.pack("!IQQ", 7, offset, 10)
    data = oncrpc.encode_call(xid, SERVICE, procedure, opaque(b"c") + flags + lock, oncrpc.unix_credential())
    return Message(CLIENT, 700, SERVER, 599, False, data)


def reply(status, xid=1):
    return Message(
        SERVER, 599, CLIENT, 700, True, oncrpc.encode_empty_reply(xid) + opaque(b"c") + uint(status)
    )


def noted(*messages):
    found = Waiters()
    for message in messages:
        found.note(message, 0)
    return found


def test_a_blocked_request_is_due_once_in_each_interval_until_its_client_is_silent():
    found = noted(call(), reply(BLOCKED))
    assert [len(found.take_due(now_s, 9)) for now_s in (1, 2, 3, 4, 601)] == [0, 1, 0, 1, 0]
    assert not found


@pytest.mark.parametrize(
    "messages",
    [
        [call()],
        [call(), reply(GRANTED)],
        [call(), reply(GRACE)],
        [call(block=False), reply(BLOCKED)],
        [call(), reply(BLOCKED, xid=2)],
        [call(), replace(reply(BLOCKED), is_outgoing=False)],
        [call(), replace(call(), is_outgoing=True), reply(BLOCKED)],
        [call(), reply(BLOCKED), call(waiters.CANCEL)],
        [call(), reply(BLOCKED), call(UNLOCK)],
        [call(), reply(BLOCKED), call(xid=2), reply(GRANTED, xid=2)],
    ],
    ids=[
        "open",
        "granted",
        "grace",
        "try",
        "other xid",
        "not ours",
        "forwarded",
        "cancel",
        "unlock",
        "retry",
    ],
)
def test_only_a_request_that_this_hosts_server_still_has_in_its_queue_is_a_waiter(messages):
    assert not noted(*messages)


def test_a_client_that_asks_often_is_due_all_the_same():
    found = noted(call(), reply(BLOCKED))
    for message in (call(xid=2), reply(BLOCKED, xid=2)):
        found.note(message, waiters.INTERVAL_S - 0.1)
    assert found.take_due(waiters.INTERVAL_S, 9)


def test_a_message_that_is_cut_short_is_ignored():
    for size in range(HEAD.size, len(call().data)):
        assert not noted(replace(call(), data=call().data[:size]), reply(BLOCKED))
    for size in range(HEAD.size, len(reply(BLOCKED).data)):
        assert not noted(call(), replace(reply(BLOCKED), data=reply(BLOCKED).data[:size]))


def test_waiters_are_limited_and_take_turns():
    pairs = ((call(xid=each, offset=each), reply(BLOCKED, each)) for each in range(waiters.WAITERS_MAX + 9))
    found = noted(*(message for pair in pairs for message in pair))
    assert len(found) == waiters.WAITERS_MAX
    assert [[each.offset for each in found.take_due(now_s, 2)] for now_s in (5, 9)] == [[0, 1], [2, 3]]


# -- the waker, against a lock manager with fixed answers; cluster/test_nfs_waiters.py has the real one ------


class LockManager:
    """answers: the result of each procedure. "refuse" is an error of RPC, and "close" ends the connection."""

    def __init__(self):
        self.answers = {NM_LOCK: uint(BLOCKED), UNLOCK: uint(GRANTED)}
        self.calls = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        with suppress(OSError):
            while True:
                with self.listener.accept()[0] as connection, suppress(ServiceError):
                    self._answer(connection)

    def _answer(self, connection):
        while True:
            xid, *_, procedure = HEAD.unpack_from(oncrpc.read_record(connection, time.monotonic() + 30))
            self.calls.append(procedure)
            if (answer := self.answers[procedure]) == "close":
                return
            if answer == "refuse":
                connection.sendall(oncrpc.record(struct.pack("!5I", xid, 1, 1, 1, 5)))
            else:
                connection.sendall(oncrpc.record(oncrpc.encode_empty_reply(xid) + opaque(b"") + answer))


class OneWaiter:
    """Stands in for the capture."""

    def __init__(self, _port, _buffer_bytes):
        self._messages = [call(), reply(BLOCKED)]

    def read(self, _packets_max):
        found, self._messages = self._messages, []
        return found

    def close(self):
        pass


@pytest.fixture
def manager():
    manager = LockManager()
    with manager.listener:
        yield manager
        manager.listener.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def node(tmp_path):
    (tmp_path / "ganesha.conf").touch()
    return Node(
        tmp_path, tmp_path, {"CTDB_GANESHA_CONF": str(tmp_path / "ganesha.conf")}, is_health_check=True
    )


@pytest.fixture
def run(node, manager, monkeypatch):
    def run(steps=3, *, may_grant=True, release=15):
        server = Ganesha(node)
        server.major_version = release
        found = (server, manager.listener.getsockname()[1])
        with closing(waker.Waker(node, lambda: found, lambda: may_grant)) as subject:
            for step in range(steps):
                subject.step(time.monotonic() + 3 * step)
        return manager.calls

    monkeypatch.setattr(waker, "Capture", OneWaiter)
    return run


@pytest.mark.root
@pytest.mark.parametrize(
    ("status", "calls"),
    [(BLOCKED, [NM_LOCK, UNLOCK]), (GRANTED, [NM_LOCK, UNLOCK]), (GRACE, [NM_LOCK, NM_LOCK]), (7, [NM_LOCK])],
    ids=["waiter is queued", "waiter is gone", "grace period", "file is gone"],
)
def test_the_waker_asks_for_a_lock_once_outside_of_grace_and_never_keeps_it(run, manager, status, calls):
    manager.answers[NM_LOCK] = uint(status)
    assert run() == calls


def test_the_waker_rests_during_a_handover_and_with_a_server_that_polls(run):
    assert run(may_grant=False) == run(release=4) == []


@pytest.mark.root
def test_the_next_waker_frees_the_lock_of_one_that_has_ended(run, manager):
    manager.answers[NM_LOCK] = "close"
    with pytest.raises(ServiceError):
        run()
    assert run(may_grant=False) == [NM_LOCK, UNLOCK]


@pytest.mark.root
def test_an_export_that_refuses_the_waker_is_reported(run, manager, node):
    assert not waker.conditions(node)
    manager.answers[NM_LOCK] = "refuse"
    assert run() == [NM_LOCK, UNLOCK]
    assert len(waker.conditions(node)) == 1
