# SPDX-License-Identifier: GPL-3.0-or-later
"""The files of o2cb, OCFS2's own cluster stack: its settings on this host, and the nodes of its clusters.

Source: o2cb(7) and ocfs2.cluster.conf(5) of ocfs2-tools 1.8.7.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from ctdbpy.config.legacy.script_options import parse_plain_options
from ctdbpy.config.parsing.addresses import parse_address
from ctdbpy.config.parsing.files import read_text
from ctdbpy.errors import ConfigError

CLUSTER_CONF: Final = Path("/etc/ocfs2/cluster.conf")
PORT_DEFAULT: Final = 7777
#: The kernel has one heartbeat block for each number below this.
NODES_MAX: Final = 255
#: A file system stores this many characters of its cluster's name.
NAME_MAX: Final = 16
#: The stack's own name. Others, such as pcmk, have their nodes from another cluster manager.
OWN_STACK: Final = "o2cb"
LOCAL: Final = "local"
GLOBAL: Final = "global"

ENABLED: Final = "O2CB_ENABLED"
STACK: Final = "O2CB_STACK"
CLUSTER: Final = "O2CB_BOOTCLUSTER"
THRESHOLD: Final = "O2CB_HEARTBEAT_THRESHOLD"
#: A node writes its disk heartbeat at this interval.
HEARTBEAT_INTERVAL_S: Final = 2


@dataclass(frozen=True, slots=True)
class NumericSetting:
    """A numeric setting. attribute: its file below the cluster in configfs."""

    variable: str
    title: str
    default: int
    minimum: int
    attribute: str
    meaning: str


#: In the order of the questions of the original init script.
NUMERIC_SETTINGS: Final = (
    NumericSetting(
        THRESHOLD,
        "heartbeat dead threshold",
        31,
        7,
        "heartbeat/dead_threshold",
        "A node is dead after this many heartbeats (2 s each) without a write to the disk.",
    ),
    NumericSetting(
        "O2CB_IDLE_TIMEOUT_MS",
        "network idle timeout in ms",
        30000,
        5000,
        "idle_timeout_ms",
        "A silent connection counts as broken after this time.",
    ),
    NumericSetting(
        "O2CB_KEEPALIVE_DELAY_MS",
        "network keepalive delay in ms",
        2000,
        1000,
        "keepalive_delay_ms",
        "A packet is sent over a connection that was silent for this time.",
    ),
    NumericSetting(
        "O2CB_RECONNECT_DELAY_MS",
        "network reconnect delay in ms",
        2000,
        2000,
        "reconnect_delay_ms",
        "At least this time lies between two attempts to connect.",
    ),
)

_MEANINGS: Final = {
    ENABLED: "'true': bring the cluster online when the host starts.",
    STACK: "The cluster stack: o2cb, or pcmk for Pacemaker.",
    CLUSTER: "The cluster to bring online, from /etc/ocfs2/cluster.conf.",
    **{each.variable: each.meaning for each in NUMERIC_SETTINGS},
}

Settings = Mapping[str, str]


def timeout_for(threshold: int) -> int:
    """After this many seconds without a write to its disk, a node resets itself."""
    return (threshold - 1) * HEARTBEAT_INTERVAL_S


def threshold_for(wait_s: float) -> int:
    """The lowest threshold with which a node survives a disk stall of this length."""
    return int(wait_s // HEARTBEAT_INTERVAL_S) + 2


# -- the settings of this host ------------------------------------------------------------------------


def settings_file(root: Path = Path("/")) -> Path:
    """The file that ocfs2-tools reads on this distribution. It need not exist."""
    debian, others = root / "etc/default/o2cb", root / "etc/sysconfig/o2cb"
    if others.is_file() or (others.parent.is_dir() and not debian.is_file()):
        return others
    return debian


def read_settings(path: Path) -> dict[str, str]:
    """The settings as written, "" for one that is missing. Raises ConfigError."""
    text = read_text(path, any_bytes=True) or ""
    found = {name: value for _line, name, value in parse_plain_options(text, "")}
    return {name: found.get(name, "") for name in _MEANINGS} | {STACK: found.get(STACK) or OWN_STACK}


def effective_value(settings: Settings, number: NumericSetting) -> int:
    """The effective value: the kernel's default, if none is set or if it is not a number."""
    text = settings.get(number.variable, "")
    return int(text) if text.isascii() and text.isdecimal() else number.default


