# SPDX-License-Identifier: GPL-3.0-or-later
"""The wait loop ends its waits in time, and gives every byte to the engine once."""

from __future__ import annotations

import os
import select
import socket
import time
from collections.abc import Iterator

import pytest

from ctdbpy.daemon.loop.poller import Poller
from ctdbpy.engine.engine import LINK_CLOSED, Engine
from ctdbpy.net.links.tls import RECORDS_PER_KEY, TlsConnection
from ctdbpy.wire.packets import ReqMessage
from tests.unit.engine.network import GENERATION, decoded, single

#: Longer than any machine needs for the steps below.
FAR_S = 60.0


class Waits:
    """The wait loop with a nested epoll, as asyncio has one, and a bell that wakes it."""

    def __init__(self) -> None:
        self.poller = Poller(single())
        self.inner = select.epoll()
        self.bell = os.eventfd(0, os.EFD_NONBLOCK)
        self.inner.register(self.bell, select.EPOLLIN)
        self.poller.add_inner_epoll(self.inner.fileno())

    def close(self) -> None:
        self.poller.close()
        self.inner.close()
        os.close(self.bell)

    def wait(self, timeout_s: float) -> tuple[bool, float]:
        """Whether the wait ended because of the bell, and how long it took."""
        began_s = time.clock_gettime(time.CLOCK_BOOTTIME)
        is_inner_ready, _ = self.poller.wait(timeout_s)
        return is_inner_ready, time.clock_gettime(time.CLOCK_BOOTTIME) - began_s

    def wake(self) -> None:
        os.eventfd_write(self.bell, 1)
        assert self.wait(FAR_S)[0]
        os.eventfd_read(self.bell)


@pytest.fixture
def waits() -> Iterator[Waits]:
    waits = Waits()
    yield waits
    waits.close()


@pytest.mark.parametrize("spin_us", [0, 500])
@pytest.mark.parametrize("timeout_s", [0.0, 0.0003, 0.001, 0.02])
def test_a_wait_ends_when_its_time_is_up_and_not_before(waits: Waits, timeout_s: float, spin_us: int) -> None:
    waits.poller.set_spin(spin_us)
    for _ in range(5):
        rang, took_s = waits.wait(timeout_s)
        assert not rang
        # The loop counts whole microseconds.
        assert timeout_s - 2e-6 <= took_s < FAR_S / 2


def test_a_short_wait_after_a_long_one_that_ended_early_is_short(waits: Waits) -> None:
    waits.wake()
    assert waits.wait(0.01)[1] < FAR_S / 2


def test_a_long_wait_continues_when_an_earlier_timer_fires(waits: Waits) -> None:
    os.eventfd_write(waits.bell, 1)
    assert waits.wait(0.005)[0]
    os.eventfd_read(waits.bell)
    rang, took_s = waits.wait(0.05)
    assert not rang
    assert took_s >= 0.05 - 2e-6


SRVID = 0x1234


def secure_pair(records_a_key: int = RECORDS_PER_KEY) -> tuple[TlsConnection, TlsConnection]:
    """Both ends of a secure connection from node 1 to node 0, after the handshake."""
    keys = [("0a0a0a0a", bytes(32))]
    client = TlsConnection(keys, 1, 0, is_client=True, records_per_key=records_a_key)
    server = TlsConnection(keys, 0, 1, is_client=False)
    client.do_handshake(b"")
    server.do_handshake(client.pop_output())
    client.do_handshake(server.pop_output())
    server.do_handshake(client.pop_output())
    assert client.is_established and server.is_established
    return client, server


