# SPDX-License-Identifier: GPL-3.0-or-later
"""A value is set at its place in a cluster file, or removed, and all other text stays."""

from __future__ import annotations

from typing import Any

import pytest

from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.config.yaml.edits import with_setting, without_setting
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.errors import ConfigError
from tests.tidy.tree import ROOT

NODES = "nodes:\n- {number: 4, address: 10.0.0.1} # Zoë's\n"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("# end", "# end\ntunables:\n  MonitorInterval: 9\n"),
        ("...\n", "tunables:\n  MonitorInterval: 9\n...\n"),
        ("tunables: # few\nquorum: none\n", "tunables: # few\n  MonitorInterval: 9\nquorum: none\n"),
        ("tunables: ~\n", "tunables: {MonitorInterval: 9}\n"),
        ("tunables: {}\n", "tunables: {MonitorInterval: 9}\n"),
        ("tunables: {EnableBans: no,}\n", "tunables: {EnableBans: no, MonitorInterval: 9,}\n"),
        ("tunables:\n    monitorinterval: '5'  # why\n", "tunables:\n    monitorinterval: 9  # why\n"),
        ("tunables:\n MonitorInterval: >-\n  5\n# x\n", "tunables:\n MonitorInterval: 9\n# x\n"),
        ("tunables:\n EnableBans: 0 # a\n# b\n", "tunables:\n EnableBans: 0 # a\n MonitorInterval: 9\n# b\n"),
    ],
)
def test_the_form_of_the_file_stays(before: str, after: str) -> None:
    assert with_setting(NODES + before, "file", "MonitorInterval", "9") == NODES + after


def test_each_kind_of_name_finds_its_place_in_the_example() -> None:
    text = example = (ROOT / "etc/cluster.yaml").read_text()
    text = with_setting(text, "file", "Log-Level", "INFO")
    text = with_setting(text, "file", "cluster lock", '!/bin/lock "a: b" #1')
    text = with_setting(text, "file", "leader_capability", "no", node=2)
    text = with_setting(text, "file", "monitorinterval", "1min", node=1)
    text = with_setting(text, "file", "CTDB_SAMBA_SKIP_SHARE_CHECK", "no", script="50.samba.script")
    text = with_setting(text, "file", "CTDB_SAMBA_SKIP_SHARE_CHECK", "yes")
    file = read_cluster(text, "file")
    assert {each.option: each.text for each in file.settings} == {
        "cluster lock": '!/bin/lock "a: b" #1',
        "location": "syslog",
        "log level": "INFO",
    }
    assert [(each.option, each.text) for each in file.nodes[2].settings] == [("leader capability", "no")]
    assert file.nodes[1].tunables == (("MonitorInterval", 60),)
    assert [(each.script, each.value) for each in file.services] == [("50.samba", "yes")]
    assert all(line in text for line in example.splitlines() if line.startswith("#"))


def test_the_name_of_a_setting_is_enough_to_find_its_section() -> None:
    assert len({row.option for row in SETTINGS}) == len(SETTINGS)


