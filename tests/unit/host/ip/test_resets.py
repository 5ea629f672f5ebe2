# SPDX-License-Identifier: GPL-3.0-or-later
"""Tickles are repeated until the client's kernel has answered that it has no connection, but not for ever."""

from __future__ import annotations

import select
from contextlib import closing

import pytest

from ctdbpy.host.ip.announcements import pack_address
from ctdbpy.host.ip.connections import RawSender
from ctdbpy.host.ip.resets import ConnectionResets, Endpoints

pytestmark = pytest.mark.root("namespaces", "CAP_NET_ADMIN")


def connection(server, client):
    return Endpoints(pack_address(server), 445, pack_address(client), 50000)


@pytest.mark.parametrize("address", ["10.0.0.1", "fd00::1"])
def test_tickles_end_when_the_client_has_no_connection(ip, address):
    with closing(RawSender()) as sender:
        resets = ConnectionResets(sender, lambda _address: None)
        resets.tickle(0.0, [connection(address, address)])
        assert resets.send_due(0.0, ()) == []
        assert select.select(list(resets.sockets), [], [], 30)[0]
        resets.read_answers(lambda _address: True)
        assert (resets.deadline_s(()), list(resets.sockets)) == (None, [])


def test_a_client_that_never_answers_is_tickled_for_about_a_minute_but_not_in_a_silence(ip):
    announced, times_s = [], [0.0]
    ended = connection("10.0.0.1", "10.0.0.9")
    with closing(RawSender()) as sender:
        resets = ConnectionResets(sender, announced.append)
        resets.tickle(0.0, [ended])
        assert resets.deadline_s([ended.server]) is None
        while (due_s := resets.deadline_s(())) is not None and due_s < 600:
            resets.send_due(due_s, ())
            times_s.append(due_s)
    assert 60 < times_s[-1] < 70
    assert set(announced) == {ended.server}
