# SPDX-License-Identifier: GPL-3.0-or-later
"""The nodes file. It lists the private addresses of the nodes; the order gives each node its number (pnn).

Source: ctdb(7) "PRIVATE ADDRESSES"; checked against `ctdb listnodes` of 4.17.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from ctdbpy.config.parsing.addresses import parse_address, why_not_an_address
from ctdbpy.config.parsing.files import decode_text, read_text
from ctdbpy.errors import ConfigError, ProgramError
from ctdbpy.programs import run_program

PORT_DEFAULT = 4379
DELETED_ADDRESS = "0.0.0.0"
_UNSPECIFIED = (DELETED_ADDRESS, "::")
NODES_COMMAND_TIMEOUT_S = 30.0


@dataclass(frozen=True, slots=True)
class ConfiguredNode:
    """A node. Its pnn is its position in the file. A deleted node keeps it, with the address 0.0.0.0."""

    pnn: int
    address: str
    deleted: bool = False
    line: int = field(default=0, compare=False)
    """Its line in the file, 0 if there is none."""
    name: str = field(default="", compare=False)
    """Its name in the cluster file. The nodes file has no names."""
    site: str = field(default="", compare=False)
    """The site that it is at, according to the cluster file."""
    is_remote: bool = field(default=False, compare=False)
    """True if that is not the main site."""
    comment: str = field(default="", compare=False)
    """The text of a deleted node's line if it is not an address."""


def nodes_file_warnings(nodes: Sequence[ConfiguredNode], source: str) -> Iterator[str]:
    """A warning for each line that is a node only by accident.

    For example, a comment counts as a deleted node and changes the numbers of all nodes below it.
    """
    for each in nodes:
        if each.address in _UNSPECIFIED and not each.deleted:
            yield (
                f"{source}:{each.line}: no host has the address '{each.address}'; "
                f"write '#' before it if node {each.pnn} is deleted"
            )
        if each.comment:
            advice = (
                "No node follows it: remove the line on all nodes, unless a node once had this number"
                if all(later.deleted for later in nodes[each.pnn :])
                else "Without this line, all later nodes get other numbers, so remove it only while the "
                "cluster is down on all nodes"
            )
            yield (
                f"{source}:{each.line}: '{each.comment}' counts as deleted node {each.pnn}, because this "
                f"file has no comments. {advice}"
            )


def load_nodes(source: str | Path) -> tuple[ConfiguredNode, ...]:
    """Read the nodes file, or run `!command args` and read its output.

    A command may take up to NODES_COMMAND_TIMEOUT_S, so a running daemon must call this in a thread.
    Raises ConfigError if the file or command is missing, if no node is left, or if an address is wrong or
    listed twice.
    """
    return parse_nodes(read_nodes_text(str(source)), str(source))


def read_nodes_text(name: str) -> str:
    """The text of the nodes file, or the output of `!command args`. Raises ConfigError."""
    if name.startswith("!"):
        return _output_of(name[1:])
    text = read_text(Path(name))
    if text is None:
        raise ConfigError(
            f"cannot load the nodes from '{name}': there is no such file; "
            "write it with the private address of every node, one on a line, the same on all nodes, or "
            "describe the cluster in /etc/ctdbpy/cluster.yaml"
        )
    return text


def parse_nodes(text: str, source: str) -> tuple[ConfiguredNode, ...]:
    """Parse a nodes file; `source` is its name for errors. Raises ConfigError for invalid lines."""
    nodes, errors = parse_nodes_leniently(text, source)
    if errors:
        raise ConfigError(errors)
    return nodes


def parse_nodes_leniently(text: str, source: str) -> tuple[tuple[ConfiguredNode, ...], str]:
    """A node for each line, also for an invalid one, and an error text for the invalid lines or ""."""
    nodes: list[ConfiguredNode] = []
    problems: list[str] = []
    seen: dict[str, int] = {}
    for number, raw in enumerate(text.split("\n"), start=1):
        line = raw.strip(" \t\r")
        if not line:
            continue
        pnn = len(nodes)
        if line.startswith("#"):
            # No warning for a single word, such as #gone: it probably marks a deleted node.
            comment = line if " " in line and not parse_address(line.lstrip("#").split()[0]) else ""
            nodes.append(ConfiguredNode(pnn, DELETED_ADDRESS, deleted=True, line=number, comment=comment))
            continue
        address = parse_address(line)
        if address is None:
            hint = " (on a line of its own it would count as a deleted node)" if "#" in line else ""
            problems.append(f"{source}:{number}: '{line}' is not valid: {why_not_an_address(line)}{hint}")
        elif address in seen:
            problems.append(
                f"{source}:{number}: '{address}' is on line {seen[address]} already; "
                "each node has its own address"
            )
        else:
            seen[address] = number
        # An invalid line also gets a pnn, so that the numbers of later lines in messages are right.
        nodes.append(ConfiguredNode(pnn, address or line, line=number))
    if not problems and not seen:
        problems.append(
            f"{source}:1: it names no node; write the private address of every node, one on a line"
        )
    return tuple(nodes), "cannot load the nodes: " + "\n".join(problems) if problems else ""


def address_not_listed(node_address: str | None, nodes: tuple[ConfiguredNode, ...]) -> str:
    """The error text if the setting `node address` is not in the nodes file."""
    listed = ", ".join(node.address for node in nodes if not node.deleted)
    return (
        f"cannot use node address '{node_address}': the nodes file has only {listed}; "
        "correct '[cluster] node address' in ctdb.conf or the nodes file"
    )


def node_port(port: int | None) -> int:
    """The TCP port of node links: the setting, else the port of service `ctdb`, else 4379."""
    if port is not None:
        return port
    try:
        return socket.getservbyname("ctdb", "tcp")
    except OSError:
        return PORT_DEFAULT


def _output_of(command: str) -> str:
    """Run a nodes command and return its output. Spaces separate the arguments; there is no quoting."""
    argv = command.split()
    if not argv:
        raise ConfigError(
            "cannot load the nodes: '!' has no command after it; name it in '[cluster] nodes list'"
        )
    try:
        result = run_program(argv, timeout_s=NODES_COMMAND_TIMEOUT_S, check=True, has_pipe=True)
    except ProgramError as error:
        raise ConfigError(f"cannot load the nodes from '!{command}': {error.reason}") from error
    return decode_text(result.stdout, f"!{command}")
