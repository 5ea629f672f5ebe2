# SPDX-License-Identifier: GPL-3.0-or-later
"""`cluster init` and `migrate` set the storage driver that works on all hosts, or say why there is none."""

from __future__ import annotations

import pytest

from ctdbpy.admin.bootstrap import setup
from ctdbpy.admin.configuration.storage_driver import DriverChoice, choose_driver
from ctdbpy.cli.ctdbctl.cluster.questions import InitOptions, Questions
from ctdbpy.cli.ctdbctl.framework.session import Session
from tests.unit.admin.bootstrap.test_plan import TWO, host


def ceph(number, *used, user="ctdbpy"):
    found = {"driver": "cephfs", "setting": f"cephfs user={user}", "problem": ""}
    return found | {"addresses": [f"10.9.0.{number}"], "used": used or ["nas"]}


def gluster(*used):
    return {
        "driver": "glusterfs",
        "setting": "glusterfs",
        "problem": "",
        "addresses": ["172.17.0.1"],
        "used": used,
    }


@pytest.mark.parametrize(
    ("first", "second", "setting"),
    [
        (ceph(1), ceph(2), "cephfs user=ctdbpy fs=nas"),
        (ceph(1, "backup", "nas"), ceph(2), "cephfs user=ctdbpy fs=nas"),
        (gluster("nas"), gluster("nas"), "glusterfs volume=nas"),
        (gluster("nas"), gluster("nas", "vms"), "glusterfs volume=nas"),
    ],
)
def test_the_driver_is_set_for_the_file_system_that_all_hosts_use(first, second, setting):
    choice = choose_driver({"n0": first, "n1": second})
    assert choice.setting == setting and f"'{setting}'" in choice.note


@pytest.mark.parametrize(
    ("first", "second", "why"),
    [
        (ceph(1), {"driver": "cephfs", "problem": "no key"}, "n1: no key"),
        ({}, ceph(2), "n0: CephFS is not mounted"),
        (ceph(1), ceph(1), "CephFS sees n0 and n1 at the same address"),
        (ceph(1), ceph(2, user="admin"), "some hosts need 'cephfs user=admin'"),
        (ceph(1), ceph(2, "other"), "different file systems"),
        (gluster("nas", "vms"), gluster("nas", "vms"), "as in 'glusterfs volume=nas'"),
    ],
)
def test_otherwise_none_is_set_and_the_reason_is_named(first, second, why):
    choice = choose_driver({"n0": first, "n1": second})
    assert not choice.setting and why in choice.note and "s by default" in choice.note


def test_nothing_is_said_of_a_file_system_without_a_driver():
    assert choose_driver({"n0": {}, "n1": {}}) == DriverChoice()


@pytest.mark.parametrize(
    ("options", "setting"),
    [
        ({}, "cephfs user=ctdbpy fs=nas"),
        ({"storage_driver": "none"}, "none"),
        ({"storage_driver": "cephfs"}, "cephfs"),
        ({"quorum": "none"}, ""),
    ],
)
def test_cluster_init_probes_unless_its_option_decides(monkeypatch, options, setting):
    monkeypatch.setattr(setup, "request_all", lambda *_arguments: [ceph(1), ceph(2)])
    reports = [host(1), host(2)]
    questions = Questions(Session(assume_yes=True), reports[0], InitOptions(lock="/cluster/lock", **options))
    answers, _note = setup.add_storage_driver(TWO, questions.answers(TWO, reports), lambda _text: None)
    assert answers.storage_driver == setting
