# SPDX-License-Identifier: GPL-3.0-or-later
"""Turns the /etc/exports of another server into new exports, for either NFS server. This module does no I/O.

No server of the cluster has these lines, so one that is left out would not be served. Each step therefore
collects its obstacles, and the command adds all exports or none.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.admin.nas.file import require_small
from ctdbpy.errors import InvalidArgument
from ctdbpy.nas.adoption.export_adoption import Surroundings
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Export
from ctdbpy.nas.kinds.export.model import CLIENT_OPTIONS
from ctdbpy.servers.facts.directories import at_and_above, normalize, overlaps
from ctdbpy.servers.facts.locations import is_within
from ctdbpy.servers.nfs import nesting
from ctdbpy.servers.nfs.client_rules import Rule, in_force, lift_sec, normalize_clients, normalize_sec, split
from ctdbpy.servers.nfs.servers import exports_file

#: The search ends after so many. Such a file is hardly an /etc/exports.
OBSTACLES_MAX: Final = 50


@dataclass(slots=True)
class Import:
    """The exports of a file.

    Attributes:
        exports, lines: By key.
        obstacles: Each with its line.
        left_out: Options without which clients find the same files with the same rights.
    """

    source: str
    exports: dict[str, Export] = field(default_factory=dict)
    lines: dict[str, int] = field(default_factory=dict)
    obstacles: list[tuple[int, str]] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    left_out: set[str] = field(default_factory=set)

    @property
    def host_names(self) -> list[str]:
        rules = (rule for each in self.exports.values() for rule in each.rules)
        return sorted({each.host for each in rules if each.is_host_name})

    def refuse(self, key: str, reason: object) -> None:
        self.obstacles.append((self.lines.get(key, 0), str(reason)))

    def refusal(self, result: str = "nothing was changed") -> str:
        """The text of the error, with all obstacles."""
        found = sorted(set(self.obstacles))[:OBSTACLES_MAX]
        if len(found) == 1 and found[0][0]:
            line, reason = found[0]
            return f"cannot adopt '{self.source}:{line}', {result}: {reason}"
        reasons = [f"line {line}: {reason}" if line else reason for line, reason in found]
        return "\n  ".join([f"cannot adopt '{self.source}', {result}:", *reasons])

    @contextmanager
    def collecting(self, line: int) -> Iterator[None]:
        """An InvalidArgument of the block becomes an obstacle."""
        try:
            yield
        except InvalidArgument as error:
            self.obstacles.append((line, str(error)))


def parse(text: str, source: str) -> Import:
    """Read a file as exportfs does. Raises InvalidArgument only if it is empty or too large."""
    require_small(len(text), source)
    found = Import(source)
    clients: dict[str, list[Rule]] = {}
    for line in exports_file.lines(text.removeprefix("\ufeff")):
        rules = _read_rules(found, line)
        with found.collecting(line.number):
            path = _read_path(line)
            clients.setdefault(path, []).extend(rules)
            found.lines.setdefault(Export.key_for(path), line.number)
        if len(clients) > Export.LIMIT:
            raise InvalidArgument(f"cannot adopt '{source}': the most is {Export.LIMIT} exports")
        if len(found.obstacles) >= OBSTACLES_MAX:
            break
    if not clients and not found.obstacles:
        raise InvalidArgument(f"cannot adopt '{source}': it has no export")
    for path, rules in clients.items():
        if rules:
            key = Export.key_for(path)
            with found.collecting(found.lines[key]):
                export = _to_export(found, path, rules)
                is_inside = any(each in clients for each in at_and_above(path) if each != path)
                found.exports[key] = replace(export, nested=is_inside)
    _require_one_root(found)
    return found


def fit(found: Import, node: Surroundings) -> None:
    """Adapt the exports to the cluster's server, and find what would give a client other access there."""
    addresses = node["addresses"]
    for key, export in found.exports.items():
        if names := [each.host for each in export.rules if each.is_host_name and not addresses[each.host]]:
            found.refuse(key, f"cannot resolve {', '.join(names)}; add each to the DNS, or write its address")
    _warn_of_outer_clients(found, addresses)
    if not node["is_ganesha"]:
        return
    rows = [each.to_row() for each in found.exports.values()]
    for inner, _, why in nesting.unreachable(rows, addresses):
        found.refuse(
            Export.key_for(inner),
            f"with NFS-Ganesha, {why}; admit them there with 'ro', or move the directory out of it",
        )
    for key, export in list(found.exports.items()):
        for reason in _mount_obstacles(found, export, node):
            found.refuse(key, reason)
        with found.collecting(found.lines[key]):
            found.exports[key] = _for_ganesha(found, export)


def additions(found: Import, document: Document) -> dict[str, Export]:
    """The exports that the cluster lacks. One that would change the access to its own is an obstacle."""
    others = [each for each in document.values(Export) if each.key not in found.lines]
    new = {}
    for key, export in found.exports.items():
        if old := document.find(export):
            if (old.rules, old.v4_root) != (export.rules, export.v4_root):
                found.refuse(key, f"{old} exists, with other rules; remove it, or this line")
        elif other := next((each for each in others if overlaps(each.path, export.path)), None):
            found.refuse(key, f"it overlaps {other}, which the file lacks; see 'ctdbctl export add --nested'")
        else:
            new[key] = export
    return new


