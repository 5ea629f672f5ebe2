# SPDX-License-Identifier: GPL-3.0-or-later
"""The SMB check at many addresses. test_samba has the kinds of answers."""

from __future__ import annotations

import socket

from ctdbpy.servers.smb import probe


def test_all_addresses_are_checked_even_if_they_exceed_the_parallel_limit() -> None:
    asked = [f"127.0.1.{number}" for number in range(40)]
    with socket.create_server(("127.0.0.1", 0)) as listener:
        said = dict(probe.find_failures(asked, listener.getsockname()[1]))
    assert said == dict.fromkeys(asked, "it refuses the connection")


def test_a_server_that_hangs_does_not_hide_a_refusal_at_another_address() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        faults = probe.find_failures(["127.0.0.1", "127.0.1.1"], listener.getsockname()[1])
        assert next(faults) == ("127.0.1.1", "it refuses the connection")
        faults.close()
