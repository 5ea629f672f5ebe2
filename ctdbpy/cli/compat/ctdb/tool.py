# SPDX-License-Identifier: GPL-3.0-or-later
"""The context of a `ctdb` command: its options, the connection, the nodes, and errors."""

from __future__ import annotations

import errno
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Final

from ctdbpy.client.connection import Connection, Refused, TimeUp
from ctdbpy.client.databases import Database, Unknown, find_database
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.wire.constants import NodeFlag, flag_names
from ctdbpy.wire.controls import Control
from ctdbpy.wire.nodes import NodeEntry, NodeMap

#: Shown for nodes that a daemon which has just started knows nothing about. No daemon sets this flag.
UNKNOWN: Final = 0x40


@dataclass(frozen=True, slots=True)
class ToolOptions:
    """The options of the program. They may appear anywhere on the command line."""

    timelimit_s: int = 10
    node: int = -1
    is_machine: bool = False
    is_json: bool = False
    separator: str = "|"
    is_verbose: bool = False
    maxruntime_s: int = 0
    debug: str = "ERROR"


class CommandFailed(Exception):
    """Abort the command: print `text` to stderr, and exit with `code`."""

    def __init__(self, code: int, text: str = "") -> None:
        super().__init__(text)
        self.code = code
        self.text = text


class BadUsage(Exception):
    """The command's arguments are invalid."""


class Tool:
    """One run of the program; `cmd_pnn` is the node that the command is about."""

    #: For steps that need no timeout of their own, because --maxruntime limits the whole command.
    NO_TIMEOUT_S: Final = 10 * 365 * 86400.0

    def __init__(self, options: ToolOptions, connection: Connection | None) -> None:
        self.options = options
        self._connection = connection
        self.pnn = connection.pnn if connection is not None else -1
        self.cmd_pnn = self.pnn if options.node == -1 else options.node

    @property
    def connection(self) -> Connection:
        assert self._connection is not None, "a command without a daemon asked it something"
        return self._connection

    @cached_property
    def all_nodes(self) -> Cluster:
        return Cluster(self.connection, limit_s=self.NO_TIMEOUT_S)

    # -- controls ------------------------------------------------------------------------

    def ask(self, opcode: Control, value: object = None, *, pnn: int | None = None) -> Any:
        """Send a control, by default to `cmd_pnn`. Returns the decoded reply."""
        destnode = self.cmd_pnn if pnn is None else pnn
        try:
            return self.connection.ask(opcode, value, destnode=destnode)
        except Refused as error:
            warn(f"Control {opcode.name} failed, ret={error.status}")
            raise
        except TimeUp:
            warn(f"Control {opcode.name} failed to node {destnode}, ret={errno.ETIME}")
            raise

    def status(self, opcode: Control, value: object = None) -> int:
        """Send a control to `cmd_pnn`. Returns the status of its reply."""
        return self.connection.control(opcode, value, destnode=self.cmd_pnn).status

    @cached_property
    def nodes(self) -> tuple[NodeEntry, ...]:
        """The nodes as this node's daemon knows them. If this node is banned, as another node knows them."""
        pnn = self.pnn
        while True:
            with self.on_error(f"Failed to get nodemap from node {pnn}", code=1):
                found: NodeMap = self.connection.ask(Control.GET_NODEMAP, destnode=pnn)
            nodes = found.nodes
            if not nodes[pnn].flags & NodeFlag.BANNED:
                return nodes
            pnn = (pnn + 1) % len(nodes)
            while pnn != self.pnn and nodes[pnn].flags & (NodeFlag.DELETED | NodeFlag.DISCONNECTED):
                pnn = (pnn + 1) % len(nodes)
            if pnn == self.pnn:
                raise CommandFailed(1, "Warning: All nodes are banned.")

    def find_node(self, pnn: int) -> NodeEntry:
        """A node by number."""
        for node in self.nodes:
            if node.pnn == pnn:
                return node
        raise CommandFailed(1, f"Node {pnn} does not exist")

    def parse_nodes(self, text: str | None) -> list[NodeEntry]:
        """The nodes for `all` or a list of numbers. For None the node that the command is about."""
        if text is None:
            return [node for node in self.nodes if node.pnn == self.cmd_pnn]
        if text == "all":
            return list(self.nodes)
        found = []
        for word in filter(None, text.split(",")):
            pnn = parse_number(word)
            if pnn is None:
                raise CommandFailed(1, f"Invalid node {word}")
            found.append(self.find_node(pnn & 0xFFFFFFFF))
        return found

    def database(self, name: str) -> Database:
        """An attached database by name or number."""
        try:
            return find_database(self.connection, name)
        except Unknown:
            raise CommandFailed(1, f"No database matching '{name}' found") from None
        except ClientError:
            raise CommandFailed(1) from None

    # -- output --------------------------------------------------------------------------

    def print_row(self, *fields: object) -> None:
        """Print one line of machine readable output."""
        separator = self.options.separator
        print(separator, separator.join(str(field) for field in fields), separator, sep="")

    @contextmanager
    def on_error(self, text: str, *, code: int | None = None) -> Iterator[None]:
        """If an error occurs inside, fail with this text, and with `code` or the error's own code."""
        try:
            yield
        except CtdbpyError as error:
            raise CommandFailed(exit_code_for(error) if code is None else code, text) from None


def exit_code_for(error: Exception) -> int:
    """The exit code of upstream's program for such an error."""
    match error:
        case Refused(status=status):
            return 1 if status == -1 else status
        case TimeUp():
            return errno.ETIME
        case OSError(errno=int(number)):
            return number
        case _:
            return 1


def mark_unknown(nodes: Sequence[NodeEntry], own_pnn: int) -> list[NodeEntry]:
    """The nodes as a daemon before its first recovery sees them: the state of most others is unknown."""
    unreachable = NodeFlag.DELETED | NodeFlag.DISCONNECTED
    return [
        node if node.flags & unreachable or node.pnn == own_pnn else replace(node, flags=UNKNOWN)
        for node in nodes
    ]


def format_flags(flags: int) -> str:
    """Flags as the table of nodes shows them."""
    if not flags:
        return "OK"
    names = [
        flag_names(NodeFlag(flag)) for flag in (0x01, UNKNOWN, 0x04, 0x08, 0x02, 0x10, 0x20) if flags & flag
    ]
    names = ["UNKNOWN" if name == "OK" else name for name in names]
    if flags & NodeFlag.INACTIVE:
        names.append("INACTIVE")
    return "|".join(names)


def parse_number(text: str) -> int | None:
    """A number as C programs read it: decimal, hexadecimal with 0x, or octal with 0. None if invalid."""
    try:
        digits = text.strip().lower()
        sign = -1 if digits.startswith("-") else 1
        digits = digits.lstrip("+-")
        if digits.startswith("0") and digits.isdigit() and len(digits) > 1:
            return sign * int(digits, 8)
        return sign * int(digits, 0)
    except ValueError:
        return None


def leading_number(text: str) -> int:
    """The decimal number at the beginning of a text, as atoi reads it. 0 if there is none."""
    found = re.match(r"[+-]?[0-9]+", text.strip())
    return int(found[0]) if found else 0


def warn(text: str) -> None:
    """Print a line on stderr."""
    sys.stdout.flush()
    sys.stderr.write(f"{text}\n")