class Hearer:
    """A node with a client that receives messages from another node, over sockets."""

    def __init__(self, *, is_secure: bool) -> None:
        self.engine = single(nodes=2)
        self.poller = Poller(self.engine)
        self.link, link = socket.socketpair()
        self.client, client = socket.socketpair()
        self.tls: TlsConnection | None = None
        tls = None
        if is_secure:
            self.tls, tls = secure_pair()
        self.poller.add_link(1, 1, False, link.detach(), tls)
        self.client_id = self.poller.add_client(client.detach())
        self.engine.register_srvid(self.client_id, SRVID)

    def close(self) -> None:
        self.poller.close()
        self.link.close()
        self.client.close()

    def send(self, data: bytes) -> None:
        """Send these bytes as the other node."""
        self.link.sendall(data if self.tls is None else self.tls.encrypt(data))

    def heard(self) -> list[bytes]:
        """The data of every message that arrived in one turn."""
        self.poller.wait(0.0)
        try:
            data = self.client.recv(1 << 20, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return []
        heard = decoded(data)
        assert all(isinstance(packet, ReqMessage) for packet in heard)
        return [packet.data for packet in heard if isinstance(packet, ReqMessage)]


@pytest.fixture(params=[False, True], ids=["plain", "secure"])
def hearer(request: pytest.FixtureRequest) -> Iterator[Hearer]:
    hearer = Hearer(is_secure=request.param)
    # After these packets, the loop expects lone ones.
    for _ in range(10):
        hearer.send(message(b"one more"))
        assert hearer.heard() == [b"one more"]
    yield hearer
    hearer.close()


def message(data: bytes) -> bytes:
    return ReqMessage(GENERATION, 0, 1, 0, SRVID, data).encode()


@pytest.mark.parametrize("size", [4, 4096 - 44 - 8, 4096 - 44, 4096 - 44 + 8, 100_000])
def test_a_lone_packet_of_a_node_is_handled_once(hearer: Hearer, size: int) -> None:
    for number in range(3):
        data = bytes([number]) * size
        hearer.send(message(data))
        # A long packet takes more than one turn.
        assert [each for _ in range(5) for each in hearer.heard()] == [data]


def test_packets_in_pieces_are_handled_once_and_in_order(hearer: Hearer) -> None:
    sent = [bytes([number]) * (1 + number * 97) for number in range(60)]
    stream = b"".join(message(data) for data in sent)
    heard = []
    for at in range(0, len(stream), 777):
        hearer.send(stream[at : at + 777])
        heard += hearer.heard()
    assert heard == sent
    assert hearer.heard() == []


def test_a_node_that_sends_garbage_or_disconnects_is_closed_once(hearer: Hearer) -> None:
    hearer.send(b"\0" * 64)
    hearer.poller.wait(0.0)
    hearer.link.close()
    hearer.poller.wait(0.0)
    closed = [upcall for upcall in hearer.engine.pop_upcalls() if upcall[0] == LINK_CLOSED]
    assert [reason for _, _, _, reason in closed] == [b"packet shorter than its header"]


def test_packets_that_a_node_sent_before_it_disconnected_are_handled(hearer: Hearer) -> None:
    hearer.send(message(b"last"))
    hearer.link.close()
    assert hearer.heard() == [b"last"]
    hearer.poller.wait(0.0)
    closed = [upcall for upcall in hearer.engine.pop_upcalls() if upcall[0] == LINK_CLOSED]
    # A secure link that ends without a farewell may lack its last packets.
    expected = b"unexpected EOF (daemon killed?)" if hearer.tls else b"closed by the other side"
    assert [reason for _, _, _, reason in closed] == [expected]


def reasons(engine: Engine) -> list[bytes]:
    """Why links have ended."""
    return [reason for kind, _, _, reason in engine.pop_upcalls() if kind == LINK_CLOSED]


def test_a_secure_link_ends_at_the_first_byte_that_was_changed_on_the_way() -> None:
    hearer = Hearer(is_secure=True)
    assert hearer.tls is not None
    sealed = bytearray(hearer.tls.encrypt(message(b"pay 10")))
    sealed[-20] ^= 1
    hearer.link.sendall(hearer.tls.encrypt(message(b"first")) + sealed)
    assert hearer.heard() == []
    hearer.poller.wait(0.0)
    assert reasons(hearer.engine) == [b"TLS record failed authentication"]
    hearer.close()


def test_a_secure_link_that_breaks_off_is_not_taken_for_closed() -> None:
    """A host on the way can cut a TCP connection short, but cannot forge the orderly end of TLS."""
    endings = []
    for says_goodbye in (False, True):
        hearer = Hearer(is_secure=True)
        assert hearer.tls is not None
        hearer.link.sendall(
            hearer.tls.encrypt(message(b"last")) + (hearer.tls.close() if says_goodbye else b"")
        )
        hearer.link.shutdown(socket.SHUT_WR)
        while not (ended := reasons(hearer.engine)):
            hearer.poller.wait(0.1)
        endings += ended
        hearer.close()
    assert endings == [b"unexpected EOF (daemon killed?)", b"closed by the other side"]


class Sender:
    """A node that sends to another one, which reads as slowly as the test wants."""

    def __init__(self, *, records_a_key: int) -> None:
        self.engine = single(nodes=2)
        self.poller = Poller(self.engine)
        self.link, link = socket.socketpair()
        for end in (self.link, link):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 13)
        tls, self.tls = secure_pair(records_a_key)
        self.poller.add_link(1, 1, True, link.detach(), tls)
        self.data = b""
        self.has_ended = False

    def read(self) -> None:
        """One turn, then take what has come."""
        self.poller.wait(0.0)
        try:
            data = self.link.recv(3000, socket.MSG_DONTWAIT)
            self.data += self.tls.decrypt(data)
            self.has_ended = not data
        except BlockingIOError:
            pass

    def packets(self) -> list[bytes]:
        return [packet.data for packet in decoded(self.data) if isinstance(packet, ReqMessage)]


@pytest.fixture
def sender() -> Iterator[Sender]:
    # The key of the connection is replaced after every fifth record.
    sender = Sender(records_a_key=5)
    yield sender
    sender.poller.close()
    sender.link.close()


def test_a_long_backlog_arrives_whole_over_a_secure_link_whose_keys_change(sender: Sender) -> None:
    sent = [bytes([number]) * (number * number * 2) for number in range(1, 100)]
    for data in sent:
        sender.engine.send_message(1, SRVID, data)
        sender.read()
    assert sender.poller.backlog(0, 1) > 100_000
    while len(sender.data) < sum(len(message(data)) for data in sent):
        sender.read()
    assert sender.packets() == sent
    assert reasons(sender.engine) == []


def test_a_finished_link_sends_all_first_and_the_next_one_goes_on(sender: Sender) -> None:
    sent = [bytes([number]) * 5000 for number in range(30)]
    for data in sent[:20]:
        sender.engine.send_message(1, SRVID, data)
    other, link = socket.socketpair()
    sender.poller.add_link(2, 1, True, link.detach())
    sender.poller.finish_link(1)
    for data in sent[20:]:
        sender.engine.send_message(1, SRVID, data)
    while not sender.has_ended:
        sender.read()
    assert sender.packets() == sent[:20]
    assert reasons(sender.engine) == [b"replaced by a new connection"]
    with other:
        rest = b""
        while len(rest) < 10 * len(message(sent[0])):
            sender.poller.wait(0.0)
            rest += other.recv(1 << 20)
    assert [packet.data for packet in decoded(rest) if isinstance(packet, ReqMessage)] == sent[20:]
