# SPDX-License-Identifier: GPL-3.0-or-later
"""The logs of the nodes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.commands.answers import Answer, format_timestamp
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.targets import resolve_node
from ctdbpy.diagnosis.logs import excerpt
from ctdbpy.diagnosis.subject import READ_LOG
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node_actions import ask_nodes, require_all

#: The node ends its search sooner, unless its disk hangs.
_TIMEOUT_S: Final = 9.0


@dataclass(frozen=True, slots=True)
class LogLine(Answer):
    """One message of a log. Its text may have several lines.

    Attributes:
        level: `ERROR`, `WARNING`, `NOTICE`, `INFO` or `DEBUG`. Empty if the log does not say.
    """

    at: str | None
    level: str
    text: str


@dataclass(frozen=True, slots=True)
class Log(Answer):
    """The end of a log, the oldest line first. Secrets are masked.

    Attributes:
        location: `file:PATH`, or `syslog` or `unit:NAME` for the journal.
        warnings: Why lines may be missing.
    """

    node: int
    location: str
    lines: tuple[LogLine, ...]
    warnings: tuple[str, ...] = ()
    name: str | None = None


@command("Logs", Role.VIEW)
def read(
    cluster: Cluster,
    *,
    node: int | None = None,
    source: str = "daemon",
    lines: int = 200,
    level: str = "",
    text: str = "",
) -> Log:
    """Show the newest lines of a node's log. The node may be unhealthy, stopped or without a quorum.

    Args:
        node: The node whose log is read. Default: this node.
        source: `daemon` (with its agent and event scripts), `api` (with the web UI), `samba` or `winbind`.
        lines: How many lines, at most 2000.
        level: Only lines of this level or a more severe one: ERROR, WARNING, NOTICE, INFO or DEBUG.
        text: Only lines with this text, in upper or lower case.
    """
    level = level.upper()
    excerpt.check(source, lines, level, text)
    pnn = resolve_node(cluster.connection, node)
    arguments = {"source": source, "lines": lines, "level": level, "text": text}
    results = require_all(ask_nodes(cluster.connection, [pnn], READ_LOG.name, arguments, _TIMEOUT_S))
    found = typed_json.decoder(excerpt.Excerpt)(results[pnn])
    shown = tuple(
        LogLine(None if time_s is None else format_timestamp(round(time_s * 1e6)), severity, message)
        for time_s, severity, message in found.lines
    )
    return Log(pnn, found.location, shown, (found.warning,) if found.warning else ())
