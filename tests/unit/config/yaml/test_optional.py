# SPDX-License-Identifier: GPL-3.0-or-later
"""Below `optional`, a release uses what it knows, and keeps and reports the rest."""

from __future__ import annotations

import pytest

from ctdbpy.config.configuration import load_cluster
from ctdbpy.config.facts import facts_of, format_facts
from ctdbpy.config.paths import Paths
from ctdbpy.config.validation.privileged_changes import needs_administrator
from ctdbpy.config.validation.secrets import has_secrets
from ctdbpy.config.yaml.edits import with_setting, without_setting
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.writer import format_cluster
from ctdbpy.diagnosis.checks.findings import Level, doubtful
from ctdbpy.errors import ConfigError

NODES = "nodes: [{number: 0, address: 127.0.0.1}]\n"
TEXT = f"""{NODES}tunables: {{EnableBans: 0}}
optional:
  backups: {{hosts: [a, "b: c"], none: , key: hush}}
  settings:
    logging: {{colour: blue, format: json}}
    web: {{port: 443}}
  tunables: {{Future: 5 min, monitorinterval: 7}}
"""


@pytest.fixture
def load(tmp_path):
    paths = Paths.from_environment({"CTDB_TEST_MODE": "yes", "CTDB_BASE": str(tmp_path)})
    return lambda text: load_cluster(text, "f", paths)


def test_known_entries_have_their_effect_and_the_others_are_warnings(load):
    loaded = load(TEXT)
    assert (loaded.settings.log_format, loaded.tunables.get("MonitorInterval")) == ("json", 7)
    assert loaded.warnings == tuple(
        f"f:{line}: this release does not know the optional '{name}'"
        for line, name in ((4, "backups"), (6, "colour"), (7, "web"), (8, "Future"))
    )
    assert {doubtful(each).level for each in loaded.warnings} == {Level.WARNING}


def test_a_file_that_is_written_again_keeps_all_entries_optional():
    file = read_cluster(TEXT, "f")
    assert read_cluster(format_cluster(file), "f") == file


def test_a_value_is_changed_and_removed_in_its_place():
    assert with_setting(TEXT, "f", "MonitorInterval", "9") == TEXT.replace("val: 7", "val: 9")
    assert without_setting(TEXT, "f", "MonitorInterval") == (TEXT.replace(", monitorinterval: 7", ""), [])


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("optional: {tunables: {MonitorInterval: soon}}", "not valid"),
        ("optional: [a]", "write names with values"),
        ("optional: {settings: {cluster: {quorum: none}}}", "not allowed here"),
        ("tunables: {EnableBans: 0}\noptional: {tunables: {EnableBans: 1}}", "also set outside"),
        ("tunables: {Future: 1}", "Future"),
    ],
)
def test_other_mistakes_are_still_errors(text, error):
    with pytest.raises(ConfigError, match=error):
        read_cluster(NODES + text, "f")


def test_an_ignored_entry_may_be_a_program_or_a_secret(load):
    before, after = facts_of(load(TEXT)), facts_of(load(TEXT.replace("blue", "/bin/sh")))
    assert needs_administrator(before, after) == ["unknown optional settings/logging/colour"]
    assert has_secrets(read_cluster(TEXT, "f")) and "hush" not in format_facts(before)
