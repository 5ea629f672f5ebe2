# SPDX-License-Identifier: GPL-3.0-or-later
"""The help leads with everyday commands, and a wrong command gets a proposal."""

from __future__ import annotations

import re

import pytest

import ctdbpy
from ctdbpy.cli.ctdbctl.program import main
from ctdbpy.cli.manual import ctdbctl_page
from tests.unit.cli.test_commands import commands


@pytest.fixture
def output(capsys):
    def run(*words, code=0):
        assert main(words) == code
        return "".join(capsys.readouterr())

    return run


def _listed(text):
    return re.findall(r"(?m)^  ([a-z][\w-]*)  ", text)


def test_everyday_commands_come_first(output):
    text = output("--help")
    assert _listed(text)[:2] == ["status", "why"]
    assert text.index("  status") < text.index("--socket")


def test_the_help_begins_with_three_examples_that_are_commands(output):
    beginning, _commands = output("--help").split("See what is going on")
    examples = re.findall(r"(?m)^ +ctdbctl (.+?) +#", beginning)
    assert len(examples) == 3
    by_words = {tuple(words): command for words, command in commands()}
    for words in map(str.split, examples):
        command = by_words[tuple(words[:2])]
        command.make_context(words[-1], words[2:])  # It raises a usage error for wrong arguments.


@pytest.mark.parametrize("line", ["o2cb", "node pnn", "node stop", "ip wake", "db freeze", "cluster recover"])
def test_plumbing_is_hidden_from_the_help(output, line):
    *group, name = line.split()
    text = output(*group, "--help")
    assert name not in _listed(text)
    assert " ".join(["ctdbctl help --all", *group]) in text


def test_the_full_help_and_the_manual_page_have_every_command(output):
    page = ctdbctl_page().replace("\\-", "-")
    for words, command in commands():
        assert (words[-1] in _listed(output("help", "--all", *words[:-1]))) != command.hidden, words
        assert command.hidden or f".B {' '.join(words)}" in page


def test_help_and_version_are_commands(output):
    assert output("help") == output("--help")
    assert output("help", "node", "drain") == output("node", "drain", "--help")
    assert output("version") == f"ctdbctl {ctdbpy.__version__}\n"


@pytest.mark.parametrize(
    ("line", "proposal"),
    [
        ("stauts", "status"),
        ("STATUS", "status"),
        ("cluster status", "status"),
        ("drain 1", "node drain"),
        ("node drian", "node drain"),
        ("node help", "node --help"),
        ("help stauts", "status"),
    ],
)
def test_a_wrong_command_gets_a_proposal(output, line, proposal):
    assert output(*line.split(), code=2).endswith(f"Did you mean 'ctdbctl {proposal}'?\n")


@pytest.mark.parametrize("line", ["node remove", "user"])
def test_a_command_with_another_meaning_is_not_proposed(output, line):
    assert "Did you mean" not in output(*line.split(), code=2)


def test_a_code_is_explained_as_it_is_copied_from_the_status(output):
    assert output("explain", "[Lock-Hangs]").startswith("lock_hangs (WARNING): ")
    assert "\nlock_hangs " in output("explain")
    assert "did you mean 'lock_hangs'?" in output("explain", "lock_hang", code=1)


@pytest.mark.release
def test_setting_a_tunable_says_that_it_is_temporary(run, daemon):
    result = run("tunable", "set", "MonitorInterval", "20", socket=daemon.socket)
    assert "until its daemon restarts; to keep" in result.stdout, result.stderr
