# SPDX-License-Identifier: GPL-3.0-or-later
"""Asks the `ctdb` tool about the cluster, which gives the same answers under this daemon and Samba's.

The environment variable CTDB can name another program than `ctdb`, as for upstream's scripts.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.host.process.agent_calls import through_agent
from ctdbpy.runtime import commands
from ctdbpy.runtime.node import Node

#: Shorter than the event's timeout, so that the error text names the command that got no answer.
_TIMEOUT_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A node as the daemon sees it. address: its private address. flags: as the tool names them."""

    pnn: int
    address: str
    flags: frozenset[str] = frozenset()
    is_local: bool = False

    def has_any_flag(self, *flags: str) -> bool:
        """Whether any of these flags is set."""
        return not self.flags.isdisjoint(flags)


def run(node: Node, *arguments: str, input: str = "", timeout_s: float = _TIMEOUT_S) -> str:
    """Run the tool and return its output. Raises ServiceError if it fails."""
    return commands.run([*_program(node), *arguments], timeout_s=timeout_s, input=input).output


def run_unchecked(node: Node, *arguments: str) -> str:
    """Run the tool and return its output, even if it fails: some exit statuses report the state of nodes.

    Raises ServiceError if it cannot be run.
    """
    return commands.run([*_program(node), *arguments], timeout_s=_TIMEOUT_S, check=False).output


def node_statuses(node: Node) -> list[NodeStatus]:
    """All nodes except deleted ones, in order. Raises ServiceError."""
    rows = _parse_rows(run_unchecked(node, "-X", "nodestatus", "all"))
    if not rows:
        raise ServiceError("cannot get the status of the nodes: 'ctdb -X nodestatus all' prints nothing")
    try:
        return [
            NodeStatus(
                int(row.pop("Node")),
                row.pop("IP"),
                frozenset(name for name, value in row.items() if value == "1"),
                row.get("ThisNode") == "Y",
            )
            for row in rows
        ]
    except (KeyError, ValueError) as error:
        raise ServiceError(f"cannot get the status of the nodes: unexpected answer ({error})") from None


def hosted_addresses(node: Node) -> dict[str, str]:
    """The public addresses on this node: address -> interface. Raises ServiceError."""
    rows = _parse_rows(run(node, "-v", "-X", "ip"))
    return {row["Public IP"]: row["ActiveInterfaces"] for row in rows if row.get("ActiveInterfaces")}


def interfaces(node: Node) -> list[str]:
    """The interfaces of this node's public addresses. Raises ServiceError."""
    return sorted(row["Name"] for row in _parse_rows(run(node, "-X", "ifaces")) if row.get("Name"))


def tunable(node: Node, name: str) -> int:
    """A tunable's value. Raises ServiceError."""
    text = run(node, "getvar", name)
    value = text.partition("=")[2].strip()
    if not value.isdecimal():
        raise ServiceError(f"cannot get tunable {name}: the tool prints '{text.strip()}'")
    return int(value)


def persistent_database_names(node: Node) -> list[str]:
    """The names of the persistent databases. Raises ServiceError."""
    return [row["Name"] for row in _parse_rows(run(node, "-X", "getdbmap")) if row.get("Persistent") == "1"]


def _program(node: Node) -> Sequence[str]:
    return through_agent(node.daemon_socket, node.option_list("CTDB", "ctdb"))


def _parse_rows(output: str) -> list[dict[str, str]]:
    """The tool's `|`-separated lines as dictionaries. The first line has the names of the columns."""
    lines = [line[1:].removesuffix("|").split("|") for line in output.splitlines() if line.startswith("|")]
    return [dict(zip(lines[0], line, strict=False)) for line in lines[1:]]
