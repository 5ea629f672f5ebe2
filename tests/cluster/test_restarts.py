# SPDX-License-Identifier: GPL-3.0-or-later
"""The real smbd and winbindd are restarted after a crash, and only then."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from ctdbpy.lab import Lab
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.services import Cluster
from tests.cluster.checked_node import (
    FREQUENT_CHECKS,
    LIMIT_S,
    fail_before_samba,
    run_script,
    shell,
    wait_logged,
    was_unhealthy,
)

pytestmark = pytest.mark.timeout(600)

SCRIPTS = {"smbd": "50.samba", "winbindd": "49.winbind"}


class Service:
    """Starts one of Samba's daemons on a node."""

    def __init__(self, bed: Bed, name: str = "smbd") -> None:
        self.bed, self.name = bed, name
        bed.ctl("share add share /cluster/share")
        if name == "winbindd":
            bed.ctl("script enable 49.winbind")
        bed.ctl("script run monitor")
        bed.wait_balanced()

    def pid(self) -> str:
        """The main process, or "" if it does not run."""
        return shell(self.bed, f"pgrep --runstates R,S,D --pidfile /run/samba/{self.name}.pid").stdout.strip()

    def kill(self, signal: str = "KILL") -> None:
        """End the main process, and wait until the agent has done all that it does then."""
        outcome = "/run/ctdb/agent/outcome.service-ended*"
        self.bed.lab.shell("n0", f"rm -f {outcome}; kill -{signal} {self.pid()}")
        self.bed.lab.wait_for("n0", f"test -e {outcome}", timeout_s=LIMIT_S)

    def is_healthy(self) -> bool:
        return self.bed.cluster.tool("n0", "nodestatus", check=False).returncode == 0


@pytest.fixture
def bed() -> Iterator[Bed]:
    with Bed(1, [], tunables=FREQUENT_CHECKS) as bed:
        yield bed


@pytest.mark.release
@pytest.mark.parametrize("name", ["smbd", pytest.param("winbindd", marks=pytest.mark.long)])
def test_a_crash_loop_makes_the_node_unhealthy_only_after_the_last_restart(bed: Bed, name: str) -> None:
    service = Service(bed, name)
    for _ in range(3):
        before = service.pid()
        service.kill()
        assert service.pid() not in ("", before)
    wait_logged(bed, f"{name} has crashed; restarts in the last 10 minutes: 3")
    assert not was_unhealthy(bed)
    service.kill()
    wait_logged(bed, "no restart is left (CTDB_SERVICE_RESTARTS=3)")
    wait_logged(bed, "OK -> UNHEALTHY")
    assert (service.pid(), service.is_healthy()) == ("", False)


@pytest.mark.long
def test_a_restart_needs_no_monitor_event(bed: Bed) -> None:
    service = Service(bed)
    fail_before_samba(bed)
    before = service.pid()
    service.kill()
    assert service.pid() not in ("", before)


@pytest.mark.long
@pytest.mark.parametrize("name", SCRIPTS)
def test_a_stopped_service_stays_stopped_and_its_successor_is_watched(bed: Bed, name: str) -> None:
    service = Service(bed, name)
    service.kill("TERM")
    assert (run_script(bed, SCRIPTS[name])[0], service.pid()) == (1, "")
    wait_logged(bed, "OK -> UNHEALTHY")
    bed.lab.run("n0", [name, "-D"], timeout_s=LIMIT_S)
    bed.cluster.wait_healthy()
    service.kill()
    assert service.pid()


@pytest.mark.long
def test_a_stopped_node_restarts_its_service_when_it_continues(bed: Bed) -> None:
    service = Service(bed)
    bed.cluster.tool("n0", "stop")
    service.kill()
    assert not service.pid()
    bed.cluster.tool("n0", "continue")
    wait_logged(bed, "restarts in the last 10 minutes: 1")
    assert service.pid()
    assert not was_unhealthy(bed)


@pytest.mark.long
def test_a_disabled_script_restarts_nothing(bed: Bed) -> None:
    service = Service(bed)
    # `ctdbctl script disable` would stop smbd.
    bed.lab.shell("n0", "rm /etc/ctdb/events/legacy/50.samba.script")
    bed.cluster.tool("n0", "ipreallocate")  # This ends a `monitor` event that still has the script.
    service.kill()
    assert not service.pid()


@pytest.mark.long
def test_a_service_that_cannot_start_makes_the_node_unhealthy(bed: Bed) -> None:
    service = Service(bed)
    bed.lab.shell("n0", "mount --bind /bin/false /usr/sbin/smbd")
    service.kill()
    wait_logged(bed, "smbd has crashed, and its restart failed: cannot run 'smbd -D'")
    wait_logged(bed, "no restart is left")
    wait_logged(bed, "OK -> UNHEALTHY")
    assert not service.is_healthy()


@pytest.mark.long
def test_the_agent_ends_with_a_killed_daemon_and_the_next_daemon_has_its_own(bed: Bed) -> None:
    service = Service(bed)
    agent = bed.lab.shell("n0", "pgrep -ox ctdbpy-agent").strip()
    bed.kill_daemon("n0")
    bed.lab.wait_for("n0", f"! pgrep -x ctdbpy-agent | grep -x {agent}", timeout_s=LIMIT_S)
    bed.wait_balanced()
    assert run_script(bed, "50.samba") == (0, "")
    service.kill()
    assert service.pid()


@pytest.mark.long
def test_no_lookup_waits_for_the_winbindd_of_a_node_that_is_out_of_service() -> None:
    with Bed(3, ["smb"]) as bed:
        cluster = bed.cluster
        bed.on_all_nodes(lambda host: bed.ctl("script enable 49.winbind", host))
        bed.wait_balanced()
        for number, (leave, come_back) in enumerate([("stop", "continue"), ("ban 600", "unban")]):
            cluster.tool("n2", *leave.split())
            # No cache knows this id, so winbindd reads a database.
            lookup = ["timeout", "30", "wbinfo", f"--gid-to-sid={4711 + number}"]
            assert bed.lab.run("n2", lookup, timeout_s=LIMIT_S, check=False).returncode != 124
            bed.lab.wait_for("n2", "! pgrep --runstates R,S,D winbindd")
            # The node's first address must find winbindd running.
            bed.lab.shell(
                "n2",
                f"ctdb {come_back} & until ip -o addr | grep -q '10.78.0.20[0-2]'; do sleep 0.05; done; "
                "pgrep --runstates R,S,D winbindd; wbinfo --ping; wait",
            )
            cluster.wait_healthy()
        assert "has crashed" not in cluster.log("n2").read_text()


@pytest.mark.long
def test_an_smbd_that_outlives_the_daemon_does_not_keep_the_node_out(bed: Bed) -> None:
    service = Service(bed)
    bed.lab.shell("n0", "ctdb writekey locking.tdb key value")
    pid = service.pid()
    bed.lab.shell("n0", f"kill -STOP {pid}")
    bed.kill_daemon("n0")
    bed.wait_balanced()
    wait_logged(bed, f"killed process {pid} (")


@pytest.mark.long
def test_the_first_start_leaves_the_host_its_own_address() -> None:
    with Lab(nodes=1, clients=0) as lab:
        own = f"{lab.address('n0')}/24"
        cluster = Cluster(lab, "ctdbpy", public_addresses=[own])
        cluster.configure()
        for _ in range(2):
            refused = cluster.start_second("n0")
            assert refused.returncode == 1 and "is an address of this host itself" in refused.stderr
        assert own in lab.shell("n0", "ip -o address")
