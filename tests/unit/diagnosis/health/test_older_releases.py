# SPDX-License-Identifier: GPL-3.0-or-later
"""The verdict on nodes of releases that report only text."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.diagnosis.health.older_releases import condition_of
from ctdbpy.diagnosis.health.verdict import SUSPENDED, TROUBLE, evaluate
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.structures import Reason
from tests.unit.diagnosis.health.snapshots import DOWN, GONE, ONE, TWO, UP, sight

MINORITY = "1 of 3 nodes is up, 2 are needed (leader 1 cannot be reached: the connection was closed)"
HANGS = "cluster lock '/c' does not answer: its file system or its service is slow or hangs"
UNKILLABLE = "cannot take cluster lock '/c': cannot end 4 old lock helpers (processes 5, 6, 7, 8): they hang"


def said(pnn: int, text: str, flag: int = 0, kind: str = "flags") -> Reason:
    return Reason(1, pnn, pnn, flag, kind, text)


ALONE = "node 0 does not serve, and cannot tell whether nodes 1, 2 do"
LOST = "wrong MTU: packets of 9000 bytes between node 0 and nodes 1, 2 are lost, but small ones arrive"
CAUSES = {
    "this node loses large packets": (
        sight(
            *(NodeFlag(0), GONE, GONE),
            reasons=(said(0, MINORITY, kind=SUSPENDED), said(0, LOST, kind=TROUBLE)),
            leader=None,
        ),
        f"ERROR: {ALONE}: {LOST}",
        "set one MTU on the private interfaces of these nodes, and no smaller one on their switch ports",
    ),
    "a database is damaged": (
        sight(damaged={"secrets.tdb": "a record is cut off"}),
        "WARNING: database 'secrets.tdb' of node 0 is damaged: a record is cut off",
        "start a node that has a good copy, or restore a backup: 'ctdbctl db restore FILE'",
    ),
    "all is well": (sight(), "OK: 3 nodes serve, and 2 public addresses", ""),
    "the majority is missing": (
        sight(NodeFlag(0), GONE, GONE, reasons=(said(0, MINORITY, kind=SUSPENDED),), is_recovering=True),
        f"ERROR: {ALONE}: {MINORITY}",
        "check the private network of node 0; if it works, start ctdbpyd on nodes 1, 2",
    ),
    "recoveries fail": (
        sight(
            events=(said(2, "cluster lock '/c' is free", kind="blame"),),
            is_recovering=True,
        ),
        "ERROR: no node serves: the recovery does not succeed: cluster lock '/c' is free",
        "make the cluster lock one file for all nodes; 'ctdbctl config check' compares them",
    ),
    "the leader says why recoveries fail": (
        sight(
            events=(said(1, "node 2 leads now", kind="recovery"),),
            reasons=(said(1, "recoveries fail: SET_RECMODE on node 2: no space left", kind=TROUBLE),),
            is_recovering=True,
        ),
        (
            "ERROR: no node serves: the recovery does not succeed: recoveries fail: "
            "SET_RECMODE on node 2: no space left"
        ),
        "free some space",
    ),
    "too few nodes have started": (
        sight(NodeFlag(0), GONE, GONE, leader=None, is_recovering=True),
        f"ERROR: {ALONE}: 1 of 3 nodes is up, and no node leads",
        "check the private network of node 0; if it works, start ctdbpyd on nodes 1, 2",
    ),
    "no node leads": (
        sight(is_recovering=True, leader=None),
        "ERROR: no node serves: no node leads",
        "'ctdbctl why'",
    ),
    "a node leads, and nothing else is known": (
        sight(is_recovering=True),
        "ERROR: no node serves: leader 1 has not finished the recovery",
        "'ctdbctl why'",
    ),
    "no node gets the cluster lock": (
        sight(
            reasons=(said(1, "cannot take cluster lock '/a/l': there is no directory '/a'", kind=TROUBLE),),
            is_recovering=True,
        ),
        "ERROR: no node serves: no node leads: cannot take cluster lock '/a/l': there is no directory '/a'",
        "",
    ),
    "all are stopped": (
        sight(*[NodeFlag.STOPPED] * 3),
        "ERROR: no node serves: all nodes that can be reached are stopped or banned",
        "",
    ),
    "an interface has no link": (
        sight(
            addresses={ONE: None, TWO: 1},
            interfaces={ONE: {0: (DOWN,)}},
            reasons=(said(0, "interface eth1 has no link", kind=TROUBLE),),
        ),
        f"ERROR: {ONE} is served by no node: interface eth1 of node 0 has no link",
        "check its cable and switch",
    ),
    "an interface does not exist": (
        sight(
            addresses={ONE: None, TWO: None},
            interfaces={each: dict.fromkeys((0, 2), (replace(DOWN, name="vl0"),)) for each in (ONE, TWO)},
            reasons=tuple(said(pnn, "interface vl0 does not exist", kind=TROUBLE) for pnn in (0, 2)),
        ),
        f"ERROR: {ONE} and 1 more are served by no node: interface vl0 of nodes 0, 2 does not exist",
        "correct the interface in the public addresses, then 'ctdbctl ip reload'",
    ),
    "the node of an address is banned": (
        sight(
            NodeFlag.BANNED,
            addresses={ONE: None, TWO: 1},
            interfaces={ONE: {0: (UP,)}},
        ),
        f"ERROR: {ONE} is served by no node: node 0 is banned",
        "",
    ),
    "a port is closed": (
        sight(NodeFlag(0), GONE, reasons=(said(1, "ETIMEDOUT (is TCP port 4379 blocked?)", GONE),)),
        "WARNING: node 1 cannot be reached: ETIMEDOUT (is TCP port 4379 blocked?)",
        "check that ctdbpyd runs there",
    ),
    "only the port of heartbeats is closed": (
        sight(reasons=(said(1, "UDP port 4379 is blocked", kind=TROUBLE),)),
        "WARNING: node 1: UDP port 4379 is blocked",
        "open that UDP port",
    ),
    "a file system is not mounted": (
        sight(reasons=(said(1, "cannot take cluster lock: mount the cluster file system", kind=TROUBLE),)),
        "WARNING: node 1: cannot take cluster lock: mount the cluster file system",
        "mount the cluster file system on that node",
    ),
    "a node starts": (
        sight(NodeFlag.UNHEALTHY, reasons=(said(0, "the node has just started", NodeFlag.UNHEALTHY),)),
        "WARNING: node 0 is unhealthy: the node has just started",
        "wait for its first 'monitor' event",
    ),
    "a service is ill": (
        sight(NodeFlag.UNHEALTHY, reasons=(said(0, "50.samba failed", NodeFlag.UNHEALTHY),)),
        "WARNING: node 0 is unhealthy: 50.samba failed",
        "'ctdbctl script status' on node 0",
    ),
    "all nodes share a fault": (
        sight(*[NodeFlag.UNHEALTHY] * 3, reasons=(said(0, "50.samba failed", NodeFlag.UNHEALTHY),)),
        "ERROR: no node is healthy, so the public addresses stay where they are: 50.samba failed",
        "repair what the nodes share",
    ),
    "all nodes share a fault, and there is no public address": (
        sight(
            *[NodeFlag.UNHEALTHY] * 3,
            reasons=(said(0, "'/a' is not mounted", NodeFlag.UNHEALTHY),),
            addresses={},
        ),
        "ERROR: no node is healthy: '/a' is not mounted",
        "mount that file system",
    ),
    "the public switch is off": (
        sight(
            reasons=tuple(
                said(pnn, "none of its public addresses has a link", kind=TROUBLE) for pnn in (0, 1)
            )
        ),
        "ERROR: no public address has a link; they stay where they are",
        "check the switch",
    ),
    "a link flaps": (
        sight(reasons=(said(2, "its link broke 12 times", kind=TROUBLE),)),
        "WARNING: node 2: its link broke 12 times",
        "check the cable, NIC, switch port and duplex setting of its private network",
    ),
    "one node is suspended": (
        sight(reasons=(said(2, "the cluster lock is lost: EIO", kind=SUSPENDED),)),
        "WARNING: node 2 is suspended: the cluster lock is lost: EIO",
        "check the lock's file system or service",
    ),
    "the lock hangs, and nodes were suspended before": (
        sight(
            reasons=(said(0, "no lease", kind=SUSPENDED), said(1, HANGS, kind=TROUBLE)),
            leader=None,
            is_recovering=True,
        ),
        f"ERROR: no node serves: no node leads: {HANGS}",
        "check the lock's file system or service",
    ),
    "the lock hangs, but it is the majority that is missing": (
        sight(
            NodeFlag(0),
            GONE,
            GONE,
            reasons=(said(0, f"{HANGS} (not needed to serve: a majority decides)", kind=TROUBLE),),
            leader=None,
            is_recovering=True,
        ),
        f"ERROR: {ALONE}: 1 of 3 nodes is up, and no node leads",
        "start ctdbpyd on nodes 1, 2",
    ),
    "lock helpers hang": (
        sight(reasons=(said(1, UNKILLABLE, kind=TROUBLE),)),
        f"WARNING: node 1: {UNKILLABLE}",
        "check the lock's file system or service",
    ),
}


@pytest.mark.parametrize("name", CAUSES)
def test_the_worst_cause_and_its_repair_come_first(name: str) -> None:
    seen, text, repair = CAUSES[name]
    verdict = evaluate(seen)
    assert verdict.text == text
    assert repair in (verdict.findings[0].repair if verdict.findings else "")


FULL = "50.samba: clients cannot work: cannot write to the share directory '/a': its file system is full"


@pytest.mark.parametrize(
    ("report", "level", "cause", "repair"),
    [
        (FULL, "ERROR", "storage", "delete files"),
        ("49.winbind: clients cannot work: no trust; repair: join again", "ERROR", "domain", "join again"),
        (
            "50.samba: its check hangs, waiting for the share directory '/a'",
            "ERROR",
            "storage",
            "its servers",
        ),
        ("50.samba: its check hangs, waiting for smbd's answer", "ERROR", "script", "stack"),
        ("60.own: its check hangs", "WARNING", "trouble", "stack"),
        ("50.samba: cannot reach '/clients cannot work: '", "WARNING", "trouble", ""),
        ("node 2 could not be fenced if it were lost: pdu: timeout", "WARNING", "trouble", "fence status"),
        (
            "node 2 could not be fenced if it were lost: CephFS is mounted, but has no session",
            "WARNING",
            "trouble",
            "umount -l",
        ),
        (
            "changes may be missing from databases; replaced copies are kept: a",
            "WARNING",
            "trouble",
            "db kept",
        ),
    ],
)
def test_the_same_report_of_two_nodes_is_one_finding(report, level, cause, repair):
    verdict = evaluate(sight(reasons=tuple(said(pnn, report, kind=TROUBLE) for pnn in (0, 1))))
    (found,) = verdict.findings
    assert (found.level.name, found.cause, found.since_us) == (level, cause, 1)
    assert repair in found.repair
    assert verdict.services == {0: level, 1: level, 2: "OK"}


MISSING = "node 1 last confirmed a heartbeat sent 0.41 s ago, node 2 never did"


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (
            "no heartbeat for 0.50 s (limit 5 x 100 ms); its daemon's last progress 0.50 s ago",
            "its host is off or paused, or the private network is cut",
        ),
        (
            "its guard is alive, but its daemon has stalled (last progress seen 0.50 s ago)",
            "its host runs, but ctdbpyd hangs",
        ),
        (
            f"no lease: 0 of the 1 nodes needed confirm our heartbeats: {MISSING}",
            "lost contact with the majority",
        ),
        (
            f"no lease: its leader, node 1, does not confirm our heartbeats: {MISSING}",
            "lost contact with the leader, node 1",
        ),
        ("no lease: the daemon made no progress for 0.70 s", "ctdbpyd hung, or its host was paused"),
        (
            "node 1 gets its share from node 0 (cost 0 instead of 9)",
            "node 1 takes it to balance the addresses",
        ),
    ],
)
def test_a_reason_has_no_old_age_and_no_term_of_an_algorithm(text, shown):
    assert condition_of(said(1, f"before ({text}) after")).text == f"before ({shown}) after"
