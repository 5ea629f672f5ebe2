# SPDX-License-Identifier: GPL-3.0-or-later
"""Each node shows the standing risks of all nodes, also during an upgrade and after going back."""

from __future__ import annotations

import json

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from tests.cluster.old_bed import OldBed
from tests.releases import PROMISED, ROOT

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


def shown(bed, host):
    risks = json.loads(bed.ctl("--json risk list", host))["risks"]
    return [each for each in risks if each["code"] == "secret_readable"]


def check_that_risks_follow(bed):
    """Give the risk to one node after the other. It is known everywhere when `risk check` returns."""
    for pnn, risky in enumerate(bed.nodes):
        for host in bed.nodes:
            bed.lab.shell(host, f"chmod {644 if host == risky else 640} /etc/ctdbpy/cluster.yaml")
        bed.ctl("risk check", risky)
        for host in bed.nodes:
            assert [each["node"] for each in shown(bed, host)] == [pnn], host


@pytest.mark.long
@pytest.mark.parametrize("release", PROMISED)
def test_risks_and_mutes_reach_nodes_of_both_releases(release):
    with OldBed(release, 2, []) as bed:
        bed.ctl("config set SITE_PASSWORD sesame --script 00.ctdb --yes")
        check_that_risks_follow(bed)
        bed.use("n0", ROOT)
        # Its daemon is still the old one.
        check_that_risks_follow(bed)
        bed.change_release("n0")
        check_that_risks_follow(bed)

        bed.ctl("risk mute secret_readable --reason tested")
        assert [each["muted"] for host in bed.nodes for each in shown(bed, host)] == ["tested"] * 2
        assert "mute 'secret_readable" in bed.ctl("events --changes")

        bed.change_release("n1", ROOT)
        for host in bed.nodes:
            bed.lab.shell(host, "rm -f /run/ctdb/risks/node.*")
        check_that_risks_follow(bed)
        bed.restart_daemon("n0")
        bed.wait_balanced()
        wait_until("n0 knows the risk of n1 again", lambda: shown(bed, "n0"), timeout_s=30)
        assert not [host for host in bed.nodes if "node." in bed.lab.shell(host, "ls /run/ctdb/risks")]
        assert "maintenance 'node 1' removed" in bed.ctl("events --changes")

        bed.change_release("n1", bed.old)
        check_that_risks_follow(bed)


def test_an_export_with_another_id_on_one_node_is_a_risk():
    block = """EXPORT {{ Export_Id = {}; Path = /cluster/data; Pseudo = /data; FSAL {{ Name = VFS; }} }}\n"""

    def differences():
        for host in bed.nodes:
            bed.ctl("risk check", host)
        risks = json.loads(bed.ctl("--json risk list"))["risks"]
        return [each["text"] for each in risks if each["code"] == "nfs_export_ids_differ"]

    with Bed(2, ["nfs"]) as bed:
        bed.lab.shell("n0", "mkdir /cluster/data")
        for host, number in zip(bed.nodes, (7, 8), strict=True):
            with bed.lab.path(host, "/etc/ganesha/ganesha.conf").open("a") as file:
                file.write(block.format(number))
        (text,) = differences()
        assert "'/data'" in text and "Export_Id 7" in text and "Export_Id 8" in text
        bed.lab.shell("n1", "sed -i 's/Export_Id = 8/Export_Id = 7/' /etc/ganesha/ganesha.conf")
        wait_until("the risk has ended", lambda: not differences(), timeout_s=60)
