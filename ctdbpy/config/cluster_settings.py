# SPDX-License-Identifier: GPL-3.0-or-later
"""Derives the settings of one node from a cluster file, and finds out which node this host is."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.addresses import is_local_address, parse_address
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.values import (
    InvalidValue,
    ParseContext,
    Value,
    read_command,
    read_directory,
    read_log_location,
    read_script,
)
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode, RawSetting
from ctdbpy.config.schema.public_addresses import ConfiguredAddress
from ctdbpy.config.schema.settings import Settings
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.errors import ConfigError
from ctdbpy.wire.arbiter import split_endpoint
from ctdbpy.wire.tunables import Tunables

_BY_NAME: Final = {(row.section, row.option): row for row in SETTINGS}
#: Values of these kinds can only be checked on the host that they are for.
_HOST_DEPENDENT: Final = (read_command, read_directory, read_script, read_log_location)


def settings_for(file: ClusterFile, node: ClusterNode, etc: Path) -> Settings:
    """The settings for `node`, which is this host. Raises ConfigError that lists all invalid values."""
    problems = [
        problem
        for other in file.nodes
        if other.number != node.number and not other.deleted
        for problem in _parse_settings(file.source, (*file.settings, *other.settings), etc, is_local=False)[1]
    ]
    values, own_problems = _parse_settings(file.source, (*file.settings, *node.settings), etc, is_local=True)
    problems = list(dict.fromkeys((*own_problems, *problems)))
    settings = replace(Settings(), **values, node_address=node.address)  # type: ignore[arg-type]
    if problem := settings.quorum_problem():
        line = next((each.line for each in file.settings if each.option == "quorum"), 1)
        problems.append(f"{file.source}:{line}: quorum: {problem}")
    own_addresses = {each.address for each in file.addresses} | {each.address for each in file.nodes}
    if settings.arbiter and split_endpoint(settings.arbiter)[0] in own_addresses:
        line = next(each.line for each in file.settings if each.option == "arbiter")
        problems.append(f"{file.source}:{line}: arbiter: this is an address of the cluster; use a third host")
    problems += _second_address_problems(file, own_addresses)
    if problems:
        raise ConfigError("cannot load the settings: " + "\n".join(problems))
    return settings


def _second_address_problems(file: ClusterFile, others: set[str]) -> list[str]:
    found = {e.line: "set it for each node" for e in file.settings if e.option == "second address"}
    taken = set(others)
    for node in (each for each in file.nodes if each.second_address and not each.deleted):
        if (address := parse_address(node.second_address) or node.second_address) in taken:
            found[node.line] = f"the file has {address} already; use a fixed address of that host alone"
        elif (":" in address) != (":" in node.address):
            found[node.line] = "it needs the IP version of the node's address"
        taken.add(address)
    return [f"{file.source}:{line}: second address: {text}" for line, text in found.items()]


def tunables_for(file: ClusterFile, node: ClusterNode) -> Tunables:
    """The tunables with which the node starts."""
    tunables = Tunables()
    for name, number in (*file.tunables, *node.tunables):
        tunables = tunables.replaced(name, number)
    return tunables


def public_addresses_for(file: ClusterFile, number: int) -> tuple[ConfiguredAddress, ...]:
    """The public addresses that the node may host."""
    return tuple(
        ConfiguredAddress(each.address, each.prefix, each.interfaces, each.line)
        for each in file.addresses
        if each.is_for(number)
    )


def is_single_server(file: ClusterFile, paths: Paths) -> bool:
    """Whether this is the host's file, `ctdbctl serve` has run here, and there never was a second node."""
    return file.source == str(paths.cluster) and len(file.nodes) == 1 and paths.local_folders.exists()


def own_node(file: ClusterFile, node_file: Path, is_ours: Callable[[str], bool] | None = None) -> ClusterNode:
    """Find out which node this host is.

    It is the node that `node_file` names. Without that file, it is the first node with an address of this
    host. Raises ConfigError if `node_file` names an unknown node, or if this host has none of the addresses.
    """
    nodes = [node for node in file.nodes if not node.deleted]
    named = read_text(node_file)
    if named is not None:
        for node in nodes:
            if named.strip() in (str(node.number), node.name or None):
                return node
        known = ", ".join(node.name or str(node.number) for node in nodes)
        raise ConfigError(
            f"cannot use '{node_file}:1': '{named.strip()}' is not a node of '{file.source}'; write one of "
            f"{known}"
        )
    for node in nodes:
        if (is_ours or is_local_address)(node.address):
            return node
    # A network manager removes the private address while its interface has no carrier.
    for node in nodes:
        if node.second_address and (is_ours or is_local_address)(node.second_address):
            return node
    addresses = ", ".join(f"{node.address} (line {node.line})" for node in nodes)
    raise ConfigError(
        f"cannot find this node in '{file.source}': the host has none of the addresses {addresses}; "
        "check that the private network is up, and that this is the file of this cluster"
    )


def _parse_settings(
    source: str, entries: Iterable[RawSetting], etc: Path, *, is_local: bool
) -> tuple[dict[str, Value], list[str]]:
    """The values by field of `Settings`, and the problems. Later entries win."""
    values: dict[str, Value] = {}
    problems: list[str] = []
    last_entries = {(each.section, each.option): each for each in entries}
    for each in last_entries.values():
        row = _BY_NAME[each.section, each.option]
        if not is_local and row.read in _HOST_DEPENDENT:
            continue
        where = f"{source}:{each.line}: [{row.section}] {row.option}"
        notes: list[str] = []
        try:
            values[row.field] = row.read(row.normalize(each.text), ParseContext(etc, notes.append))
        except InvalidValue as error:
            notes.append(f"'{each.text}' is not valid: {error}")
        problems += [f"{where}: {note}" for note in notes]
    return values, problems
