# SPDX-License-Identifier: GPL-3.0-or-later
"""NFSv3 locks beside a firewall and a network manager: none is granted twice, and none stays taken."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager

import pytest

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost
from tests.cluster.handover import logged, other_than

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]

#: As docs/start/requirements.md has it.
FORWARD_RULES = """
ct state established,related accept
meta l4proto { tcp, udp } th dport { 595, 599 } accept
ip saddr 10.77.0.0/24 accept
"""
DEFAULT_DROP = """nft -f - <<END
flush ruleset
table inet filter {
    chain input {
        type filter hook input priority 0; policy drop
        iifname lo accept
        ct state invalid drop
        ct state established,related accept
        meta l4proto { tcp, udp } th dport { 22, 111, 595, 597, 599, 2049, 4379 } accept
    }
    chain forward {
        type filter hook forward priority 0; policy drop
        %s
    }
}
END"""


class Contest:
    """A holder with two locks, and its rival, at one address."""

    def __init__(self, holder, rival):
        self._holder, self._rival = holder, rival
        self._files = [holder.open(os.urandom(6).hex()) for _ in range(3)]
        self._early, self._kept, self._late = self._files
        assert holder.lock(self._early) and holder.lock(self._kept)

    def swap_a_lock(self):
        self._holder.unlock(self._early)
        assert self._holder.lock(self._late)

    def check(self):
        assert list(map(self._is_free, self._files)) == [True, False, False]
        self._holder.unlock(self._kept)
        self._holder.unlock(self._late)
        assert all(map(self._is_free, self._files))

    def _is_free(self, file):
        wanted = self._rival.open(file.name)
        is_granted = self._rival.lock(wanted)
        self._rival.close(wanted)
        return is_granted


@pytest.fixture(scope="module")
def bed():
    with Bed(2, ["nfs"]) as bed:
        bed.wait_no_grace()
        yield bed


@pytest.fixture
def mount(bed):
    with ExitStack() as hosts:
        yield lambda address: MOUNTS[3](hosts.enter_context(NfsHost(bed.lab)), address, EXPORT)


@pytest.fixture
def contests(bed, mount):
    """One at the lock node's address, and one at a forwarder's."""
    before = logged(bed, "a grace period begins")
    yield [Contest(mount(address), mount(address)) for address in bed.addresses]
    assert logged(bed, "a grace period begins") == before


def everywhere(bed, script):
    bed.on_all_nodes(lambda host: bed.lab.shell(host, script))


def forwarder(bed):
    record = bed.cluster.tool("n0", "pfetch", "ctdb_nfs.tdb", "lock-node").stdout
    return other_than(bed, "n" + record.split()[0])


@contextmanager
def paused_handovers(bed):
    pid = "$(pgrep -of 'statd handove[r]')"
    everywhere(bed, f"kill -STOP {pid}")
    try:
        yield
    finally:
        everywhere(bed, f"kill -CONT {pid}")


@pytest.mark.parametrize(
    "reload", ["nft flush ruleset", DEFAULT_DROP % FORWARD_RULES], ids=["flush", "default-drop"]
)
def test_lock_calls_wait_until_the_rules_are_back(bed, contests, reload):
    with ThreadPoolExecutor() as pool:
        with paused_handovers(bed):
            everywhere(bed, reload)
            calls = [pool.submit(each.swap_a_lock) for each in contests]
            assert not wait(calls, timeout=2).done
        for call, contest in zip(calls, contests, strict=True):
            call.result()
            contest.check()


@pytest.mark.parametrize("flush", ["flush ruleset", ""])
def test_a_ruleset_that_another_node_has_saved_loads_and_does_no_harm(bed, contests, flush):
    saved = {other_than(bed, host): bed.lab.shell(host, "nft list ruleset") for host in bed.lab.nodes}
    for host, rules in saved.items():
        bed.lab.run(host, ["nft", "-f", "-"], input=f"{flush}\n{rules}\n", timeout_s=60)
    for contest in contests:
        contest.swap_a_lock()
        contest.check()


def test_routes_rules_and_kernel_settings_come_back(bed, contests):
    everywhere(
        bed,
        """while ip rule del pref 9000; do :; done
        for table in 45990000 45990001; do ip route flush table $table || true; done
        sysctl net.ipv4.conf.pub0.forwarding=0""",
    )
    for contest in contests:
        contest.swap_a_lock()
        contest.check()


def test_a_forward_chain_that_drops_lock_calls_is_reported(bed):
    host = forwarder(bed)
    connect = f"timeout 2 bash -c ': </dev/tcp/{bed.holders()[host][0]}/599'"

    def is_reported():
        bed.lab.shell("c0", f"{connect} || true")
        return "firewall drops the calls" in bed.lab.shell(host, "ctdbctl status || true")

    bed.lab.shell(host, DEFAULT_DROP % "")
    wait_until("the status names the firewall", is_reported, timeout_s=90, pause_s=3)
    bed.lab.shell(host, "nft delete table inet filter")
    wait_until("the warning ends", lambda: not is_reported(), timeout_s=90, pause_s=3)


def test_a_stopped_node_leaves_no_policy_that_an_earlier_release_would_not_remove(bed):
    host = forwarder(bed)
    assert "action block" in bed.lab.shell(host, "ip xfrm policy")
    bed.stop_daemon(host)
    bed.lab.wait_for(host, "! pgrep -f 'statd handove[r]'")
    assert not bed.lab.shell(host, "ip xfrm policy; nft list tables").strip()
