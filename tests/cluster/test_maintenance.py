# SPDX-License-Identifier: GPL-3.0-or-later
"""Planned maintenance through `ctdbctl`: its record, the warnings, and a `resume` that waits."""

from __future__ import annotations

import json
import sys

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.maintenance.drain import drain
from ctdbpy.store.maintenance import read_maintenance
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.maintenance import DATABASE

ADDRESSES = ["10.78.0.200", "10.78.0.201", "10.78.0.202"]
SCRIPT = '#!/bin/sh\nif [ "$1" = monitor ] && [ -e /tmp/broken ]; then echo smbd is down; exit 1; fi\n'


class Site:
    def __init__(self, lab):
        self.lab = lab
        public = [f"{each}/24" for each in ADDRESSES]
        self.cluster = Cluster(lab, "ctdbpy", public_addresses=public, scripts=["00.ctdb"], patient=True)
        self.cluster.configure()
        for host in lab.nodes:
            script = lab.path(host, "/etc/ctdb/events/legacy/50.test.script")
            script.write_text(SCRIPT)
            script.chmod(0o755)
            # Otherwise a majority that shuts down would leave the quorum to the cluster lock.
            lab.path(host, "/etc/ctdb/ctdbpy.conf").write_text("[cluster]\nquorum = majority\n")
            self.cluster.start(host)
        self.cluster.wait_healthy()

    def run(self, host, words, *more, code=0):
        result = self.lab.ctdbctl(host, *words.split(), *more, timeout_s=180)
        assert result.returncode == code, result.stdout + result.stderr
        return result.stdout + result.stderr

    def view(self, host, pnn):
        """A node's flags and the text of its record, as a host sees them."""
        with self.cluster.connect(host) as connection:
            node = connection.ask(Control.GET_NODEMAP).nodes[pnn]
            path = self.lab.path(host, f"/var/lib/ctdb/persistent/{DATABASE}.{connection.pnn}")
            record = read_maintenance(path, node.address.host)
            return node.flags, record and record.text

    def start(self, pnn):
        wait_until("it is gone", lambda: self.view("n0", pnn)[0] & NodeFlag.DISCONNECTED, timeout_s=90)
        self.cluster.start(f"n{pnn}")
        wait_until("it is back", lambda: not self.view("n0", pnn)[0] & NodeFlag.DISCONNECTED, timeout_s=90)


@pytest.fixture
def site():
    with Lab(nodes=3, clients=0) as lab:
        yield Site(lab)


@pytest.mark.release
def test_maintenance_lasts_through_a_crash_until_resume_has_seen_the_node_healthy(site):
    text = "planned maintenance by anna: new disk"
    assert "WARNING" not in site.run("n1", "node drain --yes --by anna --reason", "new disk")
    assert [site.view(host, 1)[1] for host in site.lab.nodes] == [text] * 3
    site.cluster.kill("n1")
    site.start(1)
    assert site.view("n1", 1) == (NodeFlag.STOPPED | NodeFlag.UNHEALTHY, text)
    site.run("n1", "node resume --wait")
    assert [site.view(host, 1) for host in site.lab.nodes] == [(0, None)] * 3
    assert "10.78.0.20" in site.lab.shell("n1", "ip -4 address show dev pub0")


