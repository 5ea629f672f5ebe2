# SPDX-License-Identifier: GPL-3.0-or-later
"""What exports mean for each other: one inside another, and one as the root of NFSv4.

The model is the kernel's server, which needs no help for either. This module does no I/O.

Source: exports(5); auth_authenticate() and v4root_set() of nfs-utils 2.6.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from ctdbpy.servers.facts.directories import at_and_above
from ctdbpy.servers.facts.locations import is_within
from ctdbpy.servers.nfs.client_rules import Rule
from ctdbpy.servers.nfs.export_table import IDS, Export, ganesha_rules, rules_of

#: By host name, its addresses.
Addresses = Mapping[str, Sequence[str]]


def place(exports: list[Export]) -> list[Export]:
    """Add the two fields that depend on the other exports.

    inherited: the rules of the exports around it, for clients that it does not name itself.
    v4_path: what NFSv4 clients mount, if one export is their root. It is empty outside that one.
    """
    by_path = {each["path"]: each for each in exports}
    root = next((each["path"] for each in exports if each.get("v4_root")), "")
    placed = [each.copy() for each in exports]
    for export in placed:
        if "options" in export:
            continue  # It was adopted from this server, and stays as that had it.
        if inherited := _inherited(export, around(export, by_path)):
            export["inherited"] = inherited
        if root:
            export["v4_path"] = v4_path(export["path"], root)
    return placed


def v4_path(path: str, root: str) -> str:
    """Where NFSv4 clients find a directory, or "" if it lies outside their root."""
    if not is_within(path, root):
        return ""
    return path.removeprefix(root) or "/"


def second_id(export_id: int) -> int:
    """The id under which NFS-Ganesha serves an export at its `v4_path`."""
    return IDS[-1] - export_id


def around(export: Export, by_path: Mapping[str, Export]) -> list[Export]:
    """The exports in which this one is nested, from the nearest outwards."""
    _, *parents = at_and_above(export["path"])
    outer = filter(None, map(by_path.get, parents))
    return [each for each in outer if export.get("nested") or each.get("nested")]


def strangers(export: Export, other: Export, addresses: Addresses) -> list[str]:
    """The hosts of an export that the other one is not certain to admit."""
    rules = rules_of(other)
    rules += [Rule(address) for each in rules for address in addresses.get(each.host, ())]

    def is_admitted(host: str) -> bool:
        return any(rule.covers(host) for rule in rules)

    found = []
    for host in (each.host for each in rules_of(export)):
        if not is_admitted(host) and not all(map(is_admitted, addresses.get(host) or [host])):
            found.append(host)
    return found


def unreachable(exports: list[Export], addresses: Addresses) -> Iterator[tuple[str, str, str]]:
    """Nested exports that NFS-Ganesha hides from some of their NFSv4 clients: path, outer path, and why.

    The kernel's server lets such a client pass, unless the outer export is the root.
    """
    by_path = {each["path"]: each for each in exports}
    for export in place(exports):
        outer = around(export, by_path)
        if not outer or "v4_path" in export or export.get("versions") == [3]:
            continue
        path, top = export["path"], outer[-1]["path"]
        if hosts := ", ".join(strangers(export, outer[-1], addresses)):
            yield path, top, f"NFSv4 clients reach {path!r} only through {top!r}, which does not name {hosts}"


def _inherited(export: Export, outer: list[Export]) -> list[str]:
    if not outer:
        return []
    hosts = {each.host.lower() for each in rules_of(export)}
    found = []
    for each in outer:
        for rule in ganesha_rules(each):
            if hosts.isdisjoint(("*", rule.host.lower())):
                hosts.add(rule.host.lower())
                found.append(str(replace(rule, read_only=rule.read_only or export["read_only"], further={})))
    return found
