# SPDX-License-Identifier: GPL-3.0-or-later
"""The program `ctdb`: parse the options, which may appear anywhere, connect, and run the command.

Source: tables of docs/reference/ctdb-commands.md; checked against Debian's program on the same daemon.
"""

from __future__ import annotations

import importlib
import inspect
import os
import signal
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from ctdbpy.cli.compat.ctdb.table import COMMANDS, OLD_NAMES, CommandSpec
from ctdbpy.cli.compat.ctdb.tool import (
    BadUsage,
    CommandFailed,
    Tool,
    ToolOptions,
    exit_code_for,
    format_flags,
    parse_number,
    warn,
)
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.config.paths import Paths
from ctdbpy.errors import CtdbpyError
from ctdbpy.wire.constants import NodeFlag

MAXRUNTIME_S: Final = 120

#: Options with a value: the field of ToolOptions, and whether it is a number.
_VALUE_OPTIONS: Final = {
    "debug": ("debug", False),
    "timelimit": ("timelimit_s", True),
    "node": ("node", True),
    "separator": ("separator", False),
    "maxruntime": ("maxruntime_s", True),
}
_FLAGS: Final = {"verbose": "is_verbose", "json": "is_json"}
_SHORT: Final = {
    "d": "debug",
    "t": "timelimit",
    "n": "node",
    "x": "separator",
    "T": "maxruntime",
    "v": "verbose",
    "j": "json",
    "Y": "machine",
    "X": "machine",
    "?": "help",
}
OPTION_LINES: Final = (
    ("-d, --debug=STRING", "log level of this program"),
    ("-t, --timelimit=INT", "seconds to wait for each answer"),
    ("-n, --node=INT", "the node to ask"),
    ("-Y", "machine readable output"),
    ("-x, --separator=CHAR", "the character between its fields"),
    ("-X", "machine readable output with separator |"),
    ("-j, --json", "JSON (status and version)"),
    ("-v, --verbose", "more output"),
    ("-T, --maxruntime=INT", "seconds after which the program gives up"),
    ("-?, --help", "show this help"),
    ("    --usage", "show a short list of the options"),
)


class _HelpRequested(Exception):
    """The user asks for help. The text is the name of the option, `help` or `usage`."""


def start() -> int:
    """The program's entry point."""
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    return main(sys.argv[1:])


def main(argv: Sequence[str]) -> int:
    """Run one command. Returns its exit code."""
    try:
        options, words = parse(argv)
        code = _run(options, words)
    except _HelpRequested as request:
        print_help(brief=str(request) == "usage")
        code = 0
    except CommandFailed as failed:
        if failed.text:
            warn(failed.text)
        code = failed.code
    sys.stdout.flush()
    return code & 0xFF


# -- options ----------------------------------------------------------------------------------------


def parse(argv: Sequence[str]) -> tuple[ToolOptions, list[str]]:
    """Split the command line into options and positional arguments. Raises CommandFailed."""
    values: dict[str, Any] = {}
    words: list[str] = []
    remaining = list(argv)
    while remaining:
        word = remaining.pop(0)
        if word == "--":
            words += remaining
            break
        if word.startswith("--"):
            name, equals, value = word[2:].partition("=")
            _parse_option(values, word, name, value if equals else None, remaining)
        elif word.startswith("-") and len(word) > 1:
            _parse_short(values, word, remaining)
        else:
            words.append(word)
    return ToolOptions(**values), words


def _parse_short(values: dict[str, Any], word: str, remaining: list[str]) -> None:
    letters = word[1:]
    while letters:
        letter, letters = letters[0], letters[1:]
        name = _SHORT.get(letter)
        if name is None:
            raise CommandFailed(1, f"Invalid option -{letter}: unknown option")
        if name in _VALUE_OPTIONS:
            _parse_option(
                values, f"-{letter}", name, letters.removeprefix("=") if letters else None, remaining
            )
            return
        _parse_option(values, f"-{letter}", name, None, remaining)


def _parse_option(
    values: dict[str, Any], spelling: str, name: str, value: str | None, remaining: list[str]
) -> None:
    if name in ("help", "usage"):
        raise _HelpRequested(name)
    if name == "machine" and spelling in ("-X", "-Y"):
        values["is_machine"] = True
        return
    if name in _FLAGS:
        values[_FLAGS[name]] = True
        return
    if name not in _VALUE_OPTIONS:
        raise CommandFailed(1, f"Invalid option {spelling}: unknown option")
    field, is_number = _VALUE_OPTIONS[name]
    if value is None:
        if not remaining:
            raise CommandFailed(1, f"Invalid option {spelling}: missing argument")
        value = spelling = remaining.pop(0)
    if not is_number:
        values[field] = value
        return
    number = parse_number(value)
    if number is None:
        raise CommandFailed(1, f"Invalid option {spelling}: invalid numeric value")
    values[field] = number


# -- running ------------------------------------------------------------------------------------------


