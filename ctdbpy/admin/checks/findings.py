# SPDX-License-Identifier: GPL-3.0-or-later
"""The result of every check: a finding."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from enum import IntEnum, StrEnum

from ctdbpy.client.names import format_pnns


class Level(IntEnum):
    """Severity. OK: only a note. WARNING: needs attention. ERROR: an outage, or a wrong configuration."""

    OK = 0
    WARNING = 1
    ERROR = 2


class Cause(StrEnum):
    """The subject of a finding, as one word for programs. Each problem has an alert in etc/prometheus."""

    NO_SERVICE = "no_service"
    ADDRESS_UNSERVED = "address_unserved"
    NO_HEALTHY_NODE = "no_healthy_node"
    NODE_SUSPENDED = "node_suspended"
    NODE_DISCONNECTED = "node_disconnected"
    NODE_BANNED = "node_banned"
    NODE_STOPPED = "node_stopped"
    NODE_DISABLED = "node_disabled"
    NODE_UNHEALTHY = "node_unhealthy"
    DATABASE_DAMAGED = "database_damaged"
    TROUBLE = "trouble"
    #: Clients cannot work although the nodes serve, as event scripts report.
    STORAGE = "storage"
    DOMAIN = "domain"
    SCRIPT = "script"
    #: Not a problem: a node is out of service as planned.
    MAINTENANCE = "maintenance"


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem that an administrator should know, how to repair it, and the node or address concerned."""

    level: Level
    cause: Cause
    text: str
    repair: str = ""
    node: int | None = None
    address: str | None = None
    #: When it began, in microseconds since 1970, if that is known.
    since_us: int | None = None
    #: All nodes that report it.
    reporters: tuple[int, ...] = ()
    #: The cluster still serves, but not for all clients or all their work.
    is_partial: bool = False

    def __str__(self) -> str:
        return f"{self.text}; {self.repair}" if self.repair else self.text

    def as_data(self) -> dict[str, str]:
        """The finding as `config check` shows it."""
        return {"level": self.level.name.lower(), "text": str(self)}


def error(text: str, repair: str = "") -> Finding:
    return Finding(Level.ERROR, Cause.TROUBLE, text, repair)


def warning(text: str, repair: str = "") -> Finding:
    return Finding(Level.WARNING, Cause.TROUBLE, text, repair)


def note(text: str) -> Finding:
    return Finding(Level.OK, Cause.TROUBLE, text)


def from_daemon_warning(text: str) -> Finding:
    """The daemon only warns about a line that it ignores. For a check, that is an error."""
    return error(text) if " is ignored" in text else warning(text)


def format_nodes(pnns: Collection[int]) -> str:
    return f"{'node' if len(pnns) == 1 else 'nodes'} {format_pnns(pnns)}"
