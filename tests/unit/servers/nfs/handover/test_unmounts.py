# SPDX-License-Identifier: GPL-3.0-or-later
"""An unmount is seen in the packets, by the kernel's own filter."""

from __future__ import annotations

import socket
import struct
from contextlib import closing

import pytest

from ctdbpy.servers.nfs.handover.unmounts import Unmounts
from ctdbpy.wire.xdr import opaque, uint

pytestmark = pytest.mark.root("CAP_NET_RAW")

DESTROY_CLIENTID = uint(1) + uint(57) + bytes(8)
#: Its data end as that operation does.
WRITE = uint(3) + uint(53) + bytes(100) + DESTROY_CLIENTID


def call(operations, checksum_bytes=0):
    head = struct.pack("!6I", 7, 0, 2, 100003, 4, 1)
    compound = opaque(b"tag") + uint(2) + operations
    if not checksum_bytes:
        return head + uint(1) + opaque(bytes(20)) + uint(0) + opaque(b"") + compound
    credential = uint(6) + opaque(struct.pack("!4I", 1, 0, 9, 2) + opaque(b"handle"))
    checksum = opaque(bytes(checksum_bytes))
    return head + credential + uint(6) + checksum + opaque(uint(9) + compound) + checksum


@pytest.mark.parametrize(
    ("message", "is_unmount"),
    [
        (call(DESTROY_CLIENTID), True),
        *((call(DESTROY_CLIENTID, size), True) for size in (28, 32, 40)),
        (call(uint(1) + uint(44) + bytes(16)), False),
        (call(WRITE), False),
        (bytes(30) + DESTROY_CLIENTID, False),
        (call(b"")[:28] + DESTROY_CLIENTID, False),
    ],
    ids=["sys", "krb5i-sha1", "krb5i-sha256", "krb5i-sha384", "session", "write", "data", "cut-off"],
)
def test_only_destroy_clientid_counts_as_an_unmount(message, is_unmount):
    with (
        socket.create_server(("127.0.0.2", 0)) as server,
        closing(Unmounts(server.getsockname()[1])) as watch,
    ):
        with socket.create_connection(server.getsockname(), source_address=("127.0.0.3", 0)) as client:
            client.sendall(uint(1 << 31 | len(message)) + message)
            with server.accept()[0] as accepted:
                assert accepted.recv(1)
        assert watch.read() == ({("127.0.0.3", "127.0.0.2")} if is_unmount else set())