def setting_errors(settings: Settings) -> Iterator[str]:
    """Numbers that the kernel refuses, alone or together."""
    for number in NUMERIC_SETTINGS:
        text = settings[number.variable]
        if text and (not text.isdecimal() or int(text) < number.minimum):
            yield f"{number.variable} is '{text}': write a number from {number.minimum} up"
    idle, keepalive = (effective_value(settings, each) for each in NUMERIC_SETTINGS[1:3])
    if keepalive >= idle:
        yield f"the keepalive delay has to be shorter than the idle timeout of {idle} ms"


def format_settings(old: str, settings: Settings) -> str:
    """The file with new settings. Other lines stay as they are."""
    lines = old.splitlines() or [
        "# Settings of OCFS2's cluster stack o2cb. 'ctdbctl o2cb configure' asks for them."
    ]
    for name, value in settings.items():
        assignment = f"{name}={shlex.quote(value) if value else ''}"
        pattern = re.compile(rf"[ \t]*(?:export[ \t]+)?{name}=.*")
        indexes = [number for number, line in enumerate(lines) if pattern.fullmatch(line)]
        if not indexes:
            lines += ["", f"# {_MEANINGS[name]}", assignment]
        for number in indexes:
            lines[number] = assignment
    return "".join(f"{line}\n" for line in lines)


# -- the nodes of all clusters ------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class StackNode:
    """A node as OCFS2 knows it. Its name has to be its host name, without the domain."""

    number: int
    name: str
    address: str
    port: int = PORT_DEFAULT
    line: int = field(default=0, compare=False)

    def is_host(self, host: str) -> bool:
        """True if the host with this name is the node, by the rule of ocfs2-tools."""
        name, own = self.name.lower(), host.lower()
        return own == name or own.startswith(f"{name}.")


@dataclass(frozen=True, slots=True)
class StackCluster:
    """A cluster in cluster.conf. count: the number of nodes that the file declares, or None.

    regions: the file systems that carry global heartbeats.
    """

    name: str
    nodes: tuple[StackNode, ...] = ()
    mode: str = LOCAL
    regions: tuple[str, ...] = ()
    count: int | None = field(default=None, compare=False)
    line: int = field(default=0, compare=False)


_Stanza = tuple[str, int, dict[str, tuple[str, int]]]


def read_clusters(path: Path = CLUSTER_CONF) -> tuple[StackCluster, ...]:
    """All clusters of the file, none if there is no file. Raises ConfigError with all errors."""
    text = read_text(path)
    return () if text is None else parse_clusters(text, str(path))


def parse_clusters(text: str, source: str) -> tuple[StackCluster, ...]:
    """The clusters of cluster.conf. Raises ConfigError with all errors."""
    problems: list[str] = []
    stanzas = list(_stanzas(text, problems))
    clusters: dict[str, StackCluster] = {}
    for kind, line, fields in stanzas:
        if kind == "cluster" and (name := _text_field(fields, "name", kind, line, problems)):
            count = (
                _number_field(fields, "node_count", line, NODES_MAX, problems)
                if "node_count" in fields
                else None
            )
            mode = fields.get("heartbeat_mode", (LOCAL, 0))[0]
            clusters[name] = StackCluster(name, mode=mode, count=count, line=line)
    for kind, line, fields in stanzas:
        if kind == "cluster" or not (name := _text_field(fields, "cluster", kind, line, problems)):
            continue
        if name not in clusters:
            problems.append(f"{line}: it belongs to cluster '{name}', which the file does not define")
            continue
        found = clusters[name]
        if kind == "heartbeat":
            region = _text_field(fields, "region", kind, line, problems)
            clusters[name] = replace(found, regions=(*found.regions, region))
        elif (node := _parse_node(fields, line, problems)) is not None:
            clusters[name] = replace(found, nodes=(*found.nodes, node))
    if problems:
        raise ConfigError("\n".join(f"{source}:{problem}" for problem in problems))
    return tuple(clusters.values())


