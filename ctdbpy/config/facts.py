# SPDX-License-Identifier: GPL-3.0-or-later
"""A configuration as facts, each a name and a text, to compare nodes, or before with after."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from typing import Final
from urllib.parse import quote

from ctdbpy.config.configuration import Configuration
from ctdbpy.config.parsing.loglevels import LOG_LEVELS
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.schema.fence_devices import format_levels
from ctdbpy.config.schema.nodes import ConfiguredNode
from ctdbpy.config.schema.settings import Settings
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.wire.link_security import LinkSecurity
from ctdbpy.wire.tunables import OWN_TUNABLES, TUNABLES

#: Prefixes of the names of facts.
NODE: Final = "node "
ADDRESS: Final = "address "
HOME: Final = "home "
TUNABLE: Final = "tunable "
SERVICE: Final = "service "
FENCE: Final = "fence devices of node "
IGNORED: Final = "unknown optional "
FILES: Final = "configuration"

_LOCK: Final = "[cluster] cluster lock"
QUORUM: Final = "[cluster] quorum"
ARBITER: Final = "[cluster] arbiter"
LOG_LEVEL: Final = "[logging] log level"
#: Tunables that are only read when a database is opened.
READ_AT_OPEN: Final = frozenset({f"{TUNABLE}DatabaseHashSize"})
_LINK_SECURITY: Final = "[cluster] link security"
_PORT: Final = "[cluster] port"
#: Settings without a fact of their own, because another fact includes them.
_COVERED_ELSEWHERE: Final = ("cluster_lock", "recovery_lock", "quorum", "port", "nodes_list", "node_address")
_SHARED: Final = frozenset(f"[{row.section}] {row.option}" for row in SETTINGS if row.must_match)
_DIGEST_LENGTH: Final = 32
_LEVELS: Final = {number: name for name, number in LOG_LEVELS.items()}

Facts = Mapping[str, str]


def facts_of(configuration: Configuration) -> dict[str, str]:
    """All facts that decide how the daemon runs. None contains a line break."""
    settings = configuration.settings
    facts = {
        _LOCK: settings.lock or "none",
        QUORUM: configuration.quorum.value,
        _PORT: str(configuration.port),
    }
    for row in SETTINGS:
        if row.field not in _COVERED_ELSEWHERE:
            facts[f"[{row.section}] {row.option}"] = format_setting(settings, row.field)
    for node in configuration.nodes:
        facts[f"{NODE}{node.pnn}"] = "deleted" if node.deleted else _format_node(node)
    for each in configuration.public_addresses:
        facts[f"{ADDRESS}{each.address}"] = f"/{each.prefix} on {','.join(each.interfaces)}"
    for address, pnn in configuration.home_nodes:
        facts[f"{HOME}{address}"] = str(pnn)
    for spec in (*TUNABLES, *OWN_TUNABLES):
        if not spec.obsolete:
            facts[f"{TUNABLE}{spec.name}"] = str(configuration.tunables.get(spec.name))
    for one in configuration.cluster.nodes if configuration.cluster else ():
        if one.fences and not one.deleted:
            facts[f"{FENCE}{one.number}"] = format_levels(one.fences)
    for option in configuration.script_options or ():
        facts[f"{SERVICE}{option.script} {option.name}"] = option.value
    cluster = configuration.cluster
    for entry in cluster.ignored if cluster else ():
        # The value may be a secret, and a key may have any character.
        name = quote("/".join(entry.keys), safe=" /")
        facts[f"{IGNORED}{name}"] = hashlib.sha256(ascii(entry.value).encode()).hexdigest()[:_DIGEST_LENGTH]
    facts[FILES] = "upstream's files" if cluster is None else file_identity(cluster)
    return facts


def file_identity(file: ClusterFile) -> str:
    """The value of the fact FILES on a node with this cluster file."""
    return f"cluster.yaml {file.digest}"


def _format_node(node: ConfiguredNode) -> str:
    return node.address + (
        f" at {'site' if node.is_remote else 'main site'} {node.site}" if node.site else ""
    )


def format_setting(settings: Settings, field: str) -> str:
    """A setting's value as written in a file, "default" if it is not set."""
    value = getattr(settings, field)
    match value:
        case None:
            return "default"
        case bool():
            return "true" if value else "false"
        case QuorumSetting() | LinkSecurity():
            return str(value.value)
        case int() if field.endswith("log_level"):
            return _LEVELS.get(value, str(value))
        case _:
            return str(value)


def needs_restart(name: str) -> bool:
    """Whether a daemon uses a new value of this fact only after a restart."""
    if name in READ_AT_OPEN:
        return True
    if name in (LOG_LEVEL, _LINK_SECURITY, FILES, QUORUM, ARBITER):
        return False
    return not name.startswith((NODE, ADDRESS, HOME, TUNABLE, SERVICE, FENCE, IGNORED))


def is_shared(name: str) -> bool:
    """True if this fact must be the same on all nodes."""
    return name in _SHARED or name == FILES or name.startswith((NODE, HOME, TUNABLE, FENCE))


def format_facts(facts: Facts) -> str:
    """The facts as text, one on each line, in their order."""
    return "".join(f"{name} = {value}\n" for name, value in facts.items())


def parse_facts(text: str) -> dict[str, str]:
    """Parse the output of `format_facts`."""
    pairs = (line.partition(" = ") for line in text.split("\n") if line)
    return {name: value for name, _equals, value in pairs}


def changes(before: Facts, after: Facts) -> Iterator[tuple[str, str | None, str | None]]:
    """Yield (name, before, after) of each fact that differs. A missing fact is None."""
    for name in (*before, *(name for name in after if name not in before)):
        if before.get(name) != after.get(name):
            yield name, before.get(name), after.get(name)
