# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads all of upstream's files. An error in one line does not hide errors in others."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ctdbpy.config.legacy.home_nodes import load_home_nodes
from ctdbpy.config.legacy.old_variables import old_file_warnings
from ctdbpy.config.legacy.tunables_file import load_tunables
from ctdbpy.config.parsing.files import read_text
from ctdbpy.config.parsing.notes import Ignored
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.nodes import (
    ConfiguredNode,
    address_not_listed,
    nodes_file_warnings,
    parse_nodes_leniently,
    read_nodes_text,
)
from ctdbpy.config.schema.public_addresses import (
    ConfiguredAddress,
    label_warnings,
    parse_addresses_leniently,
    trailing_text_warnings,
)
from ctdbpy.config.schema.settings import Settings, load_settings_leniently, option_location
from ctdbpy.errors import ConfigError


class UpstreamFiles:
    """The values of the valid lines. A daemon must not use it if there are `errors`."""

    def __init__(self, paths: Paths) -> None:
        self.errors: list[str] = []
        self.warnings: list[str] = []
        self.settings = Settings()
        self.nodes: tuple[ConfiguredNode, ...] = ()
        self.public_addresses: tuple[ConfiguredAddress, ...] = ()
        self.homes: dict[str, int] = {}
        self._read_settings(paths)
        self.paths = paths.with_settings(self.settings)
        with self._collect_errors():
            self.warnings += old_file_warnings(self.paths)
        self._read_nodes()
        self._read_public_addresses()
        self.tunables, self.tunable_warnings = load_tunables(paths.tunables, paths.tunables_directory)
        self.warnings += self.tunable_warnings
        self._read_homes()

    def _read_settings(self, paths: Paths) -> None:
        with self._collect_errors():
            self.settings, warnings, errors = load_settings_leniently(paths.conf)
            self.warnings += warnings
            self._add_errors(errors)

    def _read_nodes(self) -> None:
        paths, own = self.paths, self.settings.node_address
        # An invalid line of ctdb.conf may name another nodes file. So a missing one is not reported.
        if self.errors and not os.path.exists(paths.nodes):
            return
        set_by = (
            f"{option_location(paths.conf, 'cluster', 'nodes list')}: " if self.settings.nodes_list else ""
        )
        with self._collect_errors(set_by):
            self.nodes, errors = parse_nodes_leniently(read_nodes_text(paths.nodes), paths.nodes)
            self.warnings += nodes_file_warnings(self.nodes, paths.nodes)
            if errors:
                self._add_errors(set_by + errors)
            elif own is not None and all(own != node.address for node in self.nodes):
                where = option_location(paths.conf, "cluster", "node address")
                self._add_errors(f"{where}: {address_not_listed(own, self.nodes)}")

    def _read_public_addresses(self) -> None:
        path = self.paths.public_addresses
        with self._collect_errors():
            self.public_addresses, errors = parse_addresses_leniently(read_text(path) or "", str(path))
            self._add_errors(errors)
        self.errors += private_address_conflicts(self.nodes, self.public_addresses, path)
        self.warnings += trailing_text_warnings(self.public_addresses, str(path))
        self.warnings += label_warnings(self.public_addresses, str(path))

    def _read_homes(self) -> None:
        try:
            self.homes = load_home_nodes(self.paths.home_nodes)
        except ConfigError as error:
            self.warnings += (
                Ignored(f"{line}; the whole file is ignored") for line in str(error).split("\n")
            )

    def _add_errors(self, errors: str) -> None:
        self.errors += [line for line in errors.split("\n") if line and line not in self.errors]

    @contextmanager
    def _collect_errors(self, prefix: str = "") -> Iterator[None]:
        """Record that a file cannot be read at all, and continue with the next one."""
        try:
            yield
        except ConfigError as error:
            self._add_errors(f"{prefix}{error}")


def private_address_conflicts(
    nodes: tuple[ConfiguredNode, ...], public: tuple[ConfiguredAddress, ...], source: Path
) -> list[str]:
    """Errors for public addresses that are also private ones. If one moved, a node would lose its links."""
    private = {node.address: node.pnn for node in nodes if not node.deleted}
    return [
        f"{source}:{one.line}: cannot use public address '{one.address}': it is the private address of node "
        f"{private[one.address]}; remove it from the public_addresses file"
        for one in public
        if one.address in private
    ]
