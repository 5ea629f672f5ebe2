# SPDX-License-Identifier: GPL-3.0-or-later
"""A finding names the protocols that it can affect, and a LUN has the faults of its own node."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ctdbpy.admin.commands import luns
from ctdbpy.admin.commands.cluster import verdict_of
from ctdbpy.conditions import codes
from ctdbpy.core.model.node_history import new_reason
from ctdbpy.diagnosis.health.luns import why_not_served
from ctdbpy.diagnosis.health.services import ALL, services_of
from ctdbpy.diagnosis.health.verdict import Snapshot, evaluate
from ctdbpy.errors import InvalidArgument
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.structures import NodeEntry, SockAddr

FULL = codes.FILE_SYSTEM_FULL(what="the directory", path="/a", more="")
UNREACHABLE = codes.DIRECTORY_UNREACHABLE(what="the iSCSI directory", path="/disks", error="EIO", more="")
LEFT_OUT = codes.LUN_NOT_SERVED(file="/disks/a", error="it is gone", because=UNREACHABLE)


@pytest.mark.parametrize(
    ("condition", "services"),
    [
        (LEFT_OUT, ("iscsi",)),
        (replace(FULL, origin="50.samba"), ("smb",)),
        (replace(FULL, origin="60.nfs"), ("nfs",)),
        (replace(FULL, origin="99.own"), ALL),
        (codes.NO_BETTER_NODE(because=codes.SCRIPT_FAILED(script="60.nfs", failure="")), ("nfs",)),
        (replace(codes.NOT_APPLIED(what="", error="", script="60.nfs"), origin="00.ctdb"), ("nfs",)),
        (codes.ADDRESS_UNSERVED(because=replace(FULL, origin="60.nfs")), ALL),
        (codes.NODE_DISCONNECTED(node=1), ALL),
        (codes.ALERT_NOT_DELIVERED(receiver="mail"), ()),
        (codes.NODE_IN_MAINTENANCE(node=1), ()),
    ],
)
def test_a_condition_affects_the_protocol_of_its_server(condition, services):
    assert services_of(condition) == services


def snapshot(kind, condition, flags=0):
    nodes = tuple(NodeEntry(pnn, flags * pnn, SockAddr(f"192.0.2.{pnn + 1}")) for pnn in range(2))
    reasons = (new_reason(1, 1, 1, flags, kind, condition),)
    return Snapshot(0, nodes, reasons, leader=0, addresses={"a": 0, "b": 1, "c": None})


def problem(view, file, address):
    return why_not_served(view, evaluate(view), "iqn", file, address)


def test_a_missing_file_is_the_problem_of_its_lun_alone():
    view = snapshot("trouble", LEFT_OUT)
    (found,) = (each for each in verdict_of(evaluate(view)).findings if each.code == "lun_not_served")
    assert (found.subject, found.services) == ("/disks/a", ("iscsi",))
    assert problem(view, "/disks/a", "b") == "it is gone"
    assert problem(view, "/disks/b", "b") == problem(view, "/disks/a", "a") == ""
    assert problem(view, "/disks/b", "c").startswith("no node serves c")


@pytest.mark.parametrize(("script", "text"), [("70.iscsi", "node 1: dead"), ("50.samba", "")])
def test_a_lun_has_the_failure_of_its_own_server(script, text):
    view = snapshot("flags", codes.SCRIPT_FAILED(script=script, failure="dead"), NodeFlag.UNHEALTHY)
    assert problem(view, "/disks/a", "b") == text


@pytest.mark.parametrize("size", ["100", " 4096", "1.5"])
def test_a_small_size_needs_its_unit(size):
    with pytest.raises(InvalidArgument, match="give a unit"):
        luns.add(None, target="iqn.2026-11.com.example:a", file="/disks/a", size=size)
