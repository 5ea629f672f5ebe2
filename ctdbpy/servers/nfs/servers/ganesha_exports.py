# SPDX-License-Identifier: GPL-3.0-or-later
"""The blocks EXPORT for managed exports, and which changes of them need a restart. This module does no I/O.

Clients of both versions mount an export by its one `Pseudo`. So an export whose NFSv4 path is not its own has
two blocks, with the same clients.

Source: ganesha-export-config(8); conf_lex.l, exports.c and nfs4_pseudo.c of nfs-ganesha 4.3.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby
from typing import Final

from ctdbpy.servers.facts.directories import at_and_above
from ctdbpy.servers.nfs.client_rules import Rule
from ctdbpy.servers.nfs.export_table import (
    GANESHA_OPTIONS,
    HEADER,
    ZERO_ID,
    Export,
    admits_own_node,
    ganesha_rules,
)
from ctdbpy.servers.nfs.nesting import Addresses, second_id
from ctdbpy.servers.nfs.servers.ganesha_syntax import FALSE_WORDS, TRUE_WORDS, export_id, parse

#: Its parser knows no prefix of 0 bits.
_HALVES: Final = {"0.0.0.0/0": ("0.0.0.0/1", "128.0.0.0/1"), "::/0": ("::/1", "8000::/1")}


@dataclass(frozen=True, slots=True)
class ExportBlock:
    """One block of an export. id: the server's. is_v3_only: it has no place in the NFSv4 tree."""

    export: Export
    id: int
    pseudo: str
    is_v3_only: bool = False


def blocks(exports: Iterable[Export]) -> Iterator[ExportBlock]:
    for export in exports:
        number, path = export["export_id"], export.get("mount_path", export["path"])
        if "options" in export:
            options = export["options"]
            yield ExportBlock(export, 0 if ZERO_ID in options else number, options.get("pseudo", ""))
            continue
        # On GlusterFS, NFSv4 clients of two nodes could get the same lock.
        is_gluster = export.get("fsal", {}).get("Name") == "GLUSTER"
        if "v4_path" not in export:
            yield ExportBlock(export, number, path, is_v3_only=is_gluster)
            continue
        yield ExportBlock(_for_v3(export), number, path, is_v3_only=True)
        if export["v4_path"] and not is_gluster:
            yield ExportBlock(export, second_id(number), export["v4_path"])


def format_blocks(
    exports: Iterable[Export], addresses: Addresses, *, default_port: bool | None = None
) -> str:
    """addresses: those of all `unparsable_names`. default_port: for exports without `privileged_port`."""
    text = HEADER
    for block in blocks(exports):
        export = block.export
        lines = [*_place_lines(block), *_default_lines(export, default_port)]
        if block.is_v3_only:
            lines.append("Protocols = 3;")
        lines += [*_client_lines(export, addresses), _fsal_line(export)]
        text += "EXPORT {\n" + "".join(f"    {line}\n" for line in lines) + "}\n"
    return text


def spelled_rules(export: Export) -> list[Rule]:
    """The `ganesha_rules`, with the hosts as the server spells them."""
    found: dict[str, Rule] = {}
    for rule in ganesha_rules(export):
        for host in _HALVES.get(rule.host, [rule.host.replace("[^", "[!")]):
            found.setdefault(host, replace(rule, host=host))
    return list(found.values())


def unparsable_names(export: Export) -> list[str]:
    """The host names that the server takes for numbers or truth values. Quotes do not help."""
    hosts = (each.partition("(")[0] for each in (*export["clients"], *export.get("inherited", ())))
    return list(filter(_is_unparsable, hosts))


def needs_restart(old_text: str, new_text: str) -> bool:
    """Whether a running server cannot go from one configuration to the other.

    It can add and remove the leaves of its NFSv4 tree, but neither the root, nor an export above others.
    """
    old, new = _tree(old_text), _tree(new_text)
    parents = {"/"}
    for pseudo in filter(None, old.values()):
        parents.update(at_and_above(posixpath.dirname(pseudo)))
    for number, pseudo in old.items() ^ new.items():
        has_moved = number in old and number in new
        if has_moved or pseudo in parents:
            return True
    return False


