# SPDX-License-Identifier: GPL-3.0-or-later
"""Commands wait for nodes at other sites, and know the addresses of those that do not answer."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest

from ctdbpy.client.addresses import address_hosts, unreported
from ctdbpy.client.nfs_grace import GraceFile
from ctdbpy.client.targets import SHORT_TIMEOUT_S, short_timeout_s
from ctdbpy.wire.constants import UNKNOWN_PNN
from ctdbpy.wire.extensions import ConfigurationReport
from ctdbpy.wire.profiles import Profile, Profiles


def answering(value):
    return SimpleNamespace(try_ask=lambda *_request: value)


@pytest.mark.parametrize("names", [None, Profiles((Profile.of(0, name="n0"),))], ids=["ctdbd", "one site"])
def test_without_other_sites_no_command_waits_longer(names):
    assert short_timeout_s(answering(names)) == SHORT_TIMEOUT_S


def test_the_farthest_node_has_the_time_for_an_answer_and_a_retransmission():
    names = Profiles((Profile.of(2, round_trip_ms="90"), Profile.of(3, round_trip_ms="400")))
    assert 2 * 0.4 + 0.2 < short_timeout_s(answering(names)) < 2


def test_an_address_whose_nodes_are_lost_has_no_node_and_that_of_a_slow_node_keeps_it():
    hosts = address_hosts(
        answering(ConfigurationReport(0, running="10.0.0.1 = 0 1\n10.1.0.1 = 2\n10.2.0.1 = 3\n"))
    )
    found = unreported(hosts, reported={"10.0.0.1"}, active_pnns=[0, 1, 3])
    assert [(each.address.host, each.pnn) for each in found] == [("10.1.0.1", UNKNOWN_PNN), ("10.2.0.1", 3)]
    assert address_hosts(answering(None)) == {}


def test_a_grace_period_counts_only_while_the_hand_over_renews_its_file(tmp_path):
    writer, reader = GraceFile(tmp_path / "socket"), GraceFile(tmp_path / "socket")
    writer.store("clients have to reclaim")
    os.utime(tmp_path / "nfs-grace", (0, 0))
    assert reader.reason() == ""
    writer.store("clients have to reclaim")
    assert reader.reason() == "clients have to reclaim"
    writer.store("")
    assert reader.reason() == ""
