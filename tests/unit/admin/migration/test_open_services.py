# SPDX-License-Identifier: GPL-3.0-or-later
"""Which protocols a migration has to find again after the switch."""

from __future__ import annotations

import socket

from ctdbpy.admin.migration import programs


def test_a_protocol_counts_only_if_all_addresses_accept_it(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as closed:
        port = server.getsockname()[1]
        closed.bind(("127.0.0.2", port))
        monkeypatch.setattr(programs, "_PORTS", {"NFS": port})
        assert programs.open_services(["127.0.0.1"]) == ["NFS"]
        assert programs.open_services(["127.0.0.1", "127.0.0.2"]) == []
        assert programs.open_services([]) == []
