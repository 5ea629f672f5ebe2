# SPDX-License-Identifier: GPL-3.0-or-later
"""Sites in cluster.yaml: which nodes are remote, which addresses they serve, and mistakes."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.configuration import Configuration, cluster_problems, load_cluster
from ctdbpy.config.facts import changes, facts_of
from ctdbpy.config.paths import Paths
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.writer import format_cluster
from ctdbpy.errors import ConfigError

TWO_SITES = """\
nodes:
  - {number: 0, address: 127.0.0.1, site: berlin}
  - {number: 1, address: 127.0.0.2, site: berlin}
  - {number: 2, address: 127.0.0.3, site: lisbon}
addresses:
  - {address: 192.0.2.1/24, interfaces: [lo], site: berlin}
  - {address: 198.51.100.1/24, interfaces: [lo], site: lisbon, home: 2}
"""


def paths_at(base: Path) -> Paths:
    return Paths.from_environment({"CTDB_TEST_MODE": "yes", "CTDB_BASE": str(base)})


def configure(tmp_path: Path, text: str = TWO_SITES, number: int = 0) -> Configuration:
    return load_cluster(text, "cluster.yaml", paths_at(tmp_path), number=number)


def test_the_site_of_the_first_node_is_the_main_one_unless_the_file_names_another(tmp_path: Path) -> None:
    assert [node.is_remote for node in configure(tmp_path).nodes] == [False, False, True]
    promoted = configure(tmp_path, f"{TWO_SITES}main site: lisbon\n")
    assert [node.is_remote for node in promoted.nodes] == [True, True, False]
    assert [node.site for node in promoted.nodes] == ["berlin", "berlin", "lisbon"]


def test_nodes_without_sites_are_all_at_the_main_one(tmp_path: Path) -> None:
    found = configure(tmp_path, "nodes: [{number: 0, address: 127.0.0.1}, {number: 1, address: 127.0.0.2}]")
    assert [(node.site, node.is_remote) for node in found.nodes] == [("", False), ("", False)]


def test_an_address_is_for_the_nodes_of_its_site(tmp_path: Path) -> None:
    assert [each.address for each in configure(tmp_path).public_addresses] == ["192.0.2.1"]
    assert [each.address for each in configure(tmp_path, number=2).public_addresses] == ["198.51.100.1"]


def test_the_written_file_says_the_same() -> None:
    for text in (TWO_SITES, f"{TWO_SITES}main site: lisbon\n", TWO_SITES.replace("home: 2", "nodes: 2")):
        file = read_cluster(text, "cluster.yaml")
        assert read_cluster(format_cluster(file), "cluster.yaml") == file
        assert "nodes: [2]" not in format_cluster(file), "that site has no other node"


def test_another_main_site_changes_the_fact_of_each_node(tmp_path: Path) -> None:
    before = facts_of(configure(tmp_path))
    after = facts_of(configure(tmp_path, f"{TWO_SITES}main site: lisbon\n"))
    changed = {name: (old, new) for name, old, new in changes(before, after)}
    assert changed["node 2"] == ("127.0.0.3 at site lisbon", "127.0.0.3 at main site lisbon")
    assert changed.keys() == {"node 0", "node 1", "node 2", "configuration"}


@pytest.mark.parametrize(
    ("before", "after", "problem"),
    [
        (", site: berlin}", "}", "node 0 has no site, and node 1 (line 3) has one"),
        ("[lo], site: berlin", "[lo], site: berln", "no node is at site 'berln'; did you mean 'berlin'?"),
        ("home: 2", "home: 1", "an address has only one home, and that node has to be among its 'nodes'"),
        ("home: 2", "nodes: [1, 2]", "some of these nodes are not at site 'lisbon'; name only its own"),
        ("nodes:", "main site: rome\nnodes:", "no node is at site 'rome'; each node names its own with"),
        ("site: lisbon}", "site: 'no name'}", "'no name' is not a name"),
    ],
)
def test_a_mistake_is_named_with_its_line(tmp_path: Path, before: str, after: str, problem: str) -> None:
    found = cluster_problems(TWO_SITES.replace(before, after, 1), "cluster.yaml", paths_at(tmp_path))
    assert any(problem in each and each.startswith("cluster.yaml:") for each in found), found


def test_two_nodes_at_the_main_site_need_a_cluster_lock_to_survive_one(tmp_path: Path) -> None:
    without, locked = configure(tmp_path), configure(tmp_path, f"{TWO_SITES}cluster lock: /cluster/lock\n")
    assert (without.quorum.value, locked.quorum.value) == ("majority", "lock")
    assert any("stops if one of its two nodes fails" in each for each in without.warnings)
    assert not any("stops if" in each for each in locked.warnings)


def test_sites_without_a_quorum_are_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="both sites would serve"):
        configure(tmp_path, f"{TWO_SITES}quorum: none\n")


def test_an_address_that_can_move_between_sites_is_a_warning(tmp_path: Path) -> None:
    everywhere = TWO_SITES.replace(", site: berlin}\n  - {address: 198", "}\n  - {address: 198")
    assert any(
        "'192.0.2.1' can move between the sites" in each for each in configure(tmp_path, everywhere).warnings
    )
    assert not any("can move" in each for each in configure(tmp_path).warnings)


def test_sites_that_differ_only_in_case_get_a_warning(tmp_path: Path) -> None:
    warnings = configure(tmp_path, TWO_SITES.replace("2, site: berlin", "2, site: Berlin")).warnings
    assert any(each.startswith("cluster.yaml:3: 'Berlin' and 'berlin' count as two") for each in warnings)
