# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster's problems and their repairs, found from the conditions that its nodes report."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.admin.configuration.rollback import find_regression
from ctdbpy.conditions import codes
from ctdbpy.diagnosis.checks.findings import Level
from ctdbpy.diagnosis.health.verdict import SUSPENDED, TRANSIENT_S, TROUBLE, evaluate
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.maintenance import DrainTerms, Maintenance
from ctdbpy.wire.structures import Reason
from tests.unit.diagnosis.health.snapshots import DOWN, GONE, ONE, TWO, UP, sight

#: The text of each reason would mean something else, if the verdict read it.
DECOY = "50.samba: clients cannot work: UDP port 1 is blocked, wrong MTU, no space left"


def said(pnn, condition, kind=TROUBLE, flag=0):
    return Reason(1, pnn, pnn, flag, kind, DECOY, condition)


def unhealthy(pnn, condition):
    return said(pnn, condition, "flags", NodeFlag.UNHEALTHY)


FULL = replace(codes.FILE_SYSTEM_FULL(what="the share directory", path="/a", more=""), origin="50.samba")
HANGS = codes.LOCK_HANGS(lock="/c")
MINORITY = said(0, codes.NO_QUORUM(up=1, total=3, needed=2, node=0, absent=[1, 2]), SUSPENDED)
OUTNUMBERED = sight(NodeFlag(0), GONE, GONE, reasons=(MINORITY,), is_recovering=True)
JOIN = sight(is_recovering=True, recovering_s=1.0)
MOVE = sight(addresses={ONE: None, TWO: 1}, interfaces={ONE: {0: (UP,)}}, moving=[ONE])
DISK = codes.RECOVERIES_FAIL(because=codes.NODE_DISK_FAILING(failure="ENOSPC"))
#: By name: what is seen; the level and codes of the first finding; the code of its repair.
CAUSES = {
    "the majority is missing": (OUTNUMBERED, "ERROR node_cut_off no_quorum", "no_quorum"),
    "large packets are lost": (
        replace(OUTNUMBERED, leader=None, reasons=(MINORITY, said(0, codes.WRONG_MTU(size=9000)))),
        "ERROR node_cut_off wrong_mtu",
        "wrong_mtu",
    ),
    "a node joins": (JOIN, "WARNING recovery_running", "recovery_running"),
    "a recovery takes too long": (
        replace(JOIN, recovering_s=TRANSIENT_S),
        "ERROR no_service recovery_overdue",
        "no_service",
    ),
    "a young recovery fails": (
        replace(JOIN, reasons=(said(1, DISK),)),
        "ERROR no_service recovery_blocked recoveries_fail node_disk_failing",
        "node_disk_failing",
    ),
    "the leader waits for a fence": (
        replace(JOIN, reasons=(said(1, codes.WAITING_FOR_FENCE(peer=2, progress="")),)),
        "ERROR no_service waiting_for_fence",
        "waiting_for_fence",
    ),
    "the lock hangs": (
        replace(JOIN, leader=None, reasons=(said(1, HANGS),)),
        "ERROR no_service no_leader lock_hangs",
        "lock_hangs",
    ),
    "a lock hangs that is not needed": (
        sight(reasons=(said(1, codes.LOCK_NOT_NEEDED(because=HANGS)),)),
        "WARNING lock_not_needed lock_hangs",
        "lock_hangs",
    ),
    "an address moves": (MOVE, "WARNING address_moving", "address_moving"),
    "an interface has no link": (
        replace(MOVE, interfaces={ONE: {0: (DOWN,)}}, moving=()),
        "ERROR address_unserved no_node_eligible interface_down",
        "interface_down",
    ),
    "all nodes start": (
        sight(
            *[NodeFlag.UNHEALTHY] * 3,
            reasons=tuple(unhealthy(pnn, codes.NODE_STARTING()) for pnn in range(3)),
            addresses={},
        ),
        "WARNING node_unhealthy node_starting",
        "node_starting",
    ),
    "a node that joins does not know the others' flags yet": (
        sight(
            *[NodeFlag.UNHEALTHY] * 3,
            reasons=(unhealthy(0, codes.NODE_STARTING()),),
            is_recovering=True,
            recovering_s=1.0,
        ),
        "WARNING recovery_running",
        "recovery_running",
    ),
    "a new node enables its services": (
        sight(NodeFlag.UNHEALTHY, reasons=(unhealthy(0, codes.SERVICES_ENABLED(scripts="50.samba")),)),
        "WARNING node_unhealthy services_enabled",
        "services_enabled",
    ),
    "a share is full": (
        sight(reasons=(said(0, FULL), said(1, FULL))),
        "ERROR file_system_full",
        "file_system_full",
    ),
    "a site's script says something": (
        sight(reasons=(said(0, codes.REPORTED_TEXT(text=DECOY)),)),
        "WARNING reported_text",
        "",
    ),
}