# -- the file ------------------------------------------------------------------------------------


def _read_path(line: exports_file.Line) -> str:
    try:
        return normalize(line.path)
    except InvalidArgument as error:
        raise InvalidArgument(
            f"{error}; begin the line with a directory on the cluster file system"
        ) from None


def _read_rules(found: Import, line: exports_file.Line) -> list[Rule]:
    rules, obstacles = line.read()
    found.obstacles += [(line.number, each) for each in obstacles]
    if line.has_empty_prefix:
        found.warnings.append(
            "0.0.0.0/0 admits all IPv4 hosts here; the old server may have admitted none by it"
        )
    valid = []
    for rule in rules:
        if re.fullmatch(r"\[[\da-fA-F]*:[\da-fA-F:]+\](/\d+)?", rule.host):
            why = f"{rule.host!r} admits no host, because brackets make it a pattern; write it without them"
            if all(each.host.startswith("[") for each in rules):
                found.obstacles.append((line.number, why))
            found.warnings.append(why)
            continue
        with found.collecting(line.number):
            if not rule.host.startswith("gss/"):
                normalize_clients([rule.host])
            valid.append(rule)
    return valid


def _to_export(found: Import, path: str, given: list[Rule]) -> Export:
    given, overruled = in_force(_without_gss_hosts(given))
    for rule in overruled:
        found.warnings.append(f"'{rule}' of {path!r} is left out, because an earlier rule overrules it")
    is_root = any(each.further.get("fsid") == "0" for each in given)
    sec, rules = lift_sec(given)
    clients = []
    for rule in rules:
        kept = {name: value for name, value in rule.further.items() if name in CLIENT_OPTIONS}
        found.left_out.update(name for name, value in rule.further.items() - kept.items() if value != "0")
        clients.append(str(replace(rule, further=kept)))
    return Export(path, normalize_clients(clients), privileged_port=True, sec=sec, v4_root=is_root)


def _without_gss_hosts(rules: list[Rule]) -> list[Rule]:
    """The client `gss/krb5` is an old spelling of `*(sec=krb5)`."""
    flavors = [each.host.removeprefix("gss/") for each in rules if each.host.startswith("gss/")]
    if not flavors:
        return rules
    if len(flavors) < len(rules) or any(each.options != rules[0].options for each in rules):
        raise InvalidArgument(
            f"beside other rules, 'gss/{flavors[0]}' gives a host different rights by flavor; "
            "name each host's flavors with 'sec=' instead"
        )
    return [replace(rules[0], host="*", sec=normalize_sec(":".join(flavors)))]


def _require_one_root(found: Import) -> None:
    roots = [each for each in found.exports.values() if each.v4_root]
    for export in roots[1:]:
        found.refuse(
            export.key,
            f"{roots[0].path!r} has 'fsid=0' already; keep it for the one that NFSv4 clients mount as '/'",
        )
        found.exports[export.key] = replace(export, v4_root=False)


# -- the cluster's server ------------------------------------------------------------------------


def _warn_of_outer_clients(found: Import, addresses: nesting.Addresses) -> None:
    """The file does not tell whether the old server hid a nested export by a mount point."""
    rows = {each.path: each.to_row() for each in found.exports.values()}
    for path, inner in rows.items():
        for outer in nesting.around(inner, rows):
            is_wider = _is_writable(outer["clients"]) and not _is_writable(inner["clients"])
            if is_wider or nesting.strangers(outer, inner, addresses):
                found.warnings.append(f"the clients of {outer['path']!r} have their rights in {path!r}, too")


def _is_writable(clients: list[str]) -> bool:
    return any("(rw" in each for each in clients)


def _mount_obstacles(found: Import, export: Export, node: Surroundings) -> Iterator[str]:
    """Whatever `crossmnt` says, the FSAL VFS enters the file systems below an export, and no other does."""
    own = next((each for each in at_and_above(export.path) if each in node["mount_points"]), "")
    enters = own not in node["direct"]
    wanted = {"crossmnt" in each.further for each in export.rules}
    for mount_point in node["mount_points"]:
        if mount_point == export.path or not is_within(mount_point, export.path):
            continue
        if inner := found.exports.get(Export.key_for(mount_point)):
            is_shown = bool(nesting.strangers(export.to_row(), inner.to_row(), node["addresses"]))
        else:
            is_shown = enters
            if True in wanted and not enters:
                yield f"NFS-Ganesha cannot follow 'crossmnt' into {mount_point!r}; export that one, too"
        if is_shown and False in wanted:
            yield f"NFS-Ganesha cannot hide the file system at {mount_point!r}; add 'crossmnt', or unmount it"


def _for_ganesha(found: Import, export: Export) -> Export:
    clients = []
    for host, options in map(split, export.clients):
        rule = Rule(host).with_options(options)
        if rule.is_pattern and not re.search("[A-Za-z]", host):
            raise InvalidArgument(
                f"NFS-Ganesha would match {host!r} with addresses, too; write a network or '*'"
            )
        if rule.is_pattern:
            # It minds the case, and resolvers answer in lower case.
            rule = replace(rule, host=host.lower())
        found.left_out.update(rule.further)
        clients.append(str(replace(rule, further={})))
    return replace(export, clients=normalize_clients(clients))