@pytest.mark.long
def test_a_restart_keeps_a_drain_without_a_reason_but_neither_a_stop_nor_the_drain_of_an_upgrade(site):
    def restart():
        site.cluster.stop("n1")
        site.start(1)

    text = "planned maintenance by anna: no reason given"
    assert "WARNING" not in site.run("n0", "node drain 1 --yes --by anna")
    restart()
    assert site.view("n1", 1) == (NodeFlag.STOPPED | NodeFlag.UNHEALTHY, text)
    assert "10.78.0.20" not in site.lab.shell("n1", "ip -4 address show dev pub0")
    site.run("n0", "node drain 1 --yes --by ben --reason fan")
    site.run("n0", "node drain 1 --yes")
    assert site.view("n0", 1)[1] == "planned maintenance by ben: fan"
    site.run("n0", "node resume 1 --wait")

    site.run("n0", "node stop 1 --yes")
    restart()
    site.cluster.wait_healthy()

    with site.cluster.connect("n0") as connection:
        drain(connection, 1, until_restart=True)
    assert site.view("n0", 1)[1]
    restart()
    site.cluster.wait_healthy()
    assert site.view("n0", 1) == (0, None)

    # A node that is stopped already learns of its drain from the others.
    site.run("n0", "node stop 1 --yes")
    site.run("n0", "node drain 1 --yes --by anna")
    restart()
    wait_until("it stops itself", lambda: site.view("n1", 1)[0] & NodeFlag.STOPPED, timeout_s=90)
    assert "10.78.0.20" not in site.lab.shell("n1", "ip -4 address show dev pub0")
    site.run("n0", "node resume 1 --wait")

    # That must not undo a resume which comes at the same moment.
    site.run("n0", "node stop 1 --yes")
    site.run("n0", "node drain 1 --yes")
    restart()
    site.run("n0", "node resume 1 --no-wait")
    site.cluster.wait_healthy()
    assert site.view("n0", 1) == (0, None)


@pytest.mark.long
def test_maintenance_ends_however_the_node_returns(site):
    assert "one line" in site.run("n0", "node drain 1 --yes --reason", "a\nb", code=1)
    site.run("n0", "node drain 1 --yes --reason fan")
    site.run("n1", "node drain 2 --yes --reason fan")
    assert site.view("n0", 2)[1].endswith("fan")
    site.run("n1", "node continue 2")
    site.lab.run("n1", [sys.executable, "-P", "-m", "ctdbpy.cli.compat.ctdb", "continue"], timeout_s=120)
    assert [site.view("n0", pnn) for pnn in (1, 2)] == [(0, None)] * 2


@pytest.mark.long
def test_a_node_whose_disk_was_full_at_the_first_drain_serves_after_resume_and_a_reboot():
    with Lab(nodes=3, clients=0) as lab:
        lab.power_off("n2")
        lab.limit_disk("n2", 100)
        lab.power_on("n2")
        site = Site(lab)
        lab.shell("n2", "! head -c 200M /dev/zero >/var/lib/ctdb/filler")
        lab.ctdbctl("n0", "node", "drain", "2", "--yes", "--force", timeout_s=180)
        assert site.view("n0", 2)[0] & NodeFlag.STOPPED
        assert site.view("n0", 2)[1]
        lab.shell("n2", "rm /var/lib/ctdb/filler")
        site.run("n2", "node resume 2")
        assert site.view("n0", 2) == (0, None)
        site.cluster.kill("n2")
        site.start(2)
        site.cluster.wait_healthy()
        assert "corrupted" not in lab.shell("n2", "ls /var/lib/ctdb/persistent")


@pytest.mark.long
def test_a_node_with_a_new_disk_stays_in_maintenance(site):
    site.run("n0", "node drain 1 --yes --reason", "new disk")
    site.cluster.stop("n1")
    site.lab.shell("n1", "rm -r /var/lib/ctdb/persistent/* /var/lib/ctdb/state/* /var/lib/ctdb/scripts")
    site.start(1)
    wait_until("it stops itself", lambda: site.view("n1", 1)[0] & NodeFlag.STOPPED, timeout_s=90)
    assert "10.78.0.20" not in site.lab.shell("n1", "ip -4 address show dev pub0")
    site.run("n0", "node resume 1 --wait")
    assert site.view("n0", 1) == (0, None)


