# SPDX-License-Identifier: GPL-3.0-or-later
"""The RPC client, with servers that answer correctly and servers that do not."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, suppress

import pytest

from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService, record
from ctdbpy.wire.xdr import XdrReader, opaque, uint

LIMIT_S = 5.0
HERE = "127.0.0.1"

#: A server's answer to a call: from the xid and the arguments, the pieces of bytes to send back.
Answer = Callable[[bytes, bytes], list[bytes]]


def accepted(xid: bytes, result: bytes = b"", *, status: int = 0) -> bytes:
    return xid + uint(1) + uint(0) + bytes(8) + uint(status) + result


def arguments_of(message: bytes) -> bytes:
    call = XdrReader(message)
    call.read(24)
    for _ in ("credential", "verifier"):
        call.uint()
        call.opaque()
    return message[len(message) - len(call.rest()) :]


@pytest.fixture
def serve() -> Iterator[Callable[[Answer], RpcService]]:
    """Returns a function that serves one TCP connection and any number of datagrams at a port."""
    sockets: list[socket.socket] = []

    def start(answer: Answer) -> RpcService:
        listener = socket.create_server((HERE, 0))
        port = listener.getsockname()[1]
        datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        datagrams.bind((HERE, port))
        sockets.extend((listener, datagrams))

        def over_tcp() -> None:
            with closing(listener.accept()[0]) as connection:
                size = int.from_bytes(connection.recv(4, socket.MSG_WAITALL), "big") & 0x7FFFFFFF
                message = connection.recv(size, socket.MSG_WAITALL)
                for piece in answer(message[:4], arguments_of(message)):
                    connection.sendall(piece)

        def over_udp() -> None:
            while True:
                message, sender = datagrams.recvfrom(1 << 16)
                for piece in answer(message[:4], arguments_of(message)):
                    datagrams.sendto(piece, sender)

        for work in (over_tcp, over_udp):
            threading.Thread(target=_quietly(work), daemon=True).start()
        return RpcService("thing", 400100, 3, port)

    yield start
    for each in sockets:
        # Closing the socket ends the threads that use it.
        each.close()


def _quietly(work: Callable[[], None]) -> Callable[[], None]:
    def run() -> None:
        try:
            work()
        except OSError:
            pass  # The test is over.

    return run


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_a_call_returns_its_result(serve: Callable[[Answer], RpcService], transport: str) -> None:
    def double(xid: bytes, arguments: bytes) -> list[bytes]:
        reply = accepted(xid, opaque(XdrReader(arguments).opaque() * 2))
        return [record(reply) if transport == "tcp" else reply]

    reply = oncrpc.call(HERE, serve(double), 7, opaque(b"abcde"), transport=transport, timeout_s=LIMIT_S)
    assert reply.opaque() == b"abcdeabcde"
    assert reply.rest() == b""


def test_a_reply_may_come_in_fragments_and_after_another(serve: Callable[[Answer], RpcService]) -> None:
    def answer(xid: bytes, _arguments: bytes) -> list[bytes]:
        late = record(accepted(b"late", uint(1)))
        reply = accepted(xid, uint(5))
        first = uint(10) + reply[:10]
        return [late, first[:3], first[3:], record(reply[10:])]

    assert oncrpc.call(HERE, serve(answer), 1, timeout_s=LIMIT_S).uint() == 5


def test_a_datagram_is_sent_again(serve: Callable[[Answer], RpcService]) -> None:
    seen = []

    def answer(xid: bytes, _arguments: bytes) -> list[bytes]:
        seen.append(xid)
        return [accepted(xid)] if len(seen) == 2 else []

    oncrpc.null(HERE, serve(answer), "udp", timeout_s=LIMIT_S)
    assert len(set(seen)) == 1, "the same call"


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (lambda xid, _: [record(accepted(xid, status=1))], "it does not serve that program"),
        (lambda xid, _: [record(accepted(xid, status=2))], "it does not serve that version"),
        (lambda xid, _: [record(accepted(xid, status=77))], "status 77"),
        (lambda xid, _: [record(xid + uint(1) + uint(1) + uint(1))], "it refuses the call: credentials"),
        (lambda xid, _: [record(xid)], "cannot read an RPC reply: it ends at byte 4"),
        (lambda _xid, _: [], "it closed the connection"),
        (lambda _xid, _: [uint(0x7FFFFFFF)], "it answers with 2147483647 bytes, more than 1049600"),
    ],
)
def test_an_invalid_answer_is_reported_in_one_line(
    serve: Callable[[Answer], RpcService], answer: Answer, reason: str
) -> None:
    with pytest.raises(ServiceError) as error:
        oncrpc.call(HERE, serve(answer), 1, timeout_s=LIMIT_S)
    assert str(error.value) == f"cannot call thing at '127.0.0.1' by tcp: {reason}"


def test_a_silent_server_causes_a_timeout(serve: Callable[[Answer], RpcService]) -> None:
    silent = serve(lambda _xid, _arguments: [])
    with pytest.raises(ServiceError, match=r"by udp: no answer within 0\.1 s"):
        oncrpc.null(HERE, silent, "udp", timeout_s=0.1)


def test_an_unreachable_udp_port_causes_a_timeout() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind((HERE, 0))
        port = taken.getsockname()[1]
    with pytest.raises(ServiceError, match=r"by udp: no answer within 0\.4 s"):
        oncrpc.null(HERE, RpcService("thing", 1, 1, port), "udp", timeout_s=0.4)


def test_a_closed_tcp_port_is_reported() -> None:
    with socket.create_server((HERE, 0)) as listener:
        port = listener.getsockname()[1]
    with pytest.raises(ServiceError, match="by tcp: Connection refused"):
        oncrpc.null(HERE, RpcService("thing", 1, 1, port), timeout_s=LIMIT_S)


@pytest.mark.parametrize("size", range(5))
def test_opaque_data_is_padded_and_read_back(size: int) -> None:
    data = bytes(range(size))
    packed = opaque(data)
    assert len(packed) % 4 == 0
    reader = XdrReader(packed + uint(9))
    assert (reader.opaque(), reader.uint(), reader.rest()) == (data, 9, b"")


def test_a_length_beyond_the_end_is_refused() -> None:
    with pytest.raises(ServiceError, match="it ends at byte 8"):
        XdrReader(uint(1 << 31) + uint(0)).opaque()


class Mapper:
    """A port mapper at ::1 that supports some versions. Services have different ports for IPv6 and IPv4."""

    def __init__(self, versions: set[int], found: bytes = b"::1.2.88") -> None:
        self.asked: list[tuple[int, bytes]] = []
        self.versions = versions
        self._found = found
        self.socket = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
        self.socket.bind(("::1", 0))
        threading.Thread(target=_quietly(self._answer), daemon=True).start()

    def _answer(self) -> None:
        while True:
            message, sender = self.socket.recvfrom(1 << 16)
            version = int.from_bytes(message[16:20], "big")
            self.asked.append((version, arguments_of(message)))
            if version not in self.versions:
                reply = accepted(message[:4], status=2)
            else:
                reply = accepted(message[:4], uint(595) if version == 2 else opaque(self._found))
            self.socket.sendto(reply, sender)


@pytest.mark.parametrize(("versions", "port"), [({2, 3, 4}, 600), ({2, 3}, 600), ({2}, 595)])
def test_the_ipv6_port_comes_from_a_port_mapper_that_supports_ipv6(
    monkeypatch: pytest.MonkeyPatch, versions: set[int], port: int
) -> None:
    mapper = Mapper(versions)
    with mapper.socket:
        monkeypatch.setattr(oncrpc, "PORTMAPPER_PORT", mapper.socket.getsockname()[1])
        status = RpcService("status", oncrpc.STATUS, 1)
        assert oncrpc.port_of("::1", status, "udp", timeout_s=LIMIT_S) == port
    first = XdrReader(mapper.asked[0][1])
    assert (first.uint(), first.uint(), first.opaque()) == (oncrpc.STATUS, 1, b"udp6")


@pytest.mark.parametrize(
    ("found", "reason"),
    [(b"", "knows no version 1 of it"), (b"::1", "answers with b'::1', which is not an address")],
)
def test_a_service_without_an_ipv6_port_is_reported(
    monkeypatch: pytest.MonkeyPatch, found: bytes, reason: str
) -> None:
    mapper = Mapper({4}, found)
    with mapper.socket:
        monkeypatch.setattr(oncrpc, "PORTMAPPER_PORT", mapper.socket.getsockname()[1])
        with pytest.raises(ServiceError, match=reason):
            oncrpc.null("::1", RpcService("status", oncrpc.STATUS, 1), "udp", timeout_s=LIMIT_S)


@pytest.mark.root("CAP_NET_BIND_SERVICE")
def test_more_calls_in_a_row_than_there_are_privileged_ports_succeed() -> None:
    """A node makes three for the sentinel lock of each export with the FSAL CEPH or GLUSTER."""
    count = 600
    with socket.create_server((HERE, 0)) as listener:

        def answer() -> None:
            for _ in range(count):
                with closing(listener.accept()[0]) as connection, suppress(ConnectionResetError):
                    connection.sendall(record(accepted(connection.recv(1 << 16)[4:8])))
                    connection.recv(1)  # As a real server, it leaves the close to its client.

        threading.Thread(target=_quietly(answer), daemon=True).start()
        service = RpcService("thing", 400100, 3, listener.getsockname()[1])
        for _ in range(count):
            oncrpc.call(HERE, service, 0, timeout_s=LIMIT_S, source="127.0.0.86")