def _run(options: ToolOptions, words: list[str]) -> int:
    timeout_s = _maxruntime(options)
    if not words:
        print_help()
        return 1
    name, arguments = OLD_NAMES.get(words[0], words[0]), words[1:]
    command = COMMANDS.get(name)
    if command is None:
        raise CommandFailed(1, f"Unknown command '{name}'")
    if options.is_json:
        if options.is_machine:
            raise CommandFailed(1, "Machine readable output and JSON cannot be asked for at the same time")
        if name not in ("status", "version"):
            raise CommandFailed(1, f"--json not supported by the {name} subcommand")
    with _limited_runtime(timeout_s):
        return _run_command(options, command, arguments)


def _run_command(options: ToolOptions, command: CommandSpec, arguments: list[str]) -> int:
    name = command.name
    if not command.needs_daemon:
        if options.node != -1:
            raise CommandFailed(1, f"Cannot specify node for command {name}")
        return _dispatch(command, Tool(options, None), arguments)
    with _connect(options) as connection:
        tool = Tool(options, connection)
        if options.node != -1:
            _check_node(tool)
        if not command.is_remote and tool.cmd_pnn != tool.pnn:
            raise CommandFailed(1, f"Node cannot be specified for command {name}")
        try:
            tool.all_nodes.listen_for_leader()
        except CtdbpyError:
            raise CommandFailed(1, "Failed to setup leader handler") from None
        return _dispatch(command, tool, arguments)


def _dispatch(command: CommandSpec, tool: Tool, arguments: list[str]) -> int:
    function = getattr(importlib.import_module(f"ctdbpy.cli.compat.ctdb.{command.module}"), command.function)
    try:
        try:
            inspect.signature(function).bind(tool, *arguments)
        except TypeError:
            raise BadUsage from None
        code: int | None = function(tool, *arguments)
    except BadUsage:
        print_usage(command)
        return 1
    except CtdbpyError as error:
        if tool.options.debug.upper() != "ERROR":
            warn(f"ctdb: {error}")
        return exit_code_for(error)
    return code or 0


def _connect(options: ToolOptions) -> Connection:
    path = str(Paths.from_environment(os.environ).socket)
    try:
        return Connection(path, timeout_s=max(1, options.timelimit_s))
    except NoDaemon as error:
        if isinstance(error.__cause__, OSError):
            warn(f"connect() failed, errno={error.__cause__.errno}")
        warn(f"Failed to connect to CTDB daemon ({path})")
    except CtdbpyError as error:
        raise CommandFailed(exit_code_for(error), f"ctdb: {error}") from None
    from ctdbpy.cli.compat.ctdb.nodes_file import is_own_address_listed

    raise CommandFailed(1, "" if is_own_address_listed() else "Is this node part of CTDB cluster?")


def _check_node(tool: Tool) -> None:
    node = tool.find_node(tool.options.node)
    if node.flags & (NodeFlag.DISCONNECTED | NodeFlag.DELETED):
        raise CommandFailed(1, f"Node {node.pnn} has status {format_flags(node.flags)}")


def _maxruntime(options: ToolOptions) -> int:
    if options.maxruntime_s:
        return options.maxruntime_s
    text = os.environ.get("CTDB_TIMEOUT")
    if text is None:
        return MAXRUNTIME_S
    timeout_s = parse_number(text)
    if timeout_s is None:
        raise CommandFailed(1, "Invalid value CTDB_TIMEOUT")
    return timeout_s


@contextmanager
def _limited_runtime(timeout_s: int) -> Iterator[None]:
    # Use a thread. A signal handler would not run while the main thread waits, for example for a lock of
    # libtdb.
    watchdog = threading.Timer(timeout_s, _exit_on_timeout)
    watchdog.daemon = True
    if timeout_s > 0:
        watchdog.start()
    try:
        yield
    finally:
        watchdog.cancel()


def _exit_on_timeout() -> None:
    """Terminate the helpers that this program has started, then the program itself."""
    sys.stderr.write("Maximum runtime exceeded - exiting\n")
    sys.stderr.flush()
    for pid in _descendants(os.getpid()):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    os._exit(1)


def _descendants(pid: int) -> list[int]:
    found: list[int] = []
    with suppress(FileNotFoundError):
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in map(int, children.read_text().split()):
                found += [child, *_descendants(child)]
    return found


# -- help ---------------------------------------------------------------------------------------------


def print_help(*, brief: bool = False) -> None:
    """Print the options, and unless `brief` all commands."""
    if brief:
        print("Usage: ctdb " + " ".join(f"[{name.strip().split(', ')[0]}]" for name, _text in OPTION_LINES))
        return
    print("Usage: ctdb [OPTION...] COMMAND [ARGUMENT...]")
    for name, text in OPTION_LINES:
        print(f"  {name:<27} {text}")
    print("\nCommands:")
    for row in COMMANDS.values():
        print(_help_line(row))


def print_usage(command: CommandSpec) -> None:
    """Print how one command is used."""
    print_help(brief=True)
    print("\nCommands:")
    print(_help_line(command))


def _help_line(row: CommandSpec) -> str:
    return f"  {row.name:<15} {row.arguments:<27}  {row.text}"