@pytest.mark.long
def test_a_node_finishes_the_drain_of_a_command_that_has_died(site):
    # The drain's takeover run waits for this script, so the command is killed in the middle.
    slow = site.lab.path("n1", "/etc/ctdb/events/legacy/51.slow.script")
    slow.write_text('#!/bin/sh\nif [ "$1" = ipreallocated ]; then touch /cluster/draining; sleep 2; fi\n')
    slow.chmod(0o755)
    site.cluster.wait_logged("n1", "51.slow, enabled while the node runs, has started", timeout_s=60)
    command = f"{sys.executable} -P -m ctdbpy.cli node drain 1 --yes"
    site.lab.shell(
        "n0", f"{command} & until [ -e /cluster/draining ]; do sleep 0.05; done; kill -KILL $!", timeout_s=60
    )
    assert site.view("n0", 1)[0] == NodeFlag.PERMANENTLY_DISABLED
    wait_until("it is only stopped", lambda: site.view("n0", 1)[0] == NodeFlag.STOPPED, timeout_s=90)


@pytest.mark.long
def test_resume_fails_with_the_reason_if_a_service_broke_during_the_maintenance(site):
    site.run("n0", "node drain 1 --yes")
    site.lab.path("n1", "/tmp/broken").touch()
    assert "smbd is down" in site.run("n0", "node resume 1 --health-limit 10", code=1)
    site.run("n0", "node resume 1 --no-wait")
    answer = json.loads(site.run("n0", "node resume 1 --json"))
    assert "smbd is down" in answer["warning"] and "in service" not in answer["done"]
    assert "give up to" in site.run("n0", "node resume 1 --health-limit inf", code=1)


@pytest.mark.long
def test_commands_without_a_question_warn_if_they_end_a_service(site):
    assert "WARNING" not in site.run("n0", "ip reload")
    for host in site.lab.nodes:
        site.lab.shell(host, f"sed -i /{ADDRESSES[0]}/d /etc/ctdb/public_addresses")
    assert f"WARNING: service has ended at {ADDRESSES[0]}\n" in site.run("n0", "ip reload")
    for pnn in (2, 1):
        assert "WARNING" not in site.run("n0", f"ip link-state pub0 down -n {pnn}")
        site.run("n0", "ip distribute")
    assert f"WARNING: service ends at {ADDRESSES[1]}" in site.run("n0", "ip link-state pub0 down")
    assert "WARNING" not in site.run("n0", "script disable 50.test")
    site.lab.shell("n0", "cd /etc/ctdb/events/legacy; install 50.test.script 50.samba.script")
    assert "no longer starts or checks smbd" in site.run("n0", "script disable 50.samba")
    outputs = [site.run(host, "node role leader off") for host in site.lab.nodes]
    assert "may be leader" not in outputs[0] and "no remaining node may be leader" in outputs[2]


@pytest.mark.long
def test_commands_that_end_service_say_so(site):
    assert site.run("n0", "node ok-to-stop 1") == "ok to shut down node 1\n"
    assert "majority is lost" in site.run("n0", "node ok-to-stop 1 2", code=1)
    site.cluster.stop("n2")
    assert "WARNING" not in site.run("n0", "node drain 1 --yes --reason fan")
    for host in ("n0", "n1"):
        log = site.cluster.log_end(host, lines=10_000)
        assert "takeover run failed" not in log

    # The drained node still counts for the majority, also after it has started as stopped.
    site.cluster.stop("n1")
    site.start(1)
    site.run("n0", "ip distribute")
    question = site.run("n0", "node disable", code=1)
    assert "WARNING: all service ends" in question
    assert "other nodes" not in question
    assert f"WARNING: service ends at {ADDRESSES[0]}" in site.run("n0", "ip delete --yes", ADDRESSES[0])
    assert "WARNING: all service ends" in site.run("n0", "node drain --yes --force --reason power")
    site.run("n0", "node resume --wait")
    assert site.view("n0", 0) == (0, None)
    assert "majority is lost" in site.run("n0", "node shutdown 1", code=1)
    assert "majority is lost" in json.loads(site.run("n0", "node shutdown 1 --yes --json"))["warning"]
    wait_until(
        "the warning comes true",
        lambda: "ERROR" in site.lab.shell("n0", f"{sys.executable} -P -m ctdbpy.cli status --check || true"),
        timeout_s=60,
    )
