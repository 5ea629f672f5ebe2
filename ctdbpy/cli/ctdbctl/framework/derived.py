# SPDX-License-Identifier: GPL-3.0-or-later
"""Builds a `ctdbctl` command from a function of `ctdbpy.admin.commands`.

    derive(node, nodes.drain, positional=["node"])

A parameter without a default becomes an argument, any other an option: `clients_limit_s` becomes
`--clients-limit SECONDS`. The help comes from the docstring, and the confirmation from `@command`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, TypeVar, get_args, get_origin

import click

from ctdbpy.admin.commands import definition
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.definition import DEFINITIONS, REQUIRED, Command, Parameter
from ctdbpy.cli.ctdbctl.framework import completers
from ctdbpy.cli.ctdbctl.framework.commands import NODE, node_argument, wait_option, watch_option, yes_option
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session

_A = TypeVar("_A", bound=Answer)

#: Click's keywords for parameters that mean the same in all commands.
_CONVENTIONS: Final[Mapping[str, Mapping[str, Any]]] = {
    "node": {"type": NODE, "metavar": "NODE"},
    "nodes": {"type": NODE, "metavar": "[NODE]..."},
    "database": {"metavar": "DB", "shell_complete": completers.complete_databases},
    "address": {"shell_complete": completers.complete_addresses},
    "interface": {"shell_complete": completers.complete_interfaces},
}


def derive(
    group: click.Group,
    function: Callable[..., _A],
    name: str = "",
    *,
    positional: Collection[str] = (),
    overrides: Mapping[str, Mapping[str, Any]] | None = None,
    show: Callable[[Session, _A], int | None] | None = None,
    watch: bool = False,
    wait: bool | None = None,
    epilog: str = "",
) -> click.Command:
    """Add a command to a group. It runs `function` on this node, or remotely with `--api`.

    Args:
        name: By default the function's name, with hyphens.
        positional: Parameters that become arguments although they have a default.
        overrides: Additional keywords for click, by parameter.
        show: Prints the answer instead of the default format. May return an exit code.
        watch: Add --watch.
        wait: Whether to add --wait/--no-wait. By default, only if the function has a parameter `wait`.
        epilog: A last paragraph for the help.
    """
    parameters = {each.name: each for each in definition.parameters_of(function)}
    has_wait = parameters.pop("wait", None) is not None
    overrides = overrides or {}
    assert {*positional, *overrides} <= parameters.keys(), f"unknown parameter of {function.__name__}"

    def run(**arguments: Any) -> int | None:
        session: Session = click.get_current_context().obj
        if has_wait:
            arguments["wait"] = session.wait is not False
        confirm(session, function, **arguments)
        return (show or _show)(session, session.run(function, **arguments))

    # Click lists parameters in the reverse order of decoration.
    callback = watch_option(run) if watch else run
    if wait or (wait is None and has_wait):
        callback = wait_option(callback)
    if DEFINITIONS[function].confirmation:
        callback = yes_option(callback)
    for each in reversed(parameters.values()):
        add = _argument if each.default is REQUIRED or each.name in positional else _option
        callback = add(each, {**_CONVENTIONS.get(each.name, {}), **overrides.get(each.name, {})})(callback)
    name = name or function.__name__.strip("_").replace("_", "-")
    command = group.command(name)(supports_api(callback))
    # Click has no help for arguments, so theirs goes into the description.
    notes = [
        f"{each.human_readable_name}: {text}"
        for each in command.params
        if isinstance(each, click.Argument) and (text := parameters[str(each.name)].help)
    ]
    command.help = "\n\n".join([definition.description_of(function), *notes, epilog]).strip()
    return command


def confirm(session: Session, function: Command, /, **arguments: object) -> None:
    """Ask for the command's confirmation, if it has one."""
    if not DEFINITIONS[function].confirmation or session.assume_yes or arguments.get("dry_run"):
        return
    # Imported here because most commands ask nothing.
    from ctdbpy.admin.commands.confirmation import build_question

    question = build_question(session.run, function, arguments)
    session.confirm(str(question.text))


def _show(session: Session, answer: Answer) -> None:
    if hasattr(answer, "done"):
        session.show_result(answer)
    else:
        session.show(answer)


def _argument(parameter: Parameter, keywords: Mapping[str, Any]) -> Callable[[Command], Command]:
    if parameter.name == "node" and parameter.default is None:
        return node_argument
    inferred = {"type": parameter.type, "required": parameter.default is REQUIRED}
    if get_origin(parameter.type) is tuple:
        inferred.update(type=get_args(parameter.type)[0], nargs=-1)
    elif parameter.default is not REQUIRED:
        inferred.update(default=parameter.default)
    return click.argument(parameter.name, **{**inferred, **keywords})


def _option(parameter: Parameter, keywords: Mapping[str, Any]) -> Callable[[Command], Command]:
    word = parameter.name.removesuffix("_s").replace("_", "-")
    flags = [f"--{word}"]
    inferred = {"type": parameter.type, "default": parameter.default, "help": parameter.help}
    if parameter.name == "node":
        flags.insert(0, "-n")
        inferred.update(help=parameter.help or "The node (number or name). Default: this node.")
    elif parameter.name.endswith("_s"):
        inferred.update(metavar="SECONDS")
    elif parameter.type is bool:
        flags = flags if parameter.default is False else [f"--{word}/--no-{word}"]
        inferred.update(is_flag=True)
    elif get_origin(parameter.type) is tuple:
        inferred.update(type=get_args(parameter.type)[0], multiple=True)
    inferred.update(show_default=bool(parameter.default))
    return click.option(*flags, parameter.name, **{**inferred, **keywords})
