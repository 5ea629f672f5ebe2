# SPDX-License-Identifier: GPL-3.0-or-later
"""The context of a command: the connection to the daemon, output, confirmation and progress."""

from __future__ import annotations

import os
import re
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, TextIO, TypeVar

import click

from ctdbpy.admin.commands.answers import Answer, Done, names_in, to_json_data
from ctdbpy.cli.ctdbctl.framework import fields, tables
from ctdbpy.cli.ctdbctl.framework.access_changes import format_changes
from ctdbpy.cli.ctdbctl.framework.remote import local_only_error
from ctdbpy.client.authors import Author, local_user
from ctdbpy.client.connection import Connection
from ctdbpy.client.names import find_node, no_such_node, node_names
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError
from ctdbpy.wire.text import format_json, printable_lines, with_node_names

if TYPE_CHECKING:
    from ctdbpy.admin.remote.blocking import Client

_P = ParamSpec("_P")
_A = TypeVar("_A", bound=Answer)

#: Generous: a working daemon answers at once, and a recovery takes far less than this.
TIMEOUT_S: Final = 10.0
#: The timeout of commands that change something.
CHANGE_TIMEOUT_S: Final = 120.0

_COLOUR_CODE: Final = re.compile(r"(\x1b\[(?:[01]|3[123])m)")
_COLOURS: Final = {"OK": "green", "yes": "green", "NORMAL": "green"}
_COLOURED_COLUMNS: Final = frozenset({"state", "recovery_mode", "status", "health"})