@pytest.mark.parametrize("name", CAUSES)
def test_the_worst_cause_and_its_repair_come_first(name):
    seen, expected, repair = CAUSES[name]
    first = evaluate(seen).findings[0]
    assert [first.level.name, *(each.code.name for each in first.condition.chain())] == expected.split()
    assert first.condition.repair_code == repair


@pytest.mark.parametrize("seen", [JOIN, MOVE])
def test_a_caller_that_needs_proof_of_service_gets_an_error_for_a_transient_state(seen):
    assert evaluate(seen, is_strict=True).level is Level.ERROR


def test_consequences_of_an_outage_come_after_it() -> None:
    found = evaluate(OUTNUMBERED).findings
    assert [(each.level, each.node) for each in found] == [
        (Level.ERROR, 0),
        (Level.WARNING, 1),
        (Level.WARNING, 2),
    ]


def test_a_stopped_node_is_a_warning_and_no_outage() -> None:
    # This node is stopped, and so in recovery mode. The others serve.
    assert evaluate(sight(NodeFlag.STOPPED)).level is Level.WARNING


def test_a_link_is_named_only_if_a_third_node_reaches_both_ends() -> None:
    own = {1: True, 2: False}
    (cut, _) = evaluate(sight(NodeFlag(0), NodeFlag(0), GONE, links={0: own, 1: {0: True, 2: True}})).findings
    assert cut.text == "the link between node 0 and node 2 is down, but node 1 reaches both"
    assert "between 10.0.0.1 and 10.0.0.3" in cut.repair
    dead = evaluate(sight(NodeFlag(0), NodeFlag(0), GONE, links={0: own, 1: {0: True, 2: False}}))
    assert len(dead.findings) == 1


@pytest.mark.parametrize("flag", [NodeFlag.STOPPED, NodeFlag.PERMANENTLY_DISABLED])
def test_a_full_share_on_a_node_without_clients_is_no_error(flag):
    seen = sight(NodeFlag(0), NodeFlag(0), flag, reasons=(said(2, FULL),))
    assert evaluate(seen).level is Level.WARNING


def test_a_full_share_rolls_no_configuration_back():
    assert not find_regression(sight(), sight(reasons=(said(0, FULL),)))


def test_an_address_that_had_no_node_before_rolls_no_configuration_back():
    partly = sight(addresses={ONE: None, TWO: 1})
    assert not find_regression(partly, partly)
    assert find_regression(sight(), partly)


def test_a_node_that_is_cut_off_speaks_only_for_itself():
    verdict = evaluate(replace(OUTNUMBERED, dead_interface="eth0"))
    assert verdict.is_cut_off
    assert verdict.services == {0: "ERROR", 1: "UNKNOWN", 2: "UNKNOWN"}
    assert verdict.findings[0].repair == "check the cable and the switch port of eth0 on node 0"
    assert evaluate(sight(NodeFlag.BANNED, GONE, is_recovering=True)).is_cut_off
    assert not evaluate(sight(NodeFlag(0), NodeFlag(0), GONE, is_recovering=True)).is_cut_off


@pytest.mark.parametrize("flag", [NodeFlag.STOPPED, GONE])
def test_planned_maintenance_is_ok_until_clients_lose_something(flag):
    planned = Maintenance(reason="new disk", by="anna", wall_us=5)
    seen = sight(NodeFlag(0), NodeFlag(0), flag, maintenance={2: planned})
    verdict = evaluate(seen)
    assert verdict.text == "OK: 2 nodes serve, and 2 public addresses; node 2 in maintenance"
    assert [each.text for each in verdict.findings] == ["node 2 is in planned maintenance by anna: new disk"]
    assert evaluate(replace(seen, addresses={ONE: None})).level is Level.ERROR


