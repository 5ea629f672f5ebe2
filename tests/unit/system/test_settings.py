# SPDX-License-Identifier: GPL-3.0-or-later
"""The settings of a node whose ctdb.conf Pacemaker's resource agent writes."""

from __future__ import annotations

import pytest

from ctdbpy.config.configuration import load
from ctdbpy.config.importer import import_files
from ctdbpy.config.parsing.inifile import with_option, without_option
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ConfigError
from ctdbpy.runtime.node import Node
from ctdbpy.system.settings import (
    set_unprivileged_value,
    set_value,
    unset_unprivileged_value,
    unset_value,
)

MARK = "# CTDB-RA: Auto-generated\n"
LOCK = "[cluster]\n\trecovery lock = /cluster/lock\n"


@pytest.fixture
def node(tmp_path) -> Node:
    (tmp_path / "ctdb.conf").write_text(MARK + LOCK)
    (tmp_path / "nodes").write_text("127.0.0.1\n127.0.0.2\n127.0.0.3\n")
    return Node.from_environment({"CTDB_TEST_MODE": "yes", "CTDB_BASE": str(tmp_path)})


@pytest.fixture
def paths(node) -> Paths:
    return Paths.from_environment(node.environ)


@pytest.mark.parametrize(
    ("conf", "own", "quorum"),
    [
        (LOCK, "", "majority"),
        (MARK + LOCK, "", "lock"),
        (MARK + LOCK, "[cluster]\nquorum = majority\n", "majority"),
        (MARK + LOCK, "[cluster]\narbiter = 192.0.2.9\n", "majority"),
        (LOCK + "quorum = none\n", "[cluster]\nquorum = lock\n", "lock"),
    ],
)
def test_the_lock_is_the_agents_quorum_and_our_own_file_has_the_last_word(paths, conf, own, quorum):
    paths.conf.write_text(conf)
    paths.own_conf.write_text(own)
    assert load(paths).quorum.value == quorum


def test_the_agents_old_name_for_the_lock_is_no_reason_for_a_warning(paths):
    assert load(paths).warnings == ()


def test_an_import_keeps_the_agents_quorum(paths):
    assert ("quorum", "lock") in [
        (each.option, each.text) for each in import_files(paths, "new").file.settings
    ]


def test_values_are_stored_outside_the_agents_files(node, paths):
    change = set_value(node, name="quorum", value="majority", dry_run=True)
    assert change == {"fact": "[cluster] quorum", "before": "lock", "after": "majority"}
    assert not paths.own_conf.exists()
    for name, value in (("storage driver", "cephfs"), ("fence timeout", "2 min"), ("PauseTolerance", "25s")):
        set_unprivileged_value(node, name=name, value=value, dry_run=False)
    assert paths.conf.read_text() == MARK + LOCK
    loaded = load(paths)
    assert (loaded.settings.storage_driver, loaded.settings.fence_timeout_s) == ("cephfs", 120)
    assert loaded.tunables.get("PauseTolerance") == 25


@pytest.mark.parametrize(
    ("name", "value", "why"),
    [
        ("log level", "INFO", "ctdb_debuglevel"),
        ("CTDB_SAMBA_SKIP_SHARE_CHECK", "yes", "SCRIPT.options"),
        ("quorum", "most", "ctdbpy.conf:2"),
        ("quorum", "lock\nfence command = /bin/true", "one line"),
        ("watchdog", "/dev/watchdog", "quorum: majority"),
        ("StallLimit", "5", "StallLimit"),
        ("MonitorInterval", "20", "overrides it"),
        ("fence command", "/bin/true", "without TLS"),
    ],
)
def test_a_refused_value_changes_nothing(node, paths, name, value, why):
    paths.tunables_directory.mkdir()
    (paths.tunables_directory / "site.tunables").write_text("MonitorInterval=30\n")
    with pytest.raises(ConfigError, match=why):
        set_unprivileged_value(node, name=name, value=value, dry_run=False)
    assert not paths.own_conf.exists() and not paths.tunables.exists()


def test_a_node_with_a_cluster_key_takes_no_value_over_a_plain_link(node, paths):
    paths.cluster_key.touch()
    with pytest.raises(ConfigError, match="without TLS"):
        set_unprivileged_value(node, name="quorum", value="lock", dry_run=False)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", "[cluster]\n\tport = 2\n"),
        ("# mine\n[Cluster]\nport = \\\n 1\n# end\n", "# mine\n[Cluster]\n\tport = 2\n# end\n"),
        ("[cluster]\nx = 1", "[cluster]\nx = 1\n\tport = 2\n"),
        ("[legacy]\nport = 1\n", "[legacy]\nport = 1\n[cluster]\n\tport = 2\n"),
    ],
)
def test_other_lines_of_the_file_stay(before, after):
    assert with_option(before, "cluster", "port", "2") == after


def test_each_line_of_a_removed_option_goes():
    text = "# mine\n[Cluster]\nport = \\\n 1\nx = 1\nPort = 2\n[legacy]\nport = 3\n"
    assert without_option(text, "cluster", "port") == "# mine\n[Cluster]\nx = 1\n[legacy]\nport = 3\n"


def test_a_removed_value_has_its_default_again(node, paths):
    default = unset_value(node, name="PauseTolerance", dry_run=False)["after"]
    assert not paths.tunables.exists()
    for name, value, after in (("PauseTolerance", "25", default), ("quorum", "majority", "lock")):
        set_value(node, name=name, value=value, dry_run=False)
        unset_value(node, name=name, dry_run=True)
        change = unset_unprivileged_value(node, name=name, dry_run=False)
        assert (change["before"], change["after"]) == (value, after)
    assert load(paths).quorum.value == "lock"


def test_a_value_that_another_file_would_keep_is_not_removed(node, paths):
    paths.tunables_directory.mkdir()
    (paths.tunables_directory / "site.tunables").write_text("MonitorInterval=30\n")
    for name, why in (("MonitorInterval", "overrides it"), ("log level", "ctdb_debuglevel")):
        with pytest.raises(ConfigError, match=f"cannot unset '{name}': .*{why}"):
            unset_value(node, name=name, dry_run=False)
    paths.cluster_key.touch()
    with pytest.raises(ConfigError, match="without TLS"):
        unset_unprivileged_value(node, name="quorum", dry_run=False)
