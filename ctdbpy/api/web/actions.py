# SPDX-License-Identifier: GPL-3.0-or-later
"""The commands that the web UI offers, and their forms, which are built from the commands' definitions."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from string import Formatter
from typing import Any, Final, get_origin

from ctdbpy.admin.commands import (
    addresses,
    alerts,
    backups,
    clients,
    cluster,
    domain,
    drains,
    exports,
    luns,
    membership,
    nodes,
    pause,
    risks,
    shares,
    users,
)
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.definition import (
    DEFINITIONS,
    REQUIRED,
    Command,
    Parameter,
    Role,
    parameters_of,
)

#: These arguments are never fields. The session says who asks, and the page sends the revision that it shows.
_IMPLIED: Final = frozenset({"by", "wait", "dry_run", "if_revision"})
_MORE: Final = "More settings"
_NODE: Final = "node {node}"


class InvalidRequest(Exception):
    """The action is unknown, or the request is malformed."""


@dataclass(frozen=True, slots=True)
class Action:
    """A command of the web UI.

    Attributes:
        words: Those of the same command of `ctdbctl`, by which messages advise it.
        target: Follows the title in a job. The arguments that it names are required.
        given: The arguments that the page fills in, such as the share whose menu was opened.
        only: If set, these are its only fields.
    """

    command: Command
    words: str
    title: str
    target: str = ""
    given: tuple[str, ...] = ()
    only: tuple[str, ...] = ()

    @property
    def role(self) -> Role:
        return DEFINITIONS[self.command].role

    @property
    def required(self) -> set[str]:
        named = {name for _text, name, _format, _conversion in Formatter().parse(self.target) if name}
        return named | {each.name for each in parameters_of(self.command) if each.default is REQUIRED}


def _on_node(command: Command, words: str, title: str) -> Action:
    return Action(command, words, title, _NODE, ("node",))


def _on(name: str, command: Command, words: str, title: str, *also_given: str) -> Action:
    """An action on the object that the argument `name` identifies."""
    return Action(command, words, title, f"'{{{name}}}'", (name, *also_given))


#: A form shows the lists of a share as they are, and the page sends these flags for one that was emptied.
_EMPTYING: Final = ("allow_all", "no_modules", "no_readers", "no_writers", "remove_option")
_LUN: Final = "{number} of '{target}'"

ACTIONS: Final[Mapping[str, Action]] = {
    "drain": _on_node(nodes.drain, "node drain", "Start maintenance"),
    "drain-extend": _on_node(drains.extend, "node extend-drain", "Wait longer"),
    "drain-cut": _on_node(drains.cut, "node cut-drain", "Cut clients off"),
    "drain-give-up": _on_node(drains.give_up, "node give-up-drain", "Give up"),
    "resume": _on_node(nodes.resume, "node resume", "Resume"),
    "disable": _on_node(nodes.disable, "node disable", "Disable"),
    "stop": _on_node(nodes.stop, "node stop", "Stop"),
    "ban": _on_node(nodes.ban, "node ban", "Ban"),
    "shutdown": _on_node(nodes.shutdown, "node shutdown", "Shut down"),
    "confirm-off": _on_node(nodes.confirm_off, "node confirm-off", "Confirm that it is off"),
    "recover": Action(cluster.recover, "cluster recover", "Run a recovery", given=("node",)),
    "pause": Action(pause.pause_cluster, "cluster pause", "Pause the cluster"),
    "unpause": Action(pause.resume_cluster, "cluster resume", "End the pause"),
    "address-add": Action(membership.create, "ip add", "Add address", "{network}"),
    "address-remove": Action(membership.destroy, "ip remove", "Remove address", "{address}", ("address",)),
    "move": Action(addresses.move, "ip move", "Move address", "{address} to node {node}", ("address",)),
    "distribute": Action(addresses.distribute, "ip distribute", "Distribute addresses"),
    "share-add": Action(shares.add, "share add", "Add share", "'{share}'", ("no_write_through",)),
    "share-set": _on("share", shares.set_, "share set", "Change share", "option", *_EMPTYING),
    "share-options": Action(shares.set_, "", "Samba options", "'{share}'", ("share",), only=("option",)),
    "share-rename": Action(
        shares.rename, "share rename", "Rename share", "'{share}' to '{name}'", ("share",)
    ),
    "share-remove": _on("share", shares.remove, "share remove", "Remove share"),
    "share-continuous": _on("share", shares.continuous, "share continuous", "Change availability", "off"),
    "share-snapshot": _on("share", shares.snapshot, "share snapshot", "Take snapshot"),
    "share-adopt": Action(shares.adopt, "share adopt", "Adopt share", given=("shares", "all")),
    "share-grant": Action(
        shares.grant, "share grant", "Grant access", "to '{share}' for '{account}'", ("share",)
    ),
    "share-revoke": Action(
        shares.revoke, "share revoke", "Revoke access", "to '{share}' for '{account}'", ("share",)
    ),
    "export-add": Action(exports.add, "export add", "Add export", "'{path}'"),
    "export-set": _on("path", exports.set_, "export set", "Change export"),
    "export-snapshot": _on("path", exports.snapshot, "export snapshot", "Take snapshot"),
    "export-adopt": _on("path", exports.adopt, "export adopt", "Adopt export", "all", "text", "source"),
    "export-remove": _on("path", exports.remove, "export remove", "Remove export"),
    "lun-add": Action(luns.add, "lun add", "Add LUN", "'{file}'"),
    "lun-set": _on("target", luns.set_, "lun set", "Change the target's address"),
    "lun-grow": Action(luns.grow, "lun grow", "Grow LUN", _LUN, ("target", "number")),
    "lun-revoke": Action(
        luns.revoke, "lun revoke", "Revoke initiator", "'{initiator}' of '{target}'", ("target",)
    ),
    "lun-remove": Action(luns.remove, "lun remove", "Remove LUN", _LUN, ("target", "number")),
    "user-add": Action(users.add, "user add", "Add user", "'{user}'"),
    "user-set": _on("user", users.set_, "user set", "Change user", "remove_group"),
    "user-password": Action(users.set_password, "user password", "Set password", "of '{user}'", ("user",)),
    "user-disable": _on("user", users.disable, "user disable", "Disable user"),
    "user-enable": _on("user", users.enable, "user enable", "Enable user"),
    "user-remove": _on("user", users.remove, "user remove", "Remove user"),
    "group-add": Action(users.add_group, "group add", "Add group", "'{group}'"),
    "group-remove": _on("group", users.remove_group, "group remove", "Remove group"),
    "close": _on("path", clients.close, "close", "Close by force", "client", "user", "handles"),
    "free-locks": Action(clients.free_locks, "", "Free NFS locks", "of {client}", ("client",)),
    "backup-create": Action(backups.create, "backup create", "Back up now"),
    "backup-schedule": Action(backups.schedule, "backup schedule", "Set nightly backups"),
    "backup-unschedule": Action(backups.unschedule, "backup unschedule", "End nightly backups"),
    "alert-add": Action(alerts.add, "alert add", "Add receiver", "'{receiver}'"),
    "alert-test": _on("receiver", alerts.test, "alert test", "Test receiver"),
    "alert-remove": _on("receiver", alerts.remove, "alert remove", "Remove receiver"),
    "domain-join": Action(domain.join, "domain join", "Join domain", "'{realm}'"),
    "domain-leave": Action(domain.leave, "domain leave", "Leave domain"),
    "risk-mute": _on("code", risks.mute, "risk mute", "Accept risk", "subject"),
    "risk-unmute": _on("code", risks.unmute, "risk unmute", "Count risk again", "subject"),
}


@dataclass(frozen=True, slots=True)
class Field(Answer):
    """An input of a form.

    Attributes:
        kind: `text`, `secret`, `number`, `flag` or `list`.
        default: None if the command decides, or keeps what is stored.
        section: The title of the folded part that has it, or "".
    """

    name: str
    label: str
    help: str
    kind: str
    is_required: bool
    default: Any
    section: str


def find_action(request: Mapping[str, Any]) -> Action:
    """The action that a request names. Raises InvalidRequest."""
    name = request.get("action")
    if not isinstance(name, str) or name not in ACTIONS:
        raise InvalidRequest(f"there is no action {name!r}")
    return ACTIONS[name]


def fields_of(action: Action) -> tuple[Field, ...]:
    """All arguments that a user enters, in the order of the command's labels."""
    definition, required = DEFINITIONS[action.command], action.required
    left = {each.name: each for each in parameters_of(action.command)}
    left = {name: left[name] for name in action.only or left if name not in {*_IMPLIED, *action.given}}

    def take(name: str, label: str, section: str) -> Field:
        each = left.pop(name)
        kind = "secret" if name in definition.secrets else _kind_of(each)
        default = None if each.default is REQUIRED else each.default
        return Field(name, label, each.help, kind, name in required, default, "" if action.only else section)

    fields = [take(name, label, section) for name, label, section in _labels(action) if name in left]
    for name in list(left):
        is_folded = bool(definition.labels) and name not in required
        label = name.removesuffix("_s").replace("_", " ").capitalize()
        fields.append(take(name, label, _MORE if is_folded else ""))
    return tuple(fields)


