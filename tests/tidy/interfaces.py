# SPDX-License-Identifier: GPL-3.0-or-later
"""Describes what a release offers to users. It runs as a program, with that release first in Python's path.

`interfaces.py TREE FUNCTION` reads the function's arguments as a JSON list, and prints its result.
"""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import importlib
import inspect
import io
import json
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import click


def commands():
    """The flags and arguments of each command of each program."""
    found = {}
    scripts = tomllib.loads(Path(sys.argv[1], "pyproject.toml").read_text())["project"]["scripts"]
    for program, entry in scripts.items():
        module, _, function = entry.partition(":")
        own = [
            each for each in vars(importlib.import_module(module)).values() if isinstance(each, click.Command)
        ]
        if own:
            top = next((each for each in own if isinstance(each, click.Group)), own[0])
            found |= _click_commands(program, top)
        else:
            found |= _commands_in_help(program, f"import sys, {module} as m; sys.exit(m.{function}())")
    return found


def _click_commands(name, command):
    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    found = {name: {}}
    for each in command.params:
        facts = {
            "is_required": each.required,
            "takes": ["nothing" if getattr(each, "is_flag", False) else each.nargs, each.multiple],
            "choices": list(getattr(each.type, "choices", [])),
        }
        words = [f"argument {arguments.index(each) + 1}"] if each in arguments else each.opts
        found[name] |= dict.fromkeys([*words, *each.secondary_opts], facts)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for child in command.list_commands(context):
            found |= _click_commands(f"{name} {child}", command.get_command(context, child))
    return found


def _commands_in_help(program, code):
    def usage(*words):
        argv = [sys.executable, "-Pc", code, *words, "--help"]
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    def flags(text):
        return {flag: {} for flag in re.findall(r"(?<![\w-])--?[A-Za-z][\w-]*", text)}

    text = usage()
    children = re.findall(r"(?m)^    ([a-z][a-z-]+)  ", text) if "positional arguments" in text else []
    return {program: flags(text)} | {f"{program} {child}": flags(usage(child)) for child in children}


def shown_names(manual):
    """By module, the names that this text shows: in imports, in rows of tables, and as `module.name`."""
    shown = re.findall(r"(?m)^from (ctdbpy\S+) import (.+)", manual)
    shown += [(module, names) for names, module in re.findall(r"(?m)^\| (`.+?) \| `([a-z.]+)` \|", manual)]
    shown += re.findall(r"`([a-z]+)\.(\w+)", manual)
    shown += [("ctdbpy.errors", name) for name in re.findall(r"`(\w+Error)`", manual)]
    shown += [("nodes", name) for name in re.findall(r"`(\w+)\(nodes\)`", manual)]
    found = {}
    for module, names in shown:
        full_name = module if "." in module else f"ctdbpy.client.{module}"
        found.setdefault(full_name, []).extend(re.findall(r"\w+", re.sub(r"\(.*?\)", "", names)))
    return found


def signatures(names_by_module):
    """The parameters of those names that exist, and of their members. None for what is not called."""
    found = {}
    for name, names in names_by_module.items():
        with contextlib.suppress(ImportError):
            module = importlib.import_module(name)
            for each in (each for each in names if hasattr(module, each)):
                found |= _signatures_of(f"{name}.{each}", getattr(module, each))
    return found


def _signatures_of(name, value):
    if not inspect.isclass(value):
        return {name: _parameters(value)}
    members = {each for each in dir(value) if not each.startswith("_")}
    if dataclasses.is_dataclass(value):
        members |= {each.name for each in dataclasses.fields(value) if not each.name.startswith("_")}
    own = None if issubclass(value, enum.Enum | BaseException) else _parameters(value)
    return {name: own} | {f"{name}.{each}": _parameters(getattr(value, each, None)) for each in members}


def _parameters(function):
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return None
    return [[each.name, each.kind.name, each.default is not each.empty] for each in parameters]


def configuration_keys():
    from ctdbpy.config.schema.script_variables import VARIABLES
    from ctdbpy.config.schema.table import SETTINGS
    from ctdbpy.wire.tunables import OWN_TUNABLES, TUNABLES

    tunables = [each.name for each in (*TUNABLES, *OWN_TUNABLES)]
    return [*tunables, *VARIABLES, *(f"{each.section}/{each.option}" for each in SETTINGS)]


def cluster_files(texts):
    """What each text means as cluster.yaml. Texts that are refused are left out."""
    from ctdbpy.config.yaml.reader import read_cluster
    from ctdbpy.config.yaml.writer import cluster_data
    from ctdbpy.errors import ConfigError

    found = {}
    for name, text in texts.items():
        with contextlib.suppress(ConfigError):
            found[name] = cluster_data(read_cluster(text, name))
    return found


if __name__ == "__main__":
    assert Path(importlib.import_module("ctdbpy").__file__).parents[1] == Path(sys.argv[1])
    with contextlib.redirect_stdout(io.StringIO()):
        result = globals()[sys.argv[2]](*json.load(sys.stdin))
    json.dump(result, sys.stdout, default=str)
