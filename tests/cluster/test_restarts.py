# SPDX-License-Identifier: GPL-3.0-or-later
"""The real smbd and winbindd are restarted after a crash, and only then."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster, Samba
from tests.cluster.checked_node import LIMIT_S, Node

SCRIPTS = {"smbd": "50.samba", "winbindd": "49.winbind"}


class Service(Node):
    """A healthy node with one of Samba's daemons."""

    def __init__(self, lab: Lab, name: str = "smbd") -> None:
        super().__init__(lab, SCRIPTS[name])
        self.name = name
        self.start()

    def pid(self) -> str:
        """The main process, or "" if it does not run."""
        return self.run(f"pgrep --runstates R,S,D --pidfile /run/samba/{self.name}.pid").stdout.strip()

    def kill(self, signal: str = "KILL") -> None:
        """End the main process, and wait until the agent has done all that it does then."""
        outcome = "/run/ctdb/agent/outcome.service-ended*"
        self.lab.shell("n0", f"rm -f {outcome}; kill -{signal} {self.pid()}")
        self.lab.wait_for("n0", f"test -e {outcome}", timeout_s=LIMIT_S)

    def is_healthy(self) -> bool:
        return self.cluster.tool("n0", "nodestatus", check=False).returncode == 0


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(nodes=1, clients=0) as lab:
        yield lab


@pytest.mark.release
@pytest.mark.parametrize("name", ["smbd", pytest.param("winbindd", marks=pytest.mark.long)])
def test_a_crash_loop_makes_the_node_unhealthy_only_after_the_last_restart(lab: Lab, name: str) -> None:
    service = Service(lab, name)
    for _ in range(3):
        before = service.pid()
        service.kill()
        assert service.pid() not in ("", before)
    service.wait_logged(f"{name} has crashed; restarts in the last 10 minutes: 3")
    assert "OK -> UNHEALTHY" not in service.cluster.log("n0").read_text()
    service.kill()
    service.wait_logged("no restart is left (CTDB_SERVICE_RESTARTS=3)")
    assert (service.pid(), service.is_healthy()) == ("", False)


@pytest.mark.long
def test_a_restart_needs_no_monitor_event(lab: Lab) -> None:
    service = Service(lab)
    earlier = lab.path("n0", "/etc/ctdb/events/legacy/49.own.script")
    earlier.write_text('#!/bin/sh\n[ "$1" != monitor ]\n')
    earlier.chmod(0o755)
    service.wait_logged("49.own failed")
    before = service.pid()
    service.kill()
    assert service.pid() not in ("", before)


@pytest.mark.long
@pytest.mark.parametrize("name", SCRIPTS)
def test_a_stopped_service_stays_stopped_and_its_successor_is_watched(lab: Lab, name: str) -> None:
    service = Service(lab, name)
    service.kill("TERM")
    assert (service.monitor()[0], service.pid()) == (1, "")
    service.wait_logged("OK -> UNHEALTHY")
    lab.run("n0", [name, "-D"], timeout_s=LIMIT_S)
    service.cluster.wait_healthy()
    service.kill()
    assert service.pid()


@pytest.mark.long
def test_a_stopped_node_restarts_its_service_when_it_continues(lab: Lab) -> None:
    service = Service(lab)
    service.cluster.tool("n0", "stop")
    service.kill()
    assert not service.pid()
    service.cluster.tool("n0", "continue")
    service.wait_logged("restarts in the last 10 minutes: 1")
    assert service.pid()
    assert "OK -> UNHEALTHY" not in service.cluster.log("n0").read_text()


@pytest.mark.long
def test_a_disabled_script_restarts_nothing(lab: Lab) -> None:
    service = Service(lab)
    lab.path("n0", "/etc/ctdb/events/legacy/50.samba.script").chmod(0o644)
    service.cluster.tool("n0", "ipreallocate")  # This ends a `monitor` event that still has the script.
    service.kill()
    assert not service.pid()


@pytest.mark.long
def test_a_service_that_cannot_start_makes_the_node_unhealthy(lab: Lab) -> None:
    service = Service(lab)
    lab.shell("n0", "mount --bind /bin/false /usr/sbin/smbd")
    service.kill()
    service.wait_logged("smbd has crashed, and its restart failed: cannot run 'smbd -D'")
    service.wait_logged("no restart is left")
    assert not service.is_healthy()


@pytest.mark.long
def test_the_agent_ends_with_a_killed_daemon_and_the_next_daemon_has_its_own(lab: Lab) -> None:
    service = Service(lab)
    service.cluster.kill("n0")
    wait_until("no agent", lambda: not service.run("pgrep -x ctdbpy-agent").stdout, timeout_s=LIMIT_S)
    service.start()
    assert service.monitor() == (0, "")
    service.kill()
    assert service.pid()


@pytest.mark.long
def test_no_lookup_waits_for_the_winbindd_of_a_node_that_is_out_of_service() -> None:
    with Lab(nodes=3, clients=0) as lab:
        addresses = [f"10.78.0.{200 + number}/24" for number in range(3)]
        cluster = Cluster(lab, "ctdbpy", scripts=["49.winbind"], public_addresses=addresses, patient=True)
        cluster.configure()
        Samba(lab).configure()
        cluster.up()
        for number, (leave, come_back) in enumerate([("stop", "continue"), ("ban 600", "unban")]):
            cluster.tool("n2", *leave.split())
            # No cache knows this id, so winbindd reads a database.
            lookup = ["timeout", "30", "wbinfo", f"--gid-to-sid={4711 + number}"]
            assert lab.run("n2", lookup, timeout_s=LIMIT_S, check=False).returncode != 124
            lab.wait_for("n2", "! pgrep --runstates R,S,D winbindd")
            # The node's first address must find winbindd running.
            lab.shell(
                "n2",
                f"ctdb {come_back} & until ip -o addr | grep -q '10.78.0.20[0-2]'; do sleep 0.05; done; "
                "pgrep --runstates R,S,D winbindd; wbinfo --ping; wait",
            )
            cluster.wait_healthy()
        assert "has crashed" not in cluster.log("n2").read_text()


@pytest.mark.long
def test_an_smbd_that_outlives_the_daemon_does_not_keep_the_node_out(lab: Lab) -> None:
    service = Service(lab)
    lab.shell("n0", "ctdb writekey locking.tdb key value")
    pid = service.pid()
    lab.shell("n0", f"kill -STOP {pid}")
    service.cluster.kill("n0")
    service.start()
    service.wait_logged(f"killed process {pid} (")


@pytest.mark.long
def test_the_first_start_leaves_the_host_its_own_address(lab: Lab) -> None:
    own = f"{lab.address('n0')}/24"
    cluster = Cluster(lab, "ctdbpy", public_addresses=[own])
    cluster.configure()
    for _ in range(2):
        refused = cluster.start_second("n0")
        assert refused.returncode == 1 and "is an address of this host itself" in refused.stderr
    assert own in lab.shell("n0", "ip -o address")