def parse_arguments(
    name: str, command: Command, request: Mapping[str, Any], required: set[str] | None = None
) -> dict[str, Any]:
    """Take a command's arguments from a request, and check their types. Raises InvalidRequest."""
    arguments = {}
    for each in parameters_of(command):
        is_required = each.default is REQUIRED or each.name in (required or ())
        if each.name == "by" or not (is_required or each.name in request):
            continue
        value = request.get(each.name)
        if _kind_of(each) == "list" and type(value) is list and all(type(item) is str for item in value):
            value = tuple(value)
        elif each.type is float and type(value) is int:
            value = float(min(max(value, -(2**53)), 2**53))
        elif type(value) is not each.type:
            raise InvalidRequest(f"'{name}' needs '{each.name}'")
        arguments[each.name] = value
    return arguments


def _labels(action: Action) -> Iterator[tuple[str, str, str]]:
    """The name, label and section of each labelled argument."""
    for key, value in DEFINITIONS[action.command].labels.items():
        if isinstance(value, str):
            yield key, value, ""
        else:
            yield from ((name, label, key) for name, label in value.items())


def _kind_of(parameter: Parameter) -> str:
    if get_origin(parameter.type) is tuple:
        return "list"
    return {bool: "flag", int: "number", float: "number", str: "text"}[parameter.type]