@dataclass(slots=True)
class Session:
    """The options of the program, and those that every command has."""

    socket: str = ""
    timeout_s: float = TIMEOUT_S
    as_json: bool = False
    assume_yes: bool = False
    wait: bool | None = None
    has_progress_line: bool = False
    #: The one field to show, "" for the whole answer.
    only: str = ""
    #: Names of nodes by pnn. Empty before the first connection.
    names: Mapping[int, str] = field(default_factory=dict)
    #: True if several answers follow each other. In JSON each of them is one line.
    is_compact: bool = False
    #: With --api: the hosts to query instead of the local daemon, and the credentials file.
    api: Sequence[str] = ()
    credentials: str | None = None
    #: With --watch: receives each answer and its text, which are then not printed.
    watch: Callable[[Mapping[str, Any], str], None] | None = None
    #: True once an answer, or its beginning, has been printed.
    has_output: bool = False
    _client: Client | None = None

    def connect(self) -> Connection:
        """A connection to the daemon of this node. Raises ClientError."""
        if self.api:
            raise local_only_error()
        connection = Connection(self.socket, timeout_s=self.timeout_s)
        connection.author = current_author()
        try:
            self.names = node_names(connection)
        except ClientError:
            connection.close()
            raise
        return connection

    def find_node(self, name: str) -> int:
        """The number of the node with this name. Raises ClientError."""
        if self.api:
            # Imported here because most commands do not need it.
            from ctdbpy.admin.commands import nodes

            known = {each.node: each.name or "" for each in self.run(nodes.list_).nodes}
            found = [pnn for pnn, each in known.items() if each.lower() == name.lower()]
            if not found:
                raise no_such_node(f"'{name}'", known, known)
            return found[0]
        with self.connect() as connection:
            return find_node(connection, name)

    def format_message(self, text: str) -> str:
        """Prepare a message for the terminal: add node names, and escape control characters."""
        return printable_lines(with_node_names(text, self.names))

    @contextmanager
    def cluster(self) -> Iterator[Cluster]:
        """The cluster, through a connection to this node's daemon. Shows progress."""
        with self.connect() as connection:
            try:
                announce = None if self.as_json else self._warn
                yield Cluster(connection, limit_s=CHANGE_TIMEOUT_S, progress=self.progress, announce=announce)
            finally:
                self.clear_progress()

    def run(self, command: Callable[Concatenate[Cluster, _P], _A], *args: _P.args, **kwargs: _P.kwargs) -> _A:
        """Run a command of `ctdbpy.admin.commands`, here or through the API. Raises ClientError."""
        if not self.api:
            with self.cluster() as cluster:
                return command(cluster, *args, **kwargs)
        return self.client().call(command, *args, **kwargs)

    def client(self) -> Client:
        """The connection to the API, reused until `close`. Raises ClientError."""
        if self._client is None:
            # Imported here because it loads gRPC.
            from ctdbpy.admin.remote.blocking import Client

            self._client = Client(
                *self.api, credentials=self.credentials, timeout_s=self.timeout_s, limit_s=CHANGE_TIMEOUT_S
            )
            self.names = names_in(self._client.nodes.list())
        return self._client

    def close(self) -> None:
        """Close the connection to the API."""
        if self._client is not None:
            self._client.close()

    def show(
        self,
        answer: Mapping[str, Any] | Answer,
        to_text: Callable[[Any], str] | None = None,
        *,
        verbatim: bool = False,
    ) -> None:
        """Print an answer: as text, as JSON, or one field of it alone.

        verbatim: The text has stored data or the output of a program, so add no node names to it.
        """
        record = to_json_data(answer)
        text = self._render(record, to_text, {} if verbatim else self.names)
        self.has_output = True
        if self.watch is not None:
            self.watch(record, text)
        else:
            click.echo(text, nl=False)

    def _render(
        self, answer: Mapping[str, Any], to_text: Callable[[Any], str] | None, names: Mapping[int, str]
    ) -> str:
        if self.only:
            found = fields.field_values(fields.for_json(answer, self.names), self.only)
            return "".join(f"{each}\n" for each in found)
        if self.as_json:
            indent = None if self.is_compact else 2
            answer = fields.for_json(answer, self.names)
            return format_json(answer, indent) + "\n"
        # This comes before tables are made, so that their columns are wide enough.
        answer = fields.for_terminal(answer, names)
        if to_text is None:
            return tables.format_answer(answer, terminal_width(), colourize)
        # `to_text` may add text that is not in the answer. Escape that too, but keep its colours.
        parts = _COLOUR_CODE.split(with_node_names(to_text(answer), names))
        parts[::2] = map(printable_lines, parts[::2])
        return "".join(parts)

    def show_error(self, text: str, exit_code: int) -> None:
        """With --json, print an error in place of the answer. A single answer stays a single document."""
        if self.as_json and not self.only and (self.is_compact or not self.has_output):
            click.echo(format_json({"error": text, "exit_code": exit_code}))

    def done(self, text: str, **extra: object) -> None:
        """Print a success message. JSON output has the extra fields as well."""
        self.clear_progress()
        self.show({"done": text, **extra}, lambda answer: f"{answer['done']}\n")

    def show_result(self, result: Answer) -> None:
        """Print the result of a command that changed something."""
        extra = {name: value for name, value in to_json_data(result).items() if value is not None}
        if isinstance(result, Done) and result.changes:
            self.show(
                extra, lambda answer: f"{format_changes(answer['changes'])}{answer['done']}\n", verbatim=True
            )
        else:
            self.done(extra.pop("done"), **extra)
        if extra.get("warning") and not self.as_json:
            self._warn(extra["warning"])

    def _warn(self, text: str) -> None:
        self.clear_progress()
        print_note(f"WARNING: {with_node_names(text, self.names)}")

    def confirm(self, consequence: str) -> None:
        """Ask the user whether to continue, unless --yes is given.

        Raises ClientError if there is no terminal. The answer "no" aborts the program.
        """
        if self.assume_yes:
            return
        if not (sys.stdin.isatty() and sys.stderr.isatty()):
            raise ClientError(f"cannot go on without a confirmation: {consequence}; add --yes")
        click.confirm(f"{self.format_message(consequence)}. Go on?", abort=True, err=True)

    # -- progress ----------------------------------------------------------------------------

    def progress(self, condition: str) -> None:
        """Show what the command waits for.

        On a terminal this is one line that changes. Elsewhere there are lines only with --wait.
        """
        condition = self.format_message(condition)
        if sys.stderr.isatty():
            width = terminal_width(sys.stderr) or 80
            sys.stderr.write(f"\r\x1b[K{f'waiting until {condition}'[: width - 1]}")
            sys.stderr.flush()
            self.has_progress_line = True
        elif self.wait:
            sys.stderr.write(f"waiting until {condition}\n")

    def clear_progress(self) -> None:
        """Remove the progress line from the terminal."""
        if self.has_progress_line:
            sys.stderr.write("\r\x1b[K")
            sys.stderr.flush()
            self.has_progress_line = False


def current_author() -> Author:
    """The user and the command that runs, without its arguments."""
    context = click.get_current_context(silent=True)
    return Author(local_user(), context.command_path if context else "ctdbctl")


def print_note(text: str) -> None:
    """Print a note or warning on stderr, with control characters escaped."""
    click.echo(printable_lines(text), err=True)


def terminal_width(stream: TextIO | None = None) -> int | None:
    """The terminal's width in characters; None if the stream, by default stdout, is not a terminal."""
    try:
        return shutil.get_terminal_size().columns if os.isatty((stream or sys.stdout).fileno()) else None
    except (OSError, ValueError):
        return None


def colourize(column: str, text: str) -> str:
    """Colour a state cell, if the output is a terminal and NO_COLOR is not set."""
    if column not in _COLOURED_COLUMNS or "NO_COLOR" in os.environ or terminal_width() is None:
        return text
    return click.style(text, fg=_COLOURS.get(text, "red"))
