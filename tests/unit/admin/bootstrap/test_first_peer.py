# SPDX-License-Identifier: GPL-3.0-or-later
"""The file with which a single server restarts has what `cluster init` would write."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.admin.bootstrap import first_peer, setup
from ctdbpy.admin.bootstrap.plan import HostReport, InitAnswers, NewNode
from ctdbpy.admin.configuration.interfaces import HostInterface
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.config.yaml.text_edits import load_as_strings
from ctdbpy.errors import ClientError

NODES = [NewNode("127.0.0.1", "n0"), NewNode("127.0.0.2", "n1")]
REPORTS = [
    HostReport(f"n{n}", "1", "4", 0, (HostInterface("eth1", (f"192.0.2.{n + 1}/24",)),)) for n in (0, 1)
]
DRIVER = "cephfs user=ctdbpy fs=nas"


@pytest.fixture
def paths(tmp_path, monkeypatch):
    # The hosts find no obstacle to a second path.
    monkeypatch.setattr(setup, "request_all", lambda *_args, **_kwargs: [{"obstacle": ""}])
    paths = Paths.from_environment({"CTDB_BASE": str(tmp_path), "CTDB_TEST_MODE": "yes"})
    paths.cluster.write_text(setup.plan_setup(paths, NODES[:1], REPORTS[:1], InitAnswers(), "").text)
    return paths


def growth_of(paths):
    configuration = load(paths)
    return first_peer.Growth(configuration.cluster, configuration.settings, NODES[1])


def grow(paths):
    growth = growth_of(paths)
    growth.add_storage_driver(DRIVER)
    growth.add_second_path(REPORTS)
    paths.cluster.write_text(growth.file.text)
    return growth.file.text


def test_one_restart_gives_the_server_the_driver_and_the_second_path(paths):
    answers = InitAnswers(quorum="majority", storage_driver=DRIVER)
    answers = replace(answers, second_addresses=("192.0.2.1", "192.0.2.2"))
    expected = load_as_strings(setup.plan_setup(paths, NODES, REPORTS, answers, "").text)
    del expected["nodes"][1]
    text = grow(paths)
    assert load_as_strings(text) == expected
    assert grow(paths) == text


def test_two_nodes_without_a_quorum_are_refused_before_the_restart(paths):
    growth_of(paths).require_ready(has_arbiter=True)
    with pytest.raises(ClientError, match="split brain"):
        growth_of(paths).require_ready(has_arbiter=False)