@pytest.mark.parametrize(
    ("name", "where", "said"),
    [
        ("MonitorIntervall", {}, "did you mean 'MonitorInterval'"),
        ("MY_OWN", {}, "give --script"),
        ("node-address", {}, "each node has its address under 'nodes'"),
        ("quorum", {"node": 4}, "it is the same on all"),
        ("port", {"node": 0}, "has no such node"),
        ("CTDB_SAMBA_SKIP_SHARE_CHECK", {}, "it must be "),
        ("CTDB_MONITOR_LOAD", {}, "it is set for all and 05.system; choose with --script"),
    ],
)
def test_a_value_without_a_clear_place_is_refused(name: str, where: dict[str, Any], said: str) -> None:
    text = NODES + "services: {all: {CTDB_MONITOR_LOAD: 1}, 05.system: {CTDB_MONITOR_LOAD: 2}}\n"
    with pytest.raises(ConfigError, match=said):
        with_setting(text, "file", name, "7", **where)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("tunables:\n  MonitorInterval: 9", ""),
        ("tunables:\n  MonitorInterval: 9\n  EnableBans: 0\n", "tunables:\n  EnableBans: 0\n"),
        ("tunables:\n EnableBans: 0\n monitorinterval: 9 # why\n", "tunables:\n EnableBans: 0\n # why\n"),
        ("tunables: # a\n  # b\n  MonitorInterval: '9' # c\n# d\n", "# a\n# b\n# c\n# d\n"),
        ("tunables:\n MonitorInterval: >-\n  5\n\n# x\nquorum: none\n", "\n# x\nquorum: none\n"),
        ("tunables: {MonitorInterval: 9} # a\n...\n", "# a\n...\n"),
        ("tunables: {MonitorInterval: 9, EnableBans: no}\n", "tunables: {EnableBans: no}\n"),
        ("tunables: {EnableBans: no, MonitorInterval: 9}\n", "tunables: {EnableBans: no}\n"),
        ("tunables: {EnableBans: no, # a,\n MonitorInterval: 9}\n", "tunables: {EnableBans: no, # a,\n }\n"),
        ("tunables: {\n MonitorInterval: 9,\n EnableBans: no\n}\n", "tunables: {\n EnableBans: no\n}\n"),
    ],
)
def test_a_removed_value_takes_only_its_empty_headings_with_it(before, after):
    assert without_setting(NODES + before, "file", "monitorinterval") == (NODES + after, [])


@pytest.mark.parametrize(
    ("name", "value", "where"),
    [
        ("arbiter", "192.0.2.9", {}),
        ("leader-timeout", "7", {}),
        ("leader_capability", "no", {"node": 0}),
        ("EnableBans", "no", {"node": 1}),
        ("CTDB_NFS_THREADS", "8", {}),
        ("MY_OWN", "a #b", {"script": "50.samba.script"}),
    ],
)
@pytest.mark.parametrize("is_flow", [False, True])
def test_unset_undoes_set(name, value, where, is_flow):
    text = (ROOT / "etc/cluster.yaml").read_text().replace("services:\n", "")  # It has no entries.
    if is_flow:
        text = "{nodes: [{number: 0, address: 10.0.0.1}, {number: 1, address: 10.0.0.2}]}\n"
    changed = with_setting(text, "file", name, value, **where)
    assert without_setting(changed, "file", name, **where)[0] == text != changed


def test_the_first_entry_of_a_node_is_removed():
    text = "nodes:\n- tunables:\n    EnableBans: no\n  number: 0\n  address: 10.0.0.1\n"
    changed, _notes = without_setting(text, "file", "EnableBans", node=0)
    assert changed == "nodes:\n-\n  number: 0\n  address: 10.0.0.1\n"


def test_unset_says_what_it_has_not_found_and_what_stays():
    nothing = "'file' has no such value to remove"
    for rest in ("", "tunables:\n", "tunables: ~"):
        assert without_setting(NODES + rest, "file", "EnableBans") == (NODES + rest, [nothing])
    own = with_setting(NODES, "file", "EnableBans", "no", node=4)
    assert without_setting(own, "file", "EnableBans") == (
        own,
        [nothing, "'EnableBans' stays set for --node 4"],
    )
    both = with_setting(own, "file", "EnableBans", "yes")
    assert without_setting(both, "file", "EnableBans", node=4)[1] == [
        "'EnableBans' stays set for the whole cluster"
    ]


def test_the_option_of_an_own_script_is_found_by_its_name_unless_several_scripts_have_it():
    text = NODES + "services: {all: {MY_OWN: 1}, 05.system.script: {MY_OWN: 2}}\n"
    with pytest.raises(ConfigError, match=r"cannot unset 'MY_OWN': it is set for all and 05\.system"):
        without_setting(text, "file", "MY_OWN")
    text, notes = without_setting(text, "file", "MY_OWN", script="all")
    assert notes == ["'MY_OWN' stays set for --script 05.system"]
    assert without_setting(text, "file", "MY_OWN") == (NODES, [])
    with pytest.raises(ConfigError, match=r"cannot unset 'MonitorIntervall': .*did you mean"):
        without_setting(text, "file", "MonitorIntervall")
