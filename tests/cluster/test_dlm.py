# SPDX-License-Identifier: GPL-3.0-or-later
"""On GFS2, DLM alone decides who survives. Corosync, Pacemaker and the product have their defaults."""

from __future__ import annotations

import re

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients.nfs.lockers import Lockers
from ctdbpy.lab.stack import StackSpec
from tests.cluster.smb_sessions import connect, serves, write

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

LIMIT_S = 180


def wait(what, condition):
    wait_until(what, condition, timeout_s=LIMIT_S, pause_s=0.5)


def log_of(bed, host):
    """A function that returns what a daemon has logged since now."""
    size = bed.cluster.log(host).stat().st_size
    return lambda: bed.cluster.log(host).read_bytes()[size:].decode()


def other(host):
    return {"n0": "n1", "n1": "n0"}[host]


def cut_our_links(bed, host):
    rules = "; ".join(f"{kind} {port} 4379 drop" for kind in ("tcp", "udp") for port in ("sport", "dport"))
    # In one direction alone, the node's heartbeats would still prove that it has given up.
    chains = (
        f"chain {way} {{ type filter hook {way} priority 0; {rules}; }};" for way in ("input", "output")
    )
    table = f"table inet cut {{ {' '.join(chains)} }}"
    bed.lab.run(host, ["nft", table], timeout_s=LIMIT_S)


def wait_served_by(bed, hosts):
    def has_all():
        return sum(len(own) for host, own in bed.holders().items() if host in hosts) == len(bed.addresses)

    wait(f"{hosts} serve all addresses", lambda: has_all() and serves(bed))


@pytest.fixture(scope="class")
def shared_bed():
    with Bed(StackSpec(2, "4.22", "gfs2"), ["smb", "nfs"]) as bed:
        yield bed


class TestTwoNodes:
    """A boot of this stack takes minutes, so the tests share it, and each leaves it whole."""

    @pytest.fixture
    def bed(self, shared_bed):
        bed = shared_bed
        bed.lab.wait_for("n0", "ctdbctl fence test 1")
        yield bed
        for host in bed.lab.nodes:
            print(f"--- {host}\n{bed.cluster.log_end(host, 60)}")
            bed.lab.mend(host)
            bed.boot(host)
        bed.wait_balanced()
        wait("all addresses serve", lambda: serves(bed))

    def test_init_sets_the_driver_and_a_second_decider_is_refused(self, bed):
        assert "storage driver: dlm" in bed.lab.path("n0", "/etc/ctdbpy/cluster.yaml").read_text()
        assert "uses DLM" in bed.ctl("arbiter add 10.77.0.99 --yes", check=False)
        refusal = bed.ctl("config set fence-command /bin/true --yes", check=False)
        assert "Pacemaker alone decides" in refusal
        assert "arbiter" not in bed.ctl("config check --local", check=False)

    def test_the_fence_of_a_dead_leader_ends_the_wait_and_nfs_clients_keep_their_locks(self, bed):
        leader = bed.cluster.leader("n0")
        bed.wait_no_grace()
        # Otherwise the tolerance could end first on a slow machine, and the test would show nothing.
        for host in bed.lab.nodes:
            bed.ctl("tunable set PauseTolerance 300", host)
        with Lockers(bed, addresses=bed.holders()[leader]) as lockers:
            log = log_of(bed, other(leader))
            bed.lab.power_off(leader)
            wait_served_by(bed, [other(leader)])
            assert not lockers.report(400).problems
        bed.ctl("tunable set PauseTolerance 10", other(leader))
        assert re.search(r"(?s)has told node .* that it is off.*is fenced: DLM says.*recovery begins", log())

    def test_after_a_split_the_node_that_pacemaker_keeps_serves_although_the_other_has_led(self, bed):
        if bed.cluster.leader("n0") == "n0":
            bed.restart_daemon("n0")
            bed.wait_balanced()
        assert bed.cluster.leader("n0") == "n1"
        # Pacemaker keeps n0, and takes longer than the leader would wait by itself.
        delays = "crm_resource -r power -p pcmk_delay_base -v"
        bed.lab.shell("n0", f"{delays} 'n0:90s;n1:30s'")
        log = log_of(bed, "n1")
        bed.lab.cut("n1", "private", manner="silent")
        bed.lab.silence("n1", "n0")
        bed.lab.silence("n0", "n1")
        wait(
            "status names DLM's wait",
            lambda: "DLM waits until Pacemaker has fenced" in bed.ctl("status", check=False),
        )
        wait("Pacemaker has fenced n1", lambda: bed.lab.power("n1") == "off")
        assert "recovery begins" not in log()
        wait_served_by(bed, ["n0"])
        bed.lab.shell("n0", f"{delays} n0:5s")

    def test_a_crashed_daemon_is_not_fenced_and_its_clients_are_gone(self, bed):
        with connect(bed, bed.holders()["n1"][0]) as client:
            write(client, "exclusive", sharing=0)
            # The unit must not start it again.
            bed.lab.shell(
                "n1", f"pkill -KILL -f '^[^ ]*python3 .*unit.py'; kill -KILL {bed.cluster.pid('n1')}"
            )
            wait_served_by(bed, ["n0"])
            assert serves(bed, "exclusive")
            with pytest.raises(OSError):
                write(client, "other")
        assert bed.lab.power("n1") == "on"
        bed.start_daemon("n1")

    def test_the_host_of_a_hung_daemon_is_fenced_before_the_leader_goes_on(self, bed):
        leader = bed.cluster.leader("n0")
        lost, log = other(leader), log_of(bed, leader)
        # The unit must not end it.
        bed.lab.shell(lost, f"pkill -KILL -f '^[^ ]*python3 .*unit.py'; kill -STOP {bed.cluster.pid(lost)}")
        wait("the leader recovers", lambda: "recovery begins" in log())
        assert bed.lab.power(lost) == "off"
        wait_served_by(bed, [leader])

    def test_after_a_cut_of_our_links_the_lost_node_self_fences_and_keeps_its_power(self, bed):
        leader = bed.cluster.leader("n0")
        lost, log = other(leader), log_of(bed, leader)
        with connect(bed, bed.holders()[lost][0]) as client:
            write(client, "held", sharing=0)
            cut_our_links(bed, lost)
            wait_served_by(bed, [leader])
            assert re.search(r"(?s)has given up its records and addresses.*recovery begins", log())
            assert serves(bed, "held")
            with pytest.raises(OSError):
                write(client, "other")
        assert bed.lab.power(lost) == "on"
        bed.lab.shell(lost, "nft delete table inet cut")


def test_the_holder_of_the_lock_serves_when_all_our_links_are_cut_and_no_host_is_fenced():
    """To fence two of three hosts would cost Corosync its quorum."""
    options = ["--lock=/cluster/.ctdb/lock", "--quorum=lock"]
    with Bed(StackSpec(3, "4.22", "gfs2"), ["smb"], init_options=options) as bed:
        leader = bed.cluster.leader("n0")
        bed.on_all_nodes(lambda host: cut_our_links(bed, host))
        wait_served_by(bed, [leader])
        assert [bed.lab.power(host) for host in bed.lab.nodes] == ["on"] * 3
        bed.on_all_nodes(lambda host: bed.lab.shell(host, "nft delete table inet cut"))
        bed.wait_balanced()