def test_a_node_with_another_cluster_file_is_a_warning():
    assert not evaluate(sight(files={0: "a", 1: "a"})).findings
    assert evaluate(sight(files={0: "b", 1: "a", 2: "a"})).text.startswith(
        "WARNING: cluster.yaml on node 0 differs"
    )


def test_only_a_proven_risk_counts_and_a_mute_covers_one_subject():
    one, two = (codes.CEPH_FUSE_PAGE_CACHE(mount_point=each) for each in ("/one", "/two"))
    mutes = {("ceph_fuse_page_cache", "/one"): "read-only"}
    verdict = evaluate(sight(risks={0: [one, codes.SPLIT_BRAIN_POSSIBLE()], 1: [one]}, mutes=mutes))
    assert verdict.level is Level.OK
    assert [(each.reporters, each.muted) for each in verdict.findings] == [((0, 1), "read-only"), ((0,), "")]
    assert evaluate(sight(risks={0: [one, two]}, mutes=mutes)).level is Level.WARNING


def test_an_address_of_a_lost_site_is_named_with_its_own_nodes_and_is_no_outage():
    seen = sight(
        NodeFlag(0), GONE, GONE, addresses={ONE: 0, TWO: None}, hosts={TWO: frozenset({2})}, leader=0
    )
    verdict = evaluate(seen)
    assert verdict.headline == f"{TWO} is served by no node: node 2 is not reachable"
    assert verdict.outage is None


def test_a_node_that_is_cut_off_names_only_the_addresses_that_no_other_node_may_host():
    hosts = {ONE: frozenset({0}), TWO: frozenset({0, 1})}
    verdict = evaluate(replace(OUTNUMBERED, addresses={ONE: None, TWO: None}, hosts=hosts))
    assert verdict.outage.condition.code == codes.NODE_CUT_OFF
    unserved = [each.text for each in verdict.findings if each.condition.code == codes.ADDRESS_UNSERVED]
    assert unserved == [f"{ONE} is served by no node: node 0 is suspended"]


def test_a_grace_period_is_named_and_is_no_fault():
    verdict = evaluate(sight(nfs_grace=f"clients of {ONE} have to reclaim"))
    assert verdict.level is Level.OK
    assert [each.condition.code for each in verdict.findings] == [codes.NFS_GRACE_PERIOD]


def test_forwarded_clients_and_a_drain_that_waits_are_notes():
    record = Maintenance("fan", "anna", 1, DrainTerms(0, 120 * 10**6))
    seen = sight(NodeFlag(0), NodeFlag.PERMANENTLY_DISABLED, NodeFlag(0), maintenance={1: record})
    verdict = evaluate(replace(seen, forwarded={(1, ONE): 2}))
    texts = {each.condition.code: each.text for each in verdict.findings}
    assert verdict.level is Level.OK
    assert f"node 1 still serves 2 SMB clients of {ONE}" in texts[codes.CLIENTS_FORWARDED]
    assert "00:02:00 UTC it cuts off" in texts[codes.DRAIN_WAITS]
    stopped = sight(NodeFlag(0), NodeFlag.STOPPED, NodeFlag(0), maintenance={1: record})
    assert [each.condition.code for each in evaluate(stopped).findings] == [codes.NODE_IN_MAINTENANCE]


@pytest.mark.parametrize(
    ("clocks_s", "expected"),
    [
        ({0: 100.0, 1: 104.0, 2: 97.0}, []),
        ({0: 100.0, 1: 100.0, 2: 86500.0}, ["node 2: its clock is 86400 s ahead of node 0's"]),
        ({0: 40.0, 1: 100.0, 2: 100.0}, ["node 0: its clock is 60 s behind node 1's"]),
        ({0: 100.0, 1: 40.0}, ["node 1: its clock is 60 s behind node 0's"]),
    ],
)
def test_the_node_whose_clock_differs_from_most_is_named(clocks_s, expected):
    assert [each.text for each in evaluate(sight(clocks_s=clocks_s)).findings] == expected
