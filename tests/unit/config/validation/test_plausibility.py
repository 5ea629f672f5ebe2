# SPDX-License-Identifier: GPL-3.0-or-later
"""Values that endanger the service are mistakes, but a file that has them still loads."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from ctdbpy.config.configuration import Configuration, load, load_cluster
from ctdbpy.config.paths import Paths
from ctdbpy.config.validation.plausibility import configuration_errors, static_address_conflicts
from ctdbpy.errors import ConfigError

ALONE = "nodes: [{number: 0, address: 127.0.0.1}]\n"
IPMI = "{ipmi: 192.0.2.1, username: a, password file: /p%s}"
VIRSH = "{agent: fence_virsh, options: {%s}}"
SNMP = "{snmp: 192.0.2.1, community file: /c, outlet: %s}"


@pytest.fixture
def paths(tmp_path: Path) -> Paths:
    return Paths.from_environment({"CTDB_TEST_MODE": "1", "CTDB_BASE": str(tmp_path)})


def loaded(text: str, paths: Paths) -> Configuration:
    return load_cluster(text, "c.yaml", paths, number=0)


def fenced(paths: Paths, *devices: str) -> list[str]:
    nodes = (
        f"- {{number: {n}, address: 127.0.0.{n + 1}, fence: [{one}]}}\n" for n, one in enumerate(devices)
    )
    return configuration_errors(loaded(f"quorum: majority\nnodes:\n{''.join(nodes)}", paths))


def test_a_tunable_below_its_floor_is_a_mistake_and_has_no_effect(paths: Paths) -> None:
    old = loaded(f"{ALONE}tunables: {{StallLimit: 5}}\n", paths)
    assert old.tunables.stall_limit == 2000
    assert configuration_errors(old) == [
        "c.yaml:2: tunable 'StallLimit' is ignored: 5 is less than 500 ms; for 5 s, write 5000"
    ]
    meant = loaded(f"{ALONE}tunables: {{StallLimit: 5s}}\n", paths)
    assert (meant.tunables.stall_limit, configuration_errors(meant)) == (5000, [])


@pytest.mark.parametrize(
    ("rest", "told"),
    [
        ("tunables: {HeartbeatInterval: 20}", "a delay of 100 ms suspends a node"),
        ("tunables: {HeartbeatInterval: 20, HeartbeatLimit: 10}", ""),
        ("addresses: [{address: 192.0.2.9/2, interfaces: lo}]", "'192.0.2.9/2' is too short"),
        ("addresses: [{address: '2001:db8::9/6', interfaces: lo}]", "such as /64"),
        ("addresses: [{address: 10.0.0.9/8, interfaces: lo}]", ""),
    ],
)
def test_implausible_values_are_mistakes(rest: str, told: str, paths: Paths) -> None:
    found = configuration_errors(loaded(f"{ALONE}{rest}\n", paths))
    assert [told in each for each in found] == [True] * bool(told)


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        (IPMI % "", IPMI % "2, port: 623", True),
        (IPMI % "", IPMI % ", port: 624", False),
        (SNMP % 1, SNMP % 1, True),
        (SNMP % 1, f"[{SNMP % 2}, {SNMP % 1}]", True),
        (SNMP % 1, SNMP % 2, False),
        (VIRSH % "ip: h, plug: a", VIRSH % "plug: a, ip: h", True),
        (VIRSH % "ip: h, plug: a", VIRSH % "ip: h, plug: b", False),
        (*["{agent: fence_redfish, options: {ip: h}}"] * 2, True),
        # These are told which node is meant.
        (*[VIRSH % "ip: h"] * 2, False),
        (*["{command: /bin/true}"] * 2, False),
    ],
)
def test_one_fence_device_for_two_nodes_is_a_mistake(
    first: str, second: str, is_same: bool, paths: Paths
) -> None:
    told = "c.yaml:4: node 1 has the same fence device as node 0 (line 3)"
    assert any(each.startswith(told) for each in fenced(paths, first, second)) is is_same


def test_an_agent_has_to_exist_on_the_hosts_that_use_it(paths: Paths) -> None:
    assert fenced(paths, "{agent: fence_nope}", "{command: /bin/true}") == []
    (found,) = fenced(paths, "{command: /bin/true}", "{agent: fence_nope}")
    assert "c.yaml:4: this host has no program 'fence_nope' to fence node 1 with" in found


def test_an_address_of_the_host_itself_cannot_be_public(paths: Paths) -> None:
    addresses = "addresses: [{address: 127.0.0.9/8, interfaces: lo}, {address: 192.0.2.9/24, interfaces: lo}]"
    real = loaded(f"{ALONE}{addresses}\n", replace(paths, test_mode=False))
    (found,) = static_address_conflicts(real, ())
    assert "c.yaml:2: '127.0.0.9' is an address of this host itself" in found
    assert static_address_conflicts(real, {"127.0.0.9"}) == []


@pytest.mark.parametrize("name", ["public_addresses", "ctdb.conf", "cluster.yaml"])
def test_a_dangling_link_is_not_an_empty_file(name: str, paths: Paths, tmp_path: Path) -> None:
    (tmp_path / "nodes").write_text("127.0.0.1\n")
    assert load(paths).public_addresses == ()
    (tmp_path / name).symlink_to(tmp_path / "not-mounted" / name)
    with pytest.raises(ConfigError, match=f"it is a link to '.*/not-mounted/{name}', which does not exist"):
        load(paths)


@pytest.mark.parametrize("agent", ["fence_scsi", "/usr/sbin/fence_mpath"])
def test_an_agent_that_needs_unfencing_is_a_mistake(paths: Paths, agent: str) -> None:
    (mistake,) = fenced(paths, f"{{agent: {agent}}}", "{command: /bin/true}")
    assert mistake.startswith(f"c.yaml:3: '{agent}' is not supported: it needs unfencing")


def test_one_nodename_for_two_nodes_is_a_mistake(paths: Paths) -> None:
    device = "{agent: fence_kdump, options: {nodename: 192.0.2.1}}"
    assert "has the same fence device" in fenced(paths, device, device)[0]


def test_a_dangling_link_in_place_of_an_ignored_file_is_a_warning(paths: Paths, tmp_path: Path) -> None:
    (tmp_path / "nodes").write_text("127.0.0.1\n")
    (tmp_path / "ctdbd.conf").symlink_to(tmp_path / "gone")
    assert any("ctdbd.conf': it is a link to" in text for text in load(paths).warnings)
