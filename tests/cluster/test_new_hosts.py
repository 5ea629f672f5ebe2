# SPDX-License-Identifier: GPL-3.0-or-later
"""Hosts become nodes while other nodes are off, or gone for good."""

from __future__ import annotations

import json

import pytest

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import PASSWORD

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


def add_share(bed):
    bed.add_users("clerk")
    bed.ctl("share add docs /cluster/docs --write clerk")


def lose(bed, host):
    bed.lab.power_off(host)
    bed.lab.wait_for("n0", f"ctdbctl node list | grep {host} | grep DISCONNECTED")
    wait_served(bed)


def wait_served(bed):
    for address in bed.addresses:
        put = f"smbclient -s /dev/null //{address}/docs -U clerk%{PASSWORD} -c 'put /etc/passwd file'"
        bed.lab.wait_for("c0", put)


def names(bed):
    return {each["node"]: each["name"] for each in json.loads(bed.ctl("--json node list"))["nodes"]}


def test_a_lost_node_is_replaced_at_another_address():
    with Bed(3, [], spares=1) as bed:
        lab, successor = bed.lab, bed.lab.address("n3", "private")
        add_share(bed)
        replace = f"node replace n2 --address {successor} --yes"
        assert "power its old host off" in bed.refusal(replace)
        lose(bed, "n2")
        assert "that is node 1" in bed.refusal(f"node replace n2 --address {lab.address('n1', 'private')}")
        assert "is in service" in bed.ctl(replace)
        assert names(bed) == {0: "n0", 1: "n1", 3: "n2"}
        lab.wait_for("n0", "ctdbctl status --check")

        # The successor has a vote.
        lose(bed, "n1")
        bed.add_users("later")


def test_one_of_two_nodes_is_replaced_at_another_address():
    with Bed(2, [], spares=1) as bed:
        add_share(bed)
        lose(bed, "n1")
        bed.ctl(f"node replace n1 --address {bed.lab.address('n2', 'private')} --yes")
        bed.lab.power_off("n0")
        wait_served(bed)


def test_a_node_is_added_while_another_is_off():
    with Bed(3, [], spares=1) as bed:
        lab = bed.lab
        add_share(bed)
        lose(bed, "n2")
        add = f"node add {lab.address('n3', 'private')} --yes"
        assert "--skip-unreachable" in bed.refusal(add)
        assert "run 'ctdbctl config apply' when it is back" in bed.ctl(
            f"{add} --skip-unreachable", check=False
        )
        lab.shell("n3", "ctdb nodestatus")
        wait_served(bed)

        bed.boot("n2")
        lab.wait_for("n0", "ctdbctl status --check | grep cluster_files_differ")
        lab.wait_for("n0", "ctdbctl config apply --yes")
        lab.wait_for("n0", "ctdbctl status --check")
        wait_served(bed)
