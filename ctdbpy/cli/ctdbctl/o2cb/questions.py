# SPDX-License-Identifier: GPL-3.0-or-later
"""The questions of o2cb's original init script, in its order and with its prompts.

An empty answer keeps the current value, which is shown in brackets. So programs that answer the original's
questions can answer these.

Source: the o2cb init script of ocfs2-tools 1.8.7.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from typing import Final

import click

from ctdbpy.cli.ctdbctl.framework.session import print_note
from ctdbpy.config.services import o2cb
from ctdbpy.config.services.o2cb import NumericSetting
from ctdbpy.errors import ConfigError

NONE: Final = "none"
_STACK_NAME_LENGTH: Final = 4

#: Turns an answer into a value. Raises ConfigError with the message for the user.
Parser = Callable[[str], str]


def parse_boot(text: str) -> str:
    """Whether the stack is loaded when the host starts."""
    if text.lower() not in ("y", "n"):
        raise ConfigError(f"Invalid answer: {text}")
    return "true" if text.lower() == "y" else "false"


def parse_stack(text: str) -> str:
    """The name of a cluster stack."""
    if len(text) != _STACK_NAME_LENGTH or not text.isalnum() or not text.isascii():
        raise ConfigError(f"Invalid answer: {text}")
    return text


def parse_cluster(text: str) -> str:
    """The name of a cluster, "" for none."""
    if text == NONE:
        return ""
    if not text.isalnum() or not text.isascii() or len(text) > o2cb.NAME_MAX:
        raise ConfigError(f"Invalid cluster name: {text}")
    return text


def parse_number(number: NumericSetting) -> Parser:
    """A parser that enforces the setting's minimum."""

    def parse(text: str) -> str:
        if not text.isdecimal() or not text.isascii() or len(text) > 9:
            raise ConfigError(f"Invalid {number.title} value: {text}")
        if int(text) < number.minimum:
            raise ConfigError(f"{number.title} cannot be less than {number.minimum}")
        return text

    return parse


def ask_all(
    settings: o2cb.Settings, advice: Callable[[int], Iterable[str]], *, to_stderr: bool
) -> dict[str, str]:
    """Ask for all settings. advice: notes about a threshold, shown before it is asked for.

    to_stderr: prompt on stderr, because standard output carries JSON.
    """
    new = dict(settings)

    def ask(name: str, prompt: str, current: str, parse: Parser) -> None:
        while True:
            click.echo(f"{prompt} [{current}]: ", nl=False, err=to_stderr)
            # A closed input answers all questions with the current values, as an empty line does.
            line = sys.stdin.readline().rstrip("\n")
            if not line:
                return
            try:
                new[name] = parse(line)
                return
            except ConfigError as error:
                print_note(str(error))

    ask(
        o2cb.ENABLED,
        "Load O2CB driver on boot (y/n)",
        "y" if new[o2cb.ENABLED] == "true" else "n",
        parse_boot,
    )
    ask(o2cb.STACK, "Cluster stack backing O2CB", new[o2cb.STACK], parse_stack)
    prompt = f'Cluster to start on boot (Enter "{NONE}" to clear)'
    ask(o2cb.CLUSTER, prompt, new[o2cb.CLUSTER], parse_cluster)
    for number in o2cb.NUMERIC_SETTINGS:
        current = new[number.variable] or str(number.default)
        if number.variable == o2cb.THRESHOLD:
            for note in advice(o2cb.effective_value(new, number)):
                print_note(f"note: {note}")
        ask(number.variable, f"Specify {number.title} (>={number.minimum})", current, parse_number(number))
    return new