def format_clusters(clusters: Iterable[StackCluster]) -> str:
    """The text of cluster.conf, in the order in which ocfs2-tools writes it."""
    clusters = tuple(clusters)
    stanzas: list[tuple[str, dict[str, object]]] = []
    for cluster in clusters:
        fields = {"name": cluster.name, "heartbeat_mode": cluster.mode, "node_count": len(cluster.nodes)}
        stanzas.append(("cluster", fields))
    for cluster in clusters:
        for node in cluster.nodes:
            endpoint = {"ip_port": node.port, "ip_address": node.address, "name": node.name}
            stanzas.append(("node", {"cluster": cluster.name, "number": node.number, **endpoint}))
    for cluster in clusters:
        stanzas += [("heartbeat", {"cluster": cluster.name, "region": each}) for each in cluster.regions]
    return "".join(
        f"{kind}:\n" + "".join(f"\t{name} = {value}\n" for name, value in fields.items()) + "\n"
        for kind, fields in stanzas
    )


def cluster_errors(cluster: StackCluster) -> Iterator[str]:
    """Errors within one cluster, each with its line."""
    if cluster.count is not None and cluster.count != len(cluster.nodes):
        counted = (
            f"node_count is {cluster.count}, but cluster '{cluster.name}' has {len(cluster.nodes)} nodes"
        )
        yield f"{cluster.line}: {counted}"
    seen: dict[tuple[str, object], StackNode] = {}
    for node in cluster.nodes:
        fields = (("number", node.number), ("name", node.name.lower()), ("address", node.address))
        for what, value in fields:
            if (other := seen.setdefault((what, value), node)) is not node:
                yield f"{node.line}: node '{node.name}' has the same {what} as node '{other.name}'"


def _stanzas(text: str, problems: list[str]) -> Iterator[_Stanza]:
    current: _Stanza | None = None
    for number, line in enumerate(text.splitlines(), start=1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        if line[0] not in " \t":
            if current is not None:
                yield current
            current = None
            kind = line.rstrip().removesuffix(":")
            if not line.rstrip().endswith(":") or kind not in ("cluster", "node", "heartbeat"):
                problems.append(
                    f"{number}: write 'cluster:', 'node:' or 'heartbeat:', and a tab before 'NAME = VALUE'"
                )
                continue
            current = (kind, number, {})
            continue
        name, equals, value = (part.strip() for part in line.partition("="))
        if not equals:
            problems.append(f"{number}: '{line.strip()}': write NAME = VALUE")
        elif current is not None:
            current[2][name] = (value, number)
    if current is not None:
        yield current


def _parse_node(fields: dict[str, tuple[str, int]], line: int, problems: list[str]) -> StackNode | None:
    before = len(problems)
    name = _text_field(fields, "name", "node", line, problems)
    address = _text_field(fields, "ip_address", "node", line, problems)
    number = _number_field(fields, "number", line, NODES_MAX - 1, problems)
    port = _number_field(fields, "ip_port", line, 65535, problems)
    if address and (problem := address_problem(address)):
        problems.append(f"{fields['ip_address'][1]}: {problem}")
    return None if len(problems) > before else StackNode(number, name, address, port, line)


def address_problem(text: str) -> str:
    """Why OCFS2 cannot use an address, "" if it can."""
    if parse_address(text) is None or ":" in text:
        return f"'{text}' is not an IPv4 address, and OCFS2 uses no others"
    return ""


def _text_field(
    fields: dict[str, tuple[str, int]], name: str, kind: str, line: int, problems: list[str]
) -> str:
    value = fields.get(name, ("", 0))[0]
    if not value:
        problems.append(f"{line}: this {kind} has no '{name}'")
    return value


def _number_field(
    fields: dict[str, tuple[str, int]], name: str, line: int, maximum: int, problems: list[str]
) -> int:
    text, where = fields.get(name, ("", line))
    if text.isascii() and text.isdecimal() and len(text) < 10 and int(text) <= maximum:
        return int(text)
    problems.append(f"{where}: '{name}' has to be a number up to {maximum}")
    return 0
