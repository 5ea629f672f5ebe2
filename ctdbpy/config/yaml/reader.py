# SPDX-License-Identifier: GPL-3.0-or-later
"""Parses cluster.yaml. Reports all errors at once, each with its line."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from ipaddress import ip_address
from typing import Final

from ctdbpy.config.legacy.tunables_file import normalize_tunable, parse_tunable
from ctdbpy.config.parsing.addresses import parse_address, why_not_an_address
from ctdbpy.config.parsing.values import InvalidValue, did_you_mean
from ctdbpy.config.schema.cluster_file import (
    EVERY_SCRIPT,
    ClusterAddress,
    ClusterFile,
    ClusterNode,
    RawSetting,
    ScriptOption,
)
from ctdbpy.config.schema.nodes import DELETED_ADDRESS
from ctdbpy.config.schema.public_addresses import parse_address_with_prefix, why_not_interfaces
from ctdbpy.config.schema.table import SETTINGS
from ctdbpy.config.yaml.fence_reader import FenceReader
from ctdbpy.config.yaml.optional import split_optional
from ctdbpy.config.yaml.parser import Mapping, Tree, parse_yaml
from ctdbpy.config.yaml.tree_reader import TreeReader
from ctdbpy.errors import ConfigError
from ctdbpy.wire.tunables import find_tunable

#: A higher number is probably a typo. Every number up to the highest one takes up space.
NODE_NUMBER_MAX: Final = 1023
#: Settings that have their own key at the top level, by that key.
TOP_LEVEL_SETTINGS: Final = {option: ("cluster", option) for option in ("cluster lock", "quorum", "arbiter")}
#: Settings that are not allowed under 'settings', and what to write instead.
MISPLACED_SETTINGS: Final = {
    "cluster lock": "write 'cluster lock' at the top of the file",
    "recovery lock": "write 'cluster lock' at the top of the file",
    "quorum": "write 'quorum' at the top of the file",
    "arbiter": "write 'arbiter' at the top of the file",
    "nodes list": "list the nodes under 'nodes'",
    "node address": "each node has its address under 'nodes'",
}
#: Length of the digest. It only has to detect accidental differences, not forgeries.
DIGEST_LENGTH: Final = 12
#: Variables that the daemon itself sets for scripts.
RESERVED_VARIABLES: Final = frozenset(
    {"CTDB_BASE", "CTDB_LOGGING", "CTDB_DEBUGLEVEL", "CTDB_INTERACTIVE", "CTDB_SOCKET"}
)

#: Version of the file format. Increase it if an existing key changes its meaning or a new key is required.
VERSION: Final = 1

_TOP_KEYS: Final = (
    "version",
    "nodes",
    "cluster lock",
    "quorum",
    "arbiter",
    "main site",
    "addresses",
    "settings",
    "tunables",
    "services",
    "optional",
)
_NODE_KEYS: Final = ("number", "name", "address", "deleted", "site", "fence", "settings", "tunables")
_ADDRESS_KEYS: Final = ("address", "interfaces", "nodes", "home", "site")
_SECTIONS: Final = tuple(dict.fromkeys(row.section for row in SETTINGS))
_OPTIONS: Final = {
    section: tuple(row.option for row in SETTINGS if row.section == section) for section in _SECTIONS
}
_NAME: Final = re.compile(r"(?=.*[A-Za-z])[A-Za-z0-9]([A-Za-z0-9.-]{0,61}[A-Za-z0-9])?")
_SCRIPT: Final = re.compile(r"[0-9]{2}\.[A-Za-z0-9._-]+")
_VARIABLE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_NUMBER: Final = re.compile(r"[0-9]{1,5}")


def read_cluster(text: str, source: str) -> ClusterFile:
    """Parse a cluster file. Raises ConfigError that lists all invalid lines."""
    file, problems = read_cluster_leniently(text, source)
    if problems:
        raise ConfigError("cannot load the cluster file: " + "\n".join(problems))
    return file


def read_cluster_leniently(text: str, source: str) -> tuple[ClusterFile, list[str]]:
    """Parse the valid parts of a cluster file, and list its invalid lines. Raises ConfigError if not YAML."""
    reader = _Reader(source)
    file = reader.read(_parse(text, source))
    digest = hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()
    return replace(file, digest=digest[:DIGEST_LENGTH], text=text), reader.problems()


@lru_cache(maxsize=1)
def _parse(text: str, source: str) -> Tree:
    """Parse a text only once: several parts of a health check load the file."""
    return parse_yaml(text, source)


class _Reader(TreeReader):
    """Reads the tree once and collects all problems. Invalid entries are missing in the result."""

    def __init__(self, source: str) -> None:
        super().__init__([])
        self._source = source
        #: Set if the file has a newer version. Then it is the only problem: the others may be valid there.
        self._version_error: tuple[int, str] | None = None
        self._below_minimum: list[str] = []

    def read(self, tree: Tree) -> ClusterFile:
        top = self._fields(tree, "the file", _TOP_KEYS)
        self._check_version(top.get("version"))
        nodes = tuple(self._nodes(top.get("nodes"), tree.line))
        self._check_sites(nodes)
        settings = [*self._top_settings(top), *self._settings(top.get("settings"))]
        file = ClusterFile(
            source=self._source,
            nodes=nodes,
            addresses=tuple(self._addresses(top.get("addresses"), nodes)),
            settings=tuple(settings),
            tunables=tuple(self._tunables(top.get("tunables"))),
            services=tuple(self._services(top.get("services"))),
            main_site=self._known_site(top.get("main site"), "main site", nodes),
        )
        if "optional" in top:
            file = self._with_optional(file, top["optional"])
        return replace(file, below_minimum=tuple(self._below_minimum))

    def problems(self) -> list[str]:
        """The problems, sorted by line."""
        problems = self._problems if self._version_error is None else [self._version_error]
        return [f"{self._source}:{line}: {text}" for line, text in sorted(set(problems))]

    def _check_version(self, tree: Tree | None) -> None:
        text = self._text(tree, "version")
        if tree is None or text is None or text == str(VERSION):
            return
        if text.isdecimal() and int(text) > VERSION:
            why = (
                f"the file has version {text}, and this release reads version {VERSION}; upgrade ctdbpy here"
            )
            self._version_error = (tree.line, why)
        else:
            self._add_error(tree.line, f"version '{text}' is not valid: write {VERSION}, or leave it out")

    # -- nodes -------------------------------------------------------------------------------------

    def _nodes(self, tree: Tree | None, line: int) -> Iterator[ClusterNode]:
        seen: dict[str, int] = {}
        found = 0
        for item in self._items(tree, "nodes", "a list of nodes"):
            node = self._node(item)
            if node is None:
                continue
            found += not node.deleted
            self._check_unique(seen, node.line, f"node number {node.number}")
            if node.name:
                self._check_unique(seen, node.line, f"node name '{node.name}'")
            if not node.deleted:
                self._check_unique(seen, node.line, f"address '{node.address}'")
            yield node
        if not found and not self._problems:
            self._add_error(
                tree.line if tree else line,
                "it names no node; list them under 'nodes', each with number and address",
            )

    def _check_sites(self, nodes: tuple[ClusterNode, ...]) -> None:
        """If one node has a site, all need one: otherwise it is unknown which nodes are remote."""
        named = next((node for node in nodes if node.site), None)
        for node in nodes if named is not None else ():
            if not node.site and not node.deleted:
                assert named is not None
                self._add_error(
                    node.line,
                    f"{node.title} has no site, and {named.title} (line {named.line}) has one; "
                    "write 'site:' and its name for every node",
                )

    def _known_site(self, tree: Tree | None, field: str, nodes: tuple[ClusterNode, ...]) -> str:
        text = self._text(tree, field)
        known = {node.site for node in nodes if node.site and not node.deleted}
        if tree is None or text is None or text in known:
            return text or ""
        self._add_error(
            tree.line,
            "no node is at site "
            f"'{text}'{did_you_mean(text, known) or '; each node names its own with site: NAME'}",
        )
        return ""

    def _check_unique(self, seen: dict[str, int], line: int, what: str) -> None:
        if what in seen:
            self._add_error(
                line, f"{what} is used by the node on line {seen[what]} already; each node has its own"
            )
        seen.setdefault(what, line)

    def _node(self, tree: Tree) -> ClusterNode | None:
        fields = self._fields(tree, "a node", _NODE_KEYS)
        if not isinstance(tree, Mapping):
            return None
        number = self._number(fields.get("number"), tree.line)
        name = self._name(fields, "name")
        deleted = self._boolean(fields.get("deleted"), "deleted")
        settings = tuple(self._settings(fields.get("settings")))
        tunables = tuple(self._tunables(fields.get("tunables")))
        site = self._name(fields, "site")
        fences = FenceReader(self._problems).levels(fields.get("fence"))
        address: str | None = DELETED_ADDRESS
        if not deleted:
            address = self._node_address(fields.get("address"), tree.line)
        if number is None or address is None:
            return None
        return ClusterNode(number, address, name, deleted, settings, tunables, fences, site, tree.line)

    def _name(self, fields: dict[str, Tree], key: str) -> str:
        name = self._text(fields.get(key), key) or ""
        if name and _NAME.fullmatch(name) is None:
            self._add_error(
                fields[key].line, f"'{name}' is not a name: letters, digits, '-' and '.', not digits alone"
            )
        return name

    def _number(self, tree: Tree | None, line: int) -> int | None:
        if tree is None:
            self._add_error(
                line, "the node has no number; write 'number: 0' for the first, and never change it"
            )
            return None
        text = self._text(tree, "number")
        if text is None:
            return None
        if _NUMBER.fullmatch(text) is None or int(text) > NODE_NUMBER_MAX:
            self._add_error(
                tree.line, f"'{text}' is not a node number; write one from 0 to {NODE_NUMBER_MAX}"
            )
            return None
        return int(text)

    def _node_address(self, tree: Tree | None, line: int) -> str | None:
        if tree is None:
            self._add_error(line, "the node has no address; write 'address:' and its private address")
            return None
        text = self._text(tree, "address")
        if text is None:
            return None
        address = parse_address(text)
        if address is None:
            self._add_error(tree.line, f"'{text}' is not valid: {why_not_an_address(text)}")
        elif (kind := ip_address(address)).is_unspecified or kind.is_multicast:
            self._add_error(
                tree.line, f"'{text}' is not valid: no host has this address; write the node's own"
            )
        return address

    # -- addresses ---------------------------------------------------------------------------------

    def _addresses(self, tree: Tree | None, nodes: tuple[ClusterNode, ...]) -> Iterator[ClusterAddress]:
        private = {node.address: node for node in nodes if not node.deleted}
        all_nodes = frozenset(node.number for node in nodes if not node.deleted)
        first_lines: dict[tuple[str, int], int] = {}
        for item in self._items(tree, "addresses", "a list of public addresses"):
            address = self._public_address(item, nodes)
            if address is None:
                continue
            owner = private.get(address.address)
            if owner is not None:
                self._add_error(
                    address.line,
                    f"public address '{address.address}' is the private address of {owner.title}; "
                    "remove one of them",
                )
            for number in sorted(all_nodes if address.nodes is None else address.nodes):
                before = first_lines.setdefault((address.address, number), address.line)
                if before != address.line:
                    self._add_error(
                        address.line,
                        f"'{address.address}' is on line {before} already for node {number}; "
                        "a node has each address once",
                    )
                    break
            yield address

    def _public_address(self, tree: Tree, nodes: tuple[ClusterNode, ...]) -> ClusterAddress | None:
        fields = self._fields(tree, "an address", _ADDRESS_KEYS)
        if not isinstance(tree, Mapping):
            return None
        for name in ("address", "interfaces"):
            if name not in fields:
                self._add_error(
                    tree.line, f"'{name}' is missing; write 'address: ADDRESS/BITS' and 'interfaces: [NAME]'"
                )
        text = self._text(fields.get("address"), "address")
        parsed = parse_address_with_prefix(text) if text is not None else None
        if isinstance(parsed, str):
            self._add_error(fields["address"].line, f"'{text}' is not valid: {parsed}")
        interfaces = tuple(self._texts(fields.get("interfaces"), "interfaces"))
        problem = why_not_interfaces(interfaces)
        if "interfaces" in fields and (problem or not interfaces):
            self._add_error(fields["interfaces"].line, problem or "it names no interface; write [NAME]")
            return None
        selected = self._named_nodes(fields.get("nodes"), "nodes", nodes)
        site = self._known_site(fields.get("site"), "site", nodes)
        if site:
            at_site = frozenset(node.number for node in nodes if node.site == site and not node.deleted)
            if selected is not None and not selected <= at_site:
                self._add_error(
                    fields["nodes"].line, f"some of these nodes are not at site '{site}'; name only its own"
                )
            selected = at_site if selected is None else selected & at_site
        homes = self._named_nodes(fields.get("home"), "home", nodes)
        if homes is not None and (len(homes) > 1 or (selected is not None and not homes <= selected)):
            self._add_error(
                fields["home"].line, "an address has only one home, and that node has to be among its 'nodes'"
            )
        if parsed is None or isinstance(parsed, str) or not interfaces:
            return None
        return ClusterAddress(*parsed, interfaces, selected, next(iter(homes or ()), None), site, tree.line)

    def _named_nodes(
        self, tree: Tree | None, field: str, nodes: tuple[ClusterNode, ...]
    ) -> frozenset[int] | None:
        if tree is None:
            return None
        known = {str(node.number): node.number for node in nodes if not node.deleted}
        known |= {node.name: node.number for node in nodes if node.name and not node.deleted}
        selected = set()
        for text in self._texts(tree, field):
            if text in known:
                selected.add(known[text])
            else:
                self._add_error(
                    tree.line,
                    "there is no node "
                    f"'{text}'{did_you_mean(text, known) or '; it needs an entry under nodes'}",
                )
        return frozenset(selected)

    # -- settings, tunables, services ----------------------------------------------------------------

    def _with_optional(self, file: ClusterFile, tree: Tree) -> ClusterFile:
        known, ignored = split_optional(tree)
        fields = self._fields(known, "optional", ("settings", "tunables"))
        settings = tuple(self._settings(fields.get("settings")))
        tunables = tuple(self._tunables(fields.get("tunables")))
        names = {each.option for each in settings} | dict(tunables).keys()
        outside = {each.option for each in file.settings} | dict(file.tunables).keys()
        for name in names & outside:
            self._add_error(tree.line, f"'{name}' is also set outside of 'optional'; remove one of them")
        return replace(
            file,
            settings=file.settings + settings,
            tunables=file.tunables + tunables,
            optional=frozenset(names),
            ignored=tuple(ignored),
        )

    def _top_settings(self, top: dict[str, Tree]) -> Iterator[RawSetting]:
        for name, (section, option) in TOP_LEVEL_SETTINGS.items():
            if name in top and (text := self._text(top[name], name)) is not None:
                yield RawSetting(section, option, text, top[name].line)

    def _settings(self, tree: Tree | None) -> Iterator[RawSetting]:
        for section, options in self._fields(tree, "settings", _SECTIONS).items():
            for option, value in self._fields(options, f"settings of '{section}'", _OPTIONS[section]).items():
                if section == "cluster" and option in MISPLACED_SETTINGS:
                    self._add_error(
                        value.line, f"'{option}' is not allowed here; {MISPLACED_SETTINGS[option]}"
                    )
                elif (text := self._text(value, option)) is not None:
                    yield RawSetting(section, option, text, value.line)

    def _tunables(self, tree: Tree | None) -> Iterator[tuple[str, int]]:
        seen: set[str] = set()
        for key, value in self._pairs(tree, "tunables"):
            text = self._text(value, key.text)
            if text is None:
                continue
            try:
                text = normalize_tunable(key.text, text)
            except InvalidValue as error:
                self._add_error(value.line, f"tunable '{key.text}': '{text}' is not valid: {error}")
                continue
            found, spec = parse_tunable(key.text, text), find_tunable(key.text)
            if spec is not None and spec.least and int(text) < spec.least:
                # Earlier releases had lower minimums, and their files have to load.
                self._below_minimum.append(
                    f"{self._source}:{key.line}: tunable '{key.text}' is ignored: {found}"
                )
            elif isinstance(found, str):
                self._add_error(key.line, f"tunable '{key.text}': {found}")
            elif found[0] in seen:
                self._add_error(key.line, f"tunable '{found[0]}' is there already; remove one of them")
            else:
                seen.add(found[0])
                yield found

    def _services(self, tree: Tree | None) -> Iterator[ScriptOption]:
        for key, options in self._pairs(tree, "services"):
            script = key.text.removesuffix(".script")
            if script != EVERY_SCRIPT and _SCRIPT.fullmatch(script) is None:
                self._add_error(
                    key.line,
                    f"'{script}' is not an event script; write its name, such as '50.samba', or 'all'",
                )
            for name, value in self._pairs(options, f"options of '{script}'"):
                text = self._text(value, name.text, may_be_empty=True)
                if _VARIABLE.fullmatch(name.text) is None:
                    self._add_error(
                        name.line, f"'{name.text}' cannot be a variable: letters, digits and '_' only"
                    )
                elif name.text in RESERVED_VARIABLES:
                    self._add_error(name.line, f"'{name.text}' is set by the daemon; remove the line")
                elif text is not None:
                    yield ScriptOption(script, name.text, text, name.line)
