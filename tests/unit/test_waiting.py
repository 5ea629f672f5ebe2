# SPDX-License-Identifier: GPL-3.0-or-later
"""Waiting for descriptors, and polling."""

from __future__ import annotations

import fcntl
import resource
import socket

import pytest

from ctdbpy.waiting import attempts, readable


@pytest.mark.parametrize("timeout_s", [None, -1, 0, 1e9])
def test_the_end_of_a_high_descriptor_is_noticed_with_any_timeout(timeout_s, request):
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1],) * 2)
    request.addfinalizer(lambda: resource.setrlimit(resource.RLIMIT_NOFILE, limits))
    low, peer = socket.socketpair()
    with low, peer, socket.socket(fileno=fcntl.fcntl(low, fcntl.F_DUPFD, 1024)) as high:
        assert readable([high], -1) == []
        peer.close()
        assert readable([high], timeout_s) == [high]


def test_there_is_one_attempt_even_without_time():
    assert len(list(attempts(3600, 0))) == 1
