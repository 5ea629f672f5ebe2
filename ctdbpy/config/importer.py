# SPDX-License-Identifier: GPL-3.0-or-later
"""Converts upstream's files of one or more nodes to one cluster file with the same meaning."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, TypeVar

from ctdbpy.config.cluster_settings import tunables_for
from ctdbpy.config.configuration import Configuration, load_files
from ctdbpy.config.facts import format_setting
from ctdbpy.config.legacy.home_nodes import home_node_warnings
from ctdbpy.config.legacy.old_variables import OldVariables, read_old_variables
from ctdbpy.config.legacy.script_options import option_files, parse_script_options
from ctdbpy.config.legacy.tunables_file import OBSOLETE
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.values import QuorumSetting
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import (
    EVERY_SCRIPT,
    ClusterAddress,
    ClusterFile,
    ClusterNode,
    RawSetting,
    ScriptOption,
)
from ctdbpy.config.schema.settings import Settings
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.config.yaml.reader import MISPLACED_SETTINGS, TOP_LEVEL_SETTINGS
from ctdbpy.errors import ConfigError
from ctdbpy.wire.tunables import OWN_TUNABLES, PAUSE_TOLERANCE_MAX_S, TUNABLES, Tunables

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")

#: Settings that name a script in the configuration directory. Only the file name is imported.
_SCRIPTS: Final = ("lock_debug_script", "event_debug_script")
_LINE_REFERENCE: Final = re.compile(r":\d+'?: ")


@dataclass(frozen=True, slots=True)
class ImportResult:
    """The resulting cluster file, and notes for the administrator."""

    file: ClusterFile
    notes: tuple[str, ...]

    @property
    def skipped(self) -> tuple[str, ...]:
        """Notes about lines that were not imported although they may have had an effect."""
        return tuple(
            note
            for note in self.notes
            if (" is ignored" in note or " and ignores '" in note) and OBSOLETE not in note
        )


def import_files(paths: Paths, source: str) -> ImportResult:
    """Convert the files of this node, for all nodes. Raises ConfigError if something cannot be imported."""
    return _convert({None: paths}, source, None)


def import_nodes(
    directories: Mapping[int | None, Paths], source: str, base: Path | None = None
) -> ImportResult:
    """Convert the files of several nodes. Their keepalive timeout for ctdbd becomes PauseTolerance.

    directories: The files of each node by its number. The key None stands for files that apply to all nodes.
    base: The value of $CTDB_BASE in the files, if the directories are copies.

    Raises ConfigError if the files have errors, cannot be imported or belong to different clusters.
    """
    imported = _convert(directories, source, base)
    file = imported.file
    tunables = [tunables_for(file, node) for node in file.nodes if not node.deleted]
    seconds = max(map(keepalive_tolerance_s, tunables), default=0)
    if not seconds:
        return imported
    note = (
        f"KeepaliveInterval and KeepaliveLimit are carried over as 'PauseTolerance: {seconds}': shorter "
        "pauses cause no failover, and that of a dead host takes as long; lower it for a faster failover"
    )
    file = replace(file, tunables=(("PauseTolerance", seconds), *file.tunables))
    return ImportResult(file, (*imported.notes, note))


def keepalive_tolerance_s(tunables: Tunables) -> int:
    """The PauseTolerance that changed keepalive tunables ask for.

    0 if they are not changed, or if an administrator has set how long ctdbpy's heartbeats may be missing.
    """

    def is_changed(*names: str) -> bool:
        return any(tunables.get(name) != Tunables().get(name) for name in names)

    if not is_changed("KeepaliveInterval", "KeepaliveLimit"):
        return 0
    if is_changed("PauseTolerance", "HeartbeatInterval", "HeartbeatLimit"):
        return 0
    return min(tunables.keepalive_interval * tunables.keepalive_limit, PAUSE_TOLERANCE_MAX_S)


def _convert(directories: Mapping[int | None, Paths], source: str, base: Path | None) -> ImportResult:
    old = {number: read_old_variables(paths, base or paths.etc) for number, paths in directories.items()}
    configurations = {number: _load(paths, old[number]) for number, paths in directories.items()}
    first = next(iter(configurations.values()))
    listed = first.nodes
    for number, each in configurations.items():
        if each.nodes != listed:
            raise ConfigError(f"cannot import the nodes: the list of node {number} differs from the others")
    live = {node.pnn for node in listed if not node.deleted}
    if None not in configurations and live != configurations.keys():
        numbers = ", ".join(map(str, sorted(number for number in configurations if number is not None)))
        raise ConfigError(
            f"cannot import nodes {numbers}: the nodes files list {', '.join(map(str, sorted(live)))}; "
            "give the directory of each"
        )
    settings, own_settings = _split_common(
        {number: dict(_settings(each)) for number, each in configurations.items()}
    )
    for number, own in own_settings.items():
        for (section, option), value in own.items():
            if option in TOP_LEVEL_SETTINGS:
                raise ConfigError(
                    f"cannot import '[{section}] {option}': it is '{value}' on node {number} and not on "
                    "others; make it the same on all nodes first"
                )
    tunables, own_tunables = _split_common(
        {number: dict(_tunables(each)) for number, each in configurations.items()}
    )
    services, own_services = _split_common(
        {
            number: dict(_services(paths, old[number], base or paths.etc))
            for number, paths in directories.items()
        }
    )
    different = next((number for number, options in own_services.items() if options), None)
    if different is not None:
        script, name = next(iter(own_services[different]))
        raise ConfigError(
            f"cannot import the script options: '{name}' of '{script}' differs on node {different}; "
            "script options are the same on all nodes"
        )
    file = ClusterFile(
        source=source,
        nodes=tuple(
            ClusterNode(
                node.pnn,
                node.address,
                deleted=node.deleted,
                settings=_raw_settings(own_settings.get(node.pnn, {})),
                tunables=tuple(own_tunables.get(node.pnn, {}).items()),
            )
            for node in listed
        ),
        addresses=tuple(_addresses(configurations, live)),
        settings=_raw_settings(settings),
        tunables=tuple(tunables.items()),
        services=tuple(ScriptOption(script, name, value) for (script, name), value in services.items()),
    )
    return ImportResult(file, tuple(dict.fromkeys((*_old_notes(old), *_notes(configurations, directories)))))


def _load(paths: Paths, old: OldVariables) -> Configuration:
    """Load the current files of a node, and add the values from files of before Samba 4.9."""
    configuration = load_files(replace(paths, nodes=old.nodes or paths.nodes))
    settings, tunables = old.merge_into(configuration.settings, configuration.tunables)
    warnings = configuration.warnings
    if old.files:
        # The old values are imported here. So only warnings about lines of the other files still hold.
        warnings = tuple(text for text in warnings if _LINE_REFERENCE.search(text))
    return replace(configuration, settings=settings, tunables=tunables, warnings=warnings)


def _old_notes(old: Mapping[int | None, OldVariables]) -> Iterator[str]:
    for each in old.values():
        yield from (f"'{path}' is from before Samba 4.9: its values are imported" for path in each.files)
        yield from each.skipped
        for script in each.scripts:
            yield f"a service was managed: run 'ctdbctl script enable {script}' on each node"


def _split_common(
    by_node: Mapping[int | None, Mapping[_Key, _Value]],
) -> tuple[dict[_Key, _Value], dict[int | None, dict[_Key, _Value]]]:
    """Returns the values that are the same on all nodes, and for each node the others."""
    first = next(iter(by_node.values()))
    common = {
        key: value
        for key, value in first.items()
        if all(key in each and each[key] == value for each in by_node.values())
    }
    own = {
        number: {key: value for key, value in each.items() if key not in common}
        for number, each in by_node.items()
    }
    return common, own


def _settings(configuration: Configuration) -> Iterator[tuple[tuple[str, str], str]]:
    """The settings that differ from their defaults."""
    settings, default = configuration.settings, Settings()
    if settings.lock is not None:
        yield ("cluster", "cluster lock"), settings.lock
    if settings.quorum is not QuorumSetting.AUTO:
        yield ("cluster", "quorum"), settings.quorum.value
    if settings.arbiter is not None:
        yield ("cluster", "arbiter"), settings.arbiter
    for row in SETTINGS:
        value = getattr(settings, row.field)
        if row.option in MISPLACED_SETTINGS or value == getattr(default, row.field):
            continue
        text = value.name if row.field in _SCRIPTS else format_setting(settings, row.field)
        yield (row.section, row.option), text


def _raw_settings(settings: Mapping[tuple[str, str], str]) -> tuple[RawSetting, ...]:
    return tuple(RawSetting(section, option, text) for (section, option), text in settings.items())


def _tunables(configuration: Configuration) -> Iterator[tuple[str, int]]:
    default = Tunables()
    for spec in (*TUNABLES, *OWN_TUNABLES):
        number = configuration.tunables.get(spec.name)
        if not spec.obsolete and number != default.get(spec.name):
            yield spec.name, number


def _addresses(
    configurations: Mapping[int | None, Configuration], live: set[int]
) -> Iterator[ClusterAddress]:
    hosts: dict[tuple[str, int, tuple[str, ...]], set[int]] = {}
    for number, each in configurations.items():
        for one in each.public_addresses:
            numbers = hosts.setdefault((one.address, one.prefix, one.interfaces), set())
            numbers |= live if number is None else {number}
    homes = {address: pnn for each in configurations.values() for address, pnn in each.home_nodes}
    for (address, prefix, interfaces), numbers in hosts.items():
        nodes = None if numbers == live else frozenset(numbers)
        home = homes.get(address)
        yield ClusterAddress(address, prefix, interfaces, nodes, home if home in numbers else None)


def _services(paths: Paths, old: OldVariables, base: Path) -> Iterator[tuple[tuple[str, str], str]]:
    yield from (((EVERY_SCRIPT, name), value) for name, value in old.options.items())
    for script, path in option_files(paths.etc):
        text = read_text(path)
        for _line, name, value in (
            parse_script_options(text, str(path), str(base)) if text is not None else ()
        ):
            yield (script, name), value


def _notes(
    configurations: Mapping[int | None, Configuration], directories: Mapping[int | None, Paths]
) -> Iterator[str]:
    yield from dict.fromkeys(warning for each in configurations.values() for warning in each.warnings)
    addresses = {one.address for each in configurations.values() for one in each.public_addresses}
    for number, each in configurations.items():
        if each.home_nodes:
            nodes = {node.pnn for node in each.nodes if not node.deleted}
            yield from home_node_warnings(directories[number].home_nodes, nodes, addresses)
    for number, each in configurations.items():
        settings = each.settings
        if settings.nodes_list is not None:
            yield (
                f"the nodes were taken from '{settings.nodes_list}'; "
                "from now on, change them in the cluster file"
            )
        if settings.node_address is not None:
            pnn = next(node.pnn for node in each.nodes if node.address == settings.node_address)
            node_file = directories[number].own_node
            yield (
                f"'node address' made this node number {pnn}; if the host has another node's address too, "
                f"write '{pnn}' into '{node_file}'"
            )
    if (
        None in configurations
        and configurations[None].public_addresses
        and len(configurations[None].nodes) > 1
    ):
        yield (
            "the public addresses of this node are used for every node; "
            "if nodes differ, list the nodes of each address, or give every node's directory"
        )


def export_file(configuration: Configuration, paths: Paths) -> ClusterFile:
    """The effective configuration of this node as a cluster file, even if it comes from upstream's files."""
    if configuration.cluster is not None:
        return configuration.cluster
    return import_files(paths, str(paths.cluster)).file
