# SPDX-License-Identifier: GPL-3.0-or-later
"""Generates the manual pages of ctdbctl and ctdb from the help of their commands.

python -m ctdbpy.cli.manual ctdbctl >docs/man/ctdbctl.8
python -m ctdbpy.cli.manual ctdb >docs/man/ctdb.1
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterable, Iterator

import click

from ctdbpy.cli.compat.ctdb.program import OPTION_LINES
from ctdbpy.cli.compat.ctdb.table import COMMANDS
from ctdbpy.cli.ctdbctl.program import ctdbctl

_LICENCE = '.\\" SPDX-License-Identifier: GPL-3.0-or-later'

_DESCRIPTION = """
talks to ctdbpyd(8), the daemon of the node it runs on. Questions are answered from what that daemon knows.
For an offline node this is its last known state, since when, and why; no command waits for such a node. A
command that changes something waits until that is done, unless --no-wait is given. Before a command stops a
service or deletes records, it says so and asks for confirmation. Without a terminal it needs --yes.

A node is given by its number, or by its name if cluster.yaml has one. In the output, names follow the
numbers.

Every command has the options --json and --only. They may come before or after the command. --only prints a
single field of the answer, one value per line: `ctdbctl node pid --only pid`. On a terminal, tables are cut
to its width, and have colours unless NO_COLOR is set. Some commands have -w: they show the answer again
whenever it has changed, in JSON one answer per line.

In JSON, `node` is the number of a node and `name` its name. A time is `at`, or a field that ends with _at, in
ISO 8601 and UTC; in text, times are local. Flags are booleans. Fields of older releases are still
there. A command that fails before it has an answer prints an object with `error` and `exit_code` instead. The
same text goes to standard error.

`why` shows the reasons that a node itself reports. For a node that cannot be reached, it shows the last ones,
and why the link to it broke. Nodes that run upstream's daemon report no reasons.
"""
#: Options of every command.
_COMMON_OPTIONS = ("--json", "--only FIELD", "--help", "-h, --help")
_EXIT = """
0: Success.
1: Failure, and one line on standard error says why; or the answer to a question is no.
2: Wrong usage.
others: `node status` exits with the flags of the nodes, `node exec` with the exit code of the command.
"""
_ENVIRONMENT = """
CTDB_SOCKET: The client socket, in place of /run/ctdb/ctdbd.socket.
CTDB_TEST_MODE, CTDB_BASE: For tests: with both set, everything is below the directory CTDB_BASE.
ONNODE_SSH: The program that runs commands on other nodes, in place of ssh.
NO_COLOR: If it is set, the output has no colours.
"""
_CTDB_DESCRIPTION = """
has the arguments, texts and exit codes that scripts written for upstream's program expect. For people there
is ctdbctl(8).

Many commands can be about another node than this one: -n gives its number. The exit code is 0 for success,
else 1 or an error number. nodestatus exits with the flags of the nodes.
"""
_CTDB_ENVIRONMENT = """
CTDB_SOCKET: The client socket, in place of /run/ctdb/ctdbd.socket.
CTDB_TIMEOUT: Seconds after which the program gives up, as -T.
CTDB_TEST_MODE, CTDB_BASE: For tests: everything is below the directory CTDB_BASE.
CTDB_NATGW_HELPER, CTDB_LVS_HELPER, CTDB_EVENT_HELPER: Programs to run for these commands.
"""
_EXAMPLE = """\
# ctdbctl why 2
node 2 10.77.0.3: BANNED
    BANNED since 2026-03-02 09:14:07.512: banned for 5 s: asked for by node 0:
    6 ban credits, the last for: a recovery failed: DB_FREEZE on node 2: ctdb_control timed out
