# SPDX-License-Identifier: GPL-3.0-or-later
"""A check is written once, and runs for each command that it names."""

from __future__ import annotations

import pytest

from ctdbpy.diagnosis.checks import registry
from ctdbpy.diagnosis.checks.findings import invalid
from ctdbpy.diagnosis.checks.peers import Clocks, Versions
from ctdbpy.diagnosis.checks.registry import Scope, check, run_checks
from ctdbpy.errors import HostError


@pytest.mark.parametrize("scope", [Scope.CONFIG_IN_USE, Scope.CONFIG_API, Scope.INIT, Scope.QUALIFY])
def test_commands_share_the_check_of_clocks(scope):
    (finding,) = run_checks(Clocks("node 0", {"node 1": 0.9, "node 2": -1.5}), scope)
    assert str(finding) == "node 2: its clock is 1.5 s behind node 0's; run NTP on all nodes"


def test_a_check_runs_only_in_its_scope():
    versions = Versions({"Samba": {0: "4.17", 1: "4.20", 2: "4.17"}, "ctdbpy": {0: "1", 1: "1"}})
    (finding,) = run_checks(versions, Scope.INIT)
    assert finding.text == "Samba differs: 4.17 on node 0, 2, 4.20 on node 1"
    assert run_checks(versions, Scope.CONFIG_FILE) == []


def test_a_check_that_cannot_inspect_the_host_hides_no_finding_and_stops_no_new_cluster(monkeypatch):
    monkeypatch.setattr(registry, "_CHECKS", [])

    @check(str, Scope.CONFIG | Scope.INIT)
    def broken(_facts):
        yield invalid("before")
        raise HostError("no firewall")

    check(str, Scope.CONFIG | Scope.INIT)(lambda _facts: [invalid("after")])
    found = [(each.level.name, each.text) for each in run_checks("", Scope.CONFIG_FILE)]
    assert found == [("ERROR", "before"), ("WARNING", "no firewall"), ("ERROR", "after")]
    assert run_checks("", Scope.INIT) == [invalid("before"), invalid("after")]
