# SPDX-License-Identifier: GPL-3.0-or-later
"""The forms of the web UI, and the words in which it gives advice."""

from __future__ import annotations

import re
from importlib import resources

import pytest

from ctdbpy.admin.commands.definition import DEFINITIONS, Role, parameters_of
from ctdbpy.api.web.actions import ACTIONS, fields_of
from ctdbpy.api.web.wording import VIEWS, describe_actions, reword
from tests.tidy.test_advice import why_wrong

SCRIPTS = "".join(each.read_text() for each in (resources.files("ctdbpy.api.web") / "static").rglob("*.js"))


@pytest.mark.parametrize("name", ACTIONS)
def test_a_form_asks_for_all_that_its_command_requires(name):
    action = ACTIONS[name]
    fields = fields_of(action)
    assert {*action.given, *action.only} <= {each.name for each in parameters_of(action.command)}
    assert action.required <= {*action.given, *(each.name for each in fields if not each.section)}
    assert len({each.label for each in fields}) == len(fields)
    assert {each.name for each in fields if each.kind == "secret"} == set(
        DEFINITIONS[action.command].secrets
    ) - {*action.given}


def test_each_label_belongs_to_an_argument():
    for command, definition in DEFINITIONS.items():
        labels = definition.labels
        names = {name for key, each in labels.items() for name in ([key] if isinstance(each, str) else each)}
        # The commands of a module may share their labels.
        siblings = [each for each in DEFINITIONS if each.__module__ == command.__module__] if names else []
        assert names <= {each.name for sibling in siblings for each in parameters_of(sibling)}


def test_the_page_offers_each_action_and_view_that_advice_can_name():
    assert [name for name in [*ACTIONS, *VIEWS.values()] if f'"{name}"' not in SCRIPTS] == []
    assert [words for words in [*VIEWS, *(each.words for each in ACTIONS.values())] if why_wrong(words)] == []


def test_no_form_names_an_option():
    for action in describe_actions(Role.ADMINISTER):
        for text in (action["about"], *(each["help"] for each in action["fields"])):
            assert not re.search(r"--\w|'ctdbctl ", text), (action["name"], text)


@pytest.mark.parametrize(
    ("action", "text", "expected"),
    [
        ("lun-add", "a new one needs --initiator", "a new one needs “Initiators”"),
        (
            "lun-add",
            "to accept that, give --all-luns",
            "to accept that, choose “Share all LUNs of the target”",
        ),
        ("share-add", "share it with --no-acls", "share it with “Windows ACLs: no”"),
        (
            "drain",
            "use --force to go on; see --clients-limit",
            "use “Go on despite losses” to go on; see “Wait for clients”",
        ),
        (None, "run 'ctdbctl node resume 1'", "use “Resume” for node 1"),
        (None, "run 'ctdbctl domain leave --force'", "use “Leave domain” with “Only remove the settings”"),
        (None, "see 'ctdbctl share list'", "see the view “Shares”"),
    ],
)
def test_advice_names_fields_and_buttons(action, text, expected):
    assert reword(text, ACTIONS.get(action)) == expected


@pytest.mark.parametrize(
    "text",
    [
        "run 'ctdbctl node add n3=10.0.0.4'",
        "run 'ctdbctl share set docs --quota 1G'",
        "see 'ctdbctl share adopt --help'",
        "cannot export '/srv/a --nested b': it is full",
        'cannot export "/srv/it\'s --nested": it is full',
        "cannot export /srv/--nested",
        "cannot export '/srv/it's --nested': it is full",
        "it breaks '/srv/anna's git --nested notes'",
        "the file of node 1 has --unknown in it",
    ],
)
def test_other_commands_and_the_text_of_users_stay(text):
    assert reword(text, ACTIONS["export-add"], ["/srv/it's --nested"]) == text
