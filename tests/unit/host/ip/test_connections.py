# SPDX-License-Identifier: GPL-3.0-or-later
"""Connections are read from the kernel's socket diagnosis.

If its module is missing, /proc is read instead.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from ctdbpy.host.ip import connections
from ctdbpy.host.ip.connections import TcpSocket, list_sockets
from ctdbpy.host.ip.netlink import Netlink

#: A protocol for which no kernel has sockets.
NOBODYS_PROTOCOL = 253
_DUMP = 20


@pytest.fixture
def netlink() -> Iterator[Netlink]:
    with closing(Netlink(connections.FAMILY)) as opened:
        yield opened


def ends(found: list[TcpSocket]) -> set[tuple[Any, ...]]:
    return {
        (each.address, each.port, each.client, each.client_port, each.is_established, each.client_waits)
        for each in found
    }


@pytest.mark.parametrize(("family", "address"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_without_its_module_the_same_connections_are_found(
    netlink: Netlink, monkeypatch: pytest.MonkeyPatch, family: socket.AddressFamily, address: str
) -> None:
    with socket.create_server((address, 0), family=family) as server:
        port = server.getsockname()[1]
        with socket.create_connection((address, port)) as client, server.accept()[0]:
            raw = socket.inet_pton(family, address)
            found = ends(list_sockets(netlink, [raw], port=port))
            assert found == {(raw, port, raw, client.getsockname()[1], True, True)}

            def refuse(*_question: object, **_more: object) -> list[TcpSocket]:
                raise FileNotFoundError

            monkeypatch.setattr(connections, "_query_sock_diag", refuse)
            assert ends(list_sockets(netlink, [raw], port=port)) == found
            assert not connections.can_destroy(netlink)


def test_an_error_at_the_end_of_a_dump_is_reported(netlink: Netlink) -> None:
    """A kernel without the module answers this way. It must not look as if there were no connections."""
    question = connections._REQUEST.pack(socket.AF_INET, NOBODYS_PROTOCOL, 0, 0xFFF) + bytes(48)
    with pytest.raises(FileNotFoundError):
        netlink.dump(_DUMP, question)