"""


def ctdbctl_page() -> str:
    """The manual page of ctdbctl."""
    lines = [
        _LICENCE,
        '.TH CTDBCTL 8 "" ctdbpy "System administration"',
        ".SH NAME",
        "ctdbctl \\- manage a cluster of ctdbpyd",
        ".SH SYNOPSIS",
        ".B ctdbctl",
        "[OPTIONS] COMMAND [ARGUMENTS]",
        ".SH DESCRIPTION",
        ".B ctdbctl",
        *_paragraphs(_DESCRIPTION, ".PP"),
        ".SH OPTIONS",
        *_options(ctdbctl),
        ".SH COMMANDS",
        *_commands(ctdbctl, ()),
        '.SH "EXIT STATUS"',
        *_entries(_parse_definitions(_EXIT)),
        ".SH ENVIRONMENT",
        *_entries(_parse_definitions(_ENVIRONMENT)),
        ".SH EXAMPLE",
        ".nf",
        *(_escape_troff(line) for line in _EXAMPLE.splitlines()),
        ".fi",
        '.SH "SEE ALSO"',
        ".BR ctdbpyd (8),",
        ".BR ctdb (1)",
    ]
    return "\n".join(lines) + "\n"


def ctdb_page() -> str:
    """The manual page of ctdb."""
    lines = [
        _LICENCE,
        '.TH CTDB 1 "" ctdbpy "User commands"',
        ".SH NAME",
        "ctdb \\- ask the cluster daemon, for scripts written for upstream's program",
        ".SH SYNOPSIS",
        ".B ctdb",
        "[OPTIONS] COMMAND [ARGUMENTS]",
        ".SH DESCRIPTION",
        ".B ctdb",
        *_paragraphs(_CTDB_DESCRIPTION, ".PP"),
        ".SH OPTIONS",
        *_entries((name.strip(), f"{words.capitalize()}.") for name, words in OPTION_LINES),
        ".SH COMMANDS",
        *_entries(
            (f"{row.name} {row.arguments}".strip(), f"{row.text.capitalize()}.") for row in COMMANDS.values()
        ),
        ".SH ENVIRONMENT",
        *_entries(_parse_definitions(_CTDB_ENVIRONMENT)),
        '.SH "SEE ALSO"',
        ".BR ctdbctl (8),",
        ".BR ctdbpyd (8)",
    ]
    return "\n".join(lines) + "\n"


def _commands(group: click.Group, words: tuple[str, ...]) -> Iterator[str]:
    context = click.Context(group, info_name=" ".join(words))
    groups: list[tuple[str, click.Group]] = []
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if command.hidden:
            continue
        if isinstance(command, click.Group):
            groups.append((name, command))
        else:
            yield from _command(command, (*words, name))
    for name, each in groups:
        yield f".SS {name}"
        yield from _paragraphs(each.help or "")
        yield from _commands(each, (*words, name))


def _command(command: click.Command, words: tuple[str, ...]) -> Iterator[str]:
    context = click.Context(command)
    arguments = [
        piece
        for param in command.params
        if isinstance(param, click.Argument)
        for piece in param.get_usage_pieces(context)
    ]
    yield ".TP"
    yield f".B {_escape_troff(' '.join((*words, *arguments)))}"
    yield from _paragraphs(command.help or "")
    # DESCRIPTION explains the options that all commands have.
    named = [(name, text) for name, text in _option_help(command) if name not in _COMMON_OPTIONS]
    if named:
        yield ".RS"
        yield from _entries(named)
        yield ".RE"


def _option_help(command: click.Command) -> Iterator[tuple[str, str]]:
    context = click.Context(command)
    for param in command.params:
        record = param.get_help_record(context) if isinstance(param, click.Option) else None
        if record is not None:
            yield record


def _options(command: click.Command) -> Iterator[str]:
    yield from _entries(_option_help(command))
    yield from _entries([("-h, --help", "Show this help; after a command, the help of that command.")])


def _entries(entries: Iterable[tuple[str, str]]) -> Iterator[str]:
    for name, text in entries:
        yield ".TP"
        yield f".B {_escape_troff(name)}"
        yield _escape_troff(text)


def _paragraphs(text: str, separator: str = ".IP") -> Iterator[str]:
    """The paragraphs of a docstring; one that begins with \\b keeps its lines."""
    paragraphs = inspect.cleandoc(text).split("\n\n")
    for number, paragraph in enumerate(paragraphs):
        if number:
            yield separator
        if paragraph.startswith("\b"):
            yield ".nf"
            yield from (_escape_troff(line) for line in paragraph.splitlines()[1:])
            yield ".fi"
        else:
            yield _escape_troff(" ".join(paragraph.split()))


def _parse_definitions(text: str) -> Iterator[tuple[str, str]]:
    """The lines of a list, each a name and what it means."""
    for line in text.strip().splitlines():
        name, _colon, meaning = line.partition(": ")
        yield name, meaning


def _escape_troff(text: str) -> str:
    """Escape a text, so that troff prints it as it is."""
    escaped = text.replace("\\", "\\e").replace("-", "\\-")
    return f"\\&{escaped}" if escaped.startswith((".", "'")) else escaped


PAGES = {"ctdbctl": ctdbctl_page, "ctdb": ctdb_page}

if __name__ == "__main__":
    sys.stdout.write(PAGES[sys.argv[1]]())
