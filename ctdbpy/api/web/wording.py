# SPDX-License-Identifier: GPL-3.0-or-later
"""Says the advice of a command in the words of the page: a field for an option, a button for a command.

Only those two are replaced. They have a fixed syntax, which tests/tidy/test_advice.py checks. A command that
the page lacks stays as it is, for the terminal. So does all that is quoted, and all that the user has typed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any, Final

from ctdbpy.admin.commands.answers import to_json_data
from ctdbpy.admin.commands.cluster import Verdict
from ctdbpy.admin.commands.definition import DEFINITIONS, Role, description_of
from ctdbpy.api.web.actions import ACTIONS, Action, fields_of

#: The view that shows what a command of `ctdbctl` prints.
VIEWS: Final[Mapping[str, str]] = {
    "status": "Overview",
    "why": "Nodes",
    "share list": "Shares",
    "share access": "Who has access",
    "export list": "NFS exports",
    "lun list": "iSCSI LUNs",
    "user list": "Users",
    "clients": "Clients",
    "files": "Open files",
    "ip list": "Addresses",
    "ip holders": "Open files",
    "script status": "Checks",
    "fence status": "Checks",
    "domain status": "Settings",
    "alert list": "Settings",
    "events": "Events",
    "log show": "Log",
}
_BY_WORDS: Final = {each.words: each for each in ACTIONS.values()}
_PARTS: Final = (
    r"(?P<run>\b[Rr]un )?['`]ctdbctl (?P<command>[^'`]+)['`]",
    r"(?<!\w)'.*?'(?!\w)",
    r'"[^"]*"',
    r"(?P<verb>\b(?:add|give) )?(?<![\w/-])--(?P<option>[a-z][a-z-]*)(?![\w/=])",
)


def reword(text: str, action: Action | None = None, typed: Iterable[object] = ()) -> str:
    """action: The one whose form the reader has before them. typed: Its arguments."""

    def replace_part(match: re.Match[str]) -> str:
        if match["command"] and (name := _name_command(match["command"])):
            return f"{'use ' if match['run'] else ''}{name}"
        if match["option"] and action and (name := _name_option(match["option"], action, match["verb"])):
            return name
        return match[0]

    values = [item for each in typed for item in (each if isinstance(each, tuple) else [each])]
    kept = [re.escape(each) for each in values if isinstance(each, str) and re.search("--|ctdbctl", each)]
    return re.sub("|".join([*(f"'?{each}'?" for each in kept), *_PARTS]), replace_part, text)


def reword_repairs(verdict: Verdict) -> Verdict:
    """The same verdict, whose repairs name the page's buttons."""
    findings = (replace(each, repair=each.repair and reword(each.repair)) for each in verdict.findings)
    return replace(verdict, findings=tuple(findings))


def describe_actions(role: Role) -> list[dict[str, Any]]:
    """The actions that a role may run, each with its form."""
    described = []
    for name, action in ACTIONS.items():
        if action.role > role:
            continue
        fields = [replace(each, help=reword(each.help, action)) for each in fields_of(action)]
        summary = description_of(action.command).partition("\n\n")[0]
        described.append(
            {
                "name": name,
                "title": action.title,
                "about": reword(" ".join(summary.split()).replace("`", "'"), action),
                "has_question": DEFINITIONS[action.command].confirmation is not None,
                "fields": to_json_data(fields),
            }
        )
    return described


def _name_command(line: str) -> str | None:
    words = line.split()
    for count in (2, 1):
        command, rest = " ".join(words[:count]), words[count:]
        options = [each.removeprefix("--") for each in rest if each.startswith("--")]
        if command in VIEWS and not options:
            return f"the view “{VIEWS[command]}”"
        if action := _BY_WORDS.get(command):
            return _name_action(action, rest, options)
    return None


def _name_action(action: Action, rest: list[str], options: list[str]) -> str | None:
    labels = [_name_option(each, action) for each in options]
    # An option with a value says more than its label.
    if None in labels or rest[len(rest) - len(options) :] != [f"--{each}" for each in options]:
        return None
    name = f"“{action.title}”"
    if arguments := " ".join(rest[: len(rest) - len(options)]):
        name += f" for node {arguments}" if action.target == "node {node}" else f" for {arguments}"
    return " with ".join([name, *filter(None, labels)])


def _name_option(option: str, action: Action, verb: str | None = None) -> str | None:
    fields = {each.name.removesuffix("_s").replace("_", "-"): each for each in fields_of(action)}
    if field := fields.get(option):
        new_verb = "choose " if field.kind == "flag" else "fill in "
        return f"{new_verb if verb else ''}“{field.label}”"
    if field := fields.get(option.removeprefix("no-")):
        return f"{'set ' if verb else ''}“{field.label}: no”"
    return None