def _for_v3(export: Export) -> Export:
    """Release 15 puts an export into the NFSv4 tree unless each of its clients is limited to NFSv3, too."""
    limited = export.copy()
    limited["versions"] = [3]
    if export.get("versions") == [4]:
        limited["clients"], limited["inherited"] = [], []
    return limited


def _tree(text: str) -> dict[int | None, str]:
    """By id, each export's place in the NFSv4 tree, or ""."""
    found = {}
    for block in parse(text).named("export"):
        pseudo = block.values.get("pseudo", "")
        is_in_tree = pseudo == "/" or (pseudo and "4" in block.values.get("protocols", "4"))
        found[export_id(block)] = posixpath.normpath(pseudo) if is_in_tree else ""
    return found


def _is_unparsable(host: str) -> bool:
    is_number = host[0].isdigit() and any(map(str.isalpha, host)) and Rule(host).is_host_name
    return is_number or host.lower() in (*TRUE_WORDS, *FALSE_WORDS)


def _place_lines(block: ExportBlock) -> Iterator[str]:
    export = block.export
    path = export.get("fsal", {}).get("Path", export["path"])
    if "options" not in export:
        yield f"Export_Id = {block.id}; Filesystem_Id = {block.id}.0;"
        yield f'Path = "{path}"; Pseudo = "{block.pseudo}";'
        return
    yield f'Export_Id = {block.id}; Path = "{path}";'
    options = dict(export["options"])
    if options.get("protocols") == "3" and export.get("versions") != [3]:
        del options["protocols"]  # It has got NFSv4 since its adoption.
    if block.id == 0:
        options.setdefault("protocols", "3,4")  # The server demands that. Its clients have their own.
    for name, value in options.items():
        if name in ("pseudo", "tag"):
            yield f'{name} = "{value}";'
        elif name in GANESHA_OPTIONS and value:
            yield f"{name} = {value};"


def _default_lines(export: Export, default_port: bool | None) -> Iterator[str]:
    squash = "Root_Squash" if export["root_squash"] else "No_Root_Squash"
    yield f"Access_Type = None; Squash = {squash};"
    # With a cached size, a client appends over what a client of another node has written.
    yield "Attr_Expiration_Time = 0;"
    is_privileged = export.get("privileged_port", default_port)
    if is_privileged is not None:
        yield f"PrivilegedPort = {str(is_privileged).lower()};"


def _client_lines(export: Export, addresses: Addresses) -> Iterator[str]:
    if admits_own_node(export):
        # Of the node's own users, only root has such a port.
        rights = "Access_Type = RW; Squash = No_Root_Squash; PrivilegedPort = true;"
        if "versions" in export:
            rights += " Protocols = 3;"
        yield f"CLIENT {{ Clients = 127.0.0.1; {rights} }}"
    # The server tells only the options that a block CLIENT has itself.
    for rights, rules in groupby(spelled_rules(export), partial(_rights, export)):
        hosts: list[str] = []
        for rule in rules:
            hosts += addresses.get(rule.host, ()) if _is_unparsable(rule.host) else [rule.host]
        if hosts:
            yield f"CLIENT {{ Clients = {', '.join(hosts)}; {rights} }}"


def _fsal_line(export: Export) -> str:
    fsal = dict(export.get("fsal") or {"Name": "VFS", "Path": ""})
    name, path = fsal.pop("Name"), fsal.pop("Path")
    if name == "GLUSTER":
        fsal["Volpath"] = path
    parameters = "".join(f' {key} = "{value}";' for key, value in fsal.items())
    return f"FSAL {{ Name = {name};{parameters} }}"


def _rights(export: Export, rule: Rule) -> str:
    values = {
        "Access_Type": "RO" if rule.read_only else "RW",
        "Squash": "All_Squash"
        if rule.all_squash
        else "Root_Squash"
        if rule.root_squash
        else "No_Root_Squash",
        "Anonymous_Uid": rule.anonuid,
        "Anonymous_Gid": rule.anongid,
        "PrivilegedPort": rule.privileged_port,
        "SecType": rule.sec.replace(":", ", ") or None,
        "Protocols": ", ".join(map(str, export.get("versions", ()))) or None,
        "Manage_Gids": export.get("manage_gids"),
    }
    return " ".join(
        f"{name} = {str(value).lower() if isinstance(value, bool) else value};"
        for name, value in values.items()
        if value is not None
    )
