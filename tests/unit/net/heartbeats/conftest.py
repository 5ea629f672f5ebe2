# SPDX-License-Identifier: GPL-3.0-or-later
"""Fixtures of the tests about heartbeats."""

from __future__ import annotations

import pytest

from tests.unit.net.heartbeats.heartbeat_net import Net, S


@pytest.fixture
def pair() -> Net:
    net = Net(2)
    net.tell_all()
    net.run(S)
    return net
