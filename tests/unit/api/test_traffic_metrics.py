# SPDX-License-Identifier: GPL-3.0-or-later
"""The metric of the clients' bytes, with a real connection."""

from __future__ import annotations

import socket

import pytest

from ctdbpy.api.traffic_metrics import TrafficMetrics
from ctdbpy.servers.smb.clients import traffic
from tests.unit.daemon.conftest import wait_until
from tests.unit.usage.test_sampler import connection


def test_a_connection_that_ends_between_two_scrapes_counts(monkeypatch):
    def scrape():
        (metric,) = metrics.collect()
        return {tuple(each.labels.values()): each.value for each in metric.samples}

    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setitem(traffic.PROTOCOLS, server.getsockname()[1], "test")
        metrics = TrafficMetrics()
        assert scrape()["test", "read"] == 0
        if metrics._meter.endings is None:
            pytest.skip("this kernel does not report connections that end")
        with connection(server) as move:
            move(5000, 700)
        wait_until(lambda: scrape()["test", "read"] >= 5000, "the kernel has reported its end")
        assert scrape()["test", "write"] == pytest.approx(700, abs=1)
