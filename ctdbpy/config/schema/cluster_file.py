# SPDX-License-Identifier: GPL-3.0-or-later
"""The contents of cluster.yaml: one file for the whole cluster, the same on every node.

These classes hold the settings as written. `cluster_settings` works out what they mean for one node.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.config.schema.fence_devices import FenceLevels
from ctdbpy.config.schema.nodes import DELETED_ADDRESS, ConfiguredNode

#: Stands for all event scripts in `ScriptOption.script`.
EVERY_SCRIPT: Final = "all"


@dataclass(frozen=True, slots=True)
class RawSetting:
    """A setting as written in the file, with its line number."""

    section: str
    option: str
    text: str
    line: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class ClusterNode:
    """A node. Its own `settings` and `tunables` override those for all nodes."""

    number: int
    address: str
    name: str = ""
    deleted: bool = False
    settings: tuple[RawSetting, ...] = ()
    tunables: tuple[tuple[str, int], ...] = ()
    #: Its fence devices, in the order in which they are tried.
    fences: FenceLevels = ()
    site: str = ""
    line: int = field(default=0, compare=False)

    @property
    def second_address(self) -> str:
        """As written, "" for none."""
        return next((each.text for each in self.settings if each.option == "second address"), "")

    def with_second_address(self, address: str) -> ClusterNode:
        """This node with that setting, or without it for ""."""
        others = tuple(each for each in self.settings if each.option != "second address")
        added = (RawSetting("cluster", "second address", address),) if address else ()
        return replace(self, settings=others + added)

    @property
    def title(self) -> str:
        """The node's number and name for messages."""
        return f"node {self.number}" + (f" '{self.name}'" if self.name else "")


@dataclass(frozen=True, slots=True)
class ClusterAddress:
    """A public address. `nodes` are the numbers of the nodes that may host it, None for all.

    home: The node on which the deterministic allocation places it. site: If it belongs to one, only nodes of
    this site are among `nodes`.
    """

    address: str
    prefix: int
    interfaces: tuple[str, ...]
    nodes: frozenset[int] | None = None
    home: int | None = None
    site: str = ""
    line: int = field(default=0, compare=False)

    def is_for(self, number: int) -> bool:
        """True if this node may host the address."""
        return self.nodes is None or number in self.nodes


@dataclass(frozen=True, slots=True)
class ScriptOption:
    """A variable for one event script, or for all (EVERY_SCRIPT)."""

    script: str
    name: str
    value: str
    line: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class IgnoredEntry:
    """An entry below `optional` that this release does not know.

    keys: Those that lead to it from `optional`. value: As YAML on one line.
    """

    keys: tuple[str, ...]
    value: str
    line: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class ClusterFile:
    """The whole file. `source` is its name in errors, `digest` identifies its `text`.

    main_site: As written; "" if the file does not name it.
    optional: The names of those `settings` and `tunables` that stand below `optional`.
    ignored: The other entries there.
    below_minimum: A message for each tunable that is ignored because its value is too low.
    """

    source: str
    nodes: tuple[ClusterNode, ...]
    addresses: tuple[ClusterAddress, ...] = ()
    settings: tuple[RawSetting, ...] = ()
    tunables: tuple[tuple[str, int], ...] = ()
    services: tuple[ScriptOption, ...] = ()
    main_site: str = ""
    optional: frozenset[str] = frozenset()
    ignored: tuple[IgnoredEntry, ...] = ()
    digest: str = field(default="", compare=False)
    text: str = field(default="", compare=False, repr=False)
    below_minimum: tuple[str, ...] = field(default=(), compare=False)

    @property
    def lock(self) -> str:
        """The cluster lock as written, "" for none."""
        return next((each.text for each in self.settings if each.option == "cluster lock"), "")

    @property
    def arbiter(self) -> str:
        """The arbiter as written, "" for none."""
        return next((each.text for each in self.settings if each.option == "arbiter"), "")

    @property
    def lacks_tie_breaker(self) -> bool:
        """True if `auto` would leave two nodes without a quorum, or with one that watchdogs cannot use."""
        entries = [*self.settings, *(each for node in self.nodes for each in node.settings)]
        is_chosen = any(each.option == "quorum" and each.text.lower() != "auto" for each in entries)
        has_watchdog = any(each.option == "watchdog" for each in entries)
        return not (is_chosen or self.arbiter) and (has_watchdog or not self.lock)

    @property
    def effective_main_site(self) -> str:
        """The main site, "" if nodes have none. Unless the file names it, it is that of the first node."""
        live = sorted((node for node in self.nodes if not node.deleted), key=lambda node: node.number)
        return self.main_site or next((node.site for node in live if node.site), "")

    def at_site(self, site: str) -> frozenset[int]:
        """The numbers of the nodes at this site."""
        return frozenset(node.number for node in self.nodes if node.site == site and not node.deleted)

    def node_addresses(self) -> tuple[ConfiguredNode, ...]:
        """The nodes by number, as in a nodes file. Missing numbers become deleted nodes."""
        by_number = {node.number: node for node in self.nodes}
        main = self.effective_main_site
        return tuple(_address(number, by_number.get(number), main) for number in range(max(by_number) + 1))

    def node(self, number: int) -> ClusterNode | None:
        """The node with this number, None if there is none or it is deleted."""
        found = (node for node in self.nodes if node.number == number and not node.deleted)
        return next(found, None)


def _address(number: int, node: ClusterNode | None, main_site: str) -> ConfiguredNode:
    if node is None or node.deleted:
        return ConfiguredNode(number, DELETED_ADDRESS, deleted=True, line=node.line if node else 0)
    return ConfiguredNode(
        number,
        node.address,
        line=node.line,
        name=node.name,
        site=node.site,
        is_remote=node.site != main_site,
    )
