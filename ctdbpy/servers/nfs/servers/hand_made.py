# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads NFS-Ganesha's exports by hand exactly, and edits them. This module does no I/O.

Whatever a managed export cannot say is refused by its name, with InvalidArgument.

Source: ganesha-export-config(8).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_network
from itertools import combinations
from typing import Final

from ctdbpy.errors import InvalidArgument
from ctdbpy.servers.nfs.client_rules import Rule, ServedExport, network_for_pattern, parse_id
from ctdbpy.servers.nfs.export_table import FSAL_PARAMETERS, ZERO_ID, Export, from_rules, ganesha_rules
from ctdbpy.servers.nfs.servers import ganesha_syntax
from ctdbpy.servers.nfs.servers.ganesha_syntax import TRUE_WORDS, Block, parse

_MARK: Final = "#adopted by ctdbctl# "
_PORT_MARK: Final = " # for ctdbpy 0.3"
_SQUASHES: Final = {
    **dict.fromkeys(("root", "root_squash", "rootsquash"), "root_squash"),
    **dict.fromkeys(("none", "no_root_squash", "noidsquash"), "no_root_squash"),
    **dict.fromkeys(("all", "all_squash", "allsquash", "all_anonymous", "allanonymous"), "all_squash"),
}
#: Parameters that are options of a rule, with the names of these.
_OPTIONS: Final = {"anonymous_uid": "anonuid", "anonymous_gid": "anongid", "sectype": "sec"}
_RIGHTS: Final = {"access_type": "none", "squash": "root", "privilegedport": "no"} | dict.fromkeys(
    _OPTIONS, ""
)
_SERVER_DEFAULTS: Final = Rule(privileged_port=False, anonuid=parse_id("-2"), anongid=parse_id("-2"))


def read_ganesha(text: str, export_id: int, path: str) -> Export:
    """text: the configuration with its includes. path: where the nodes have the export's files."""
    top = parse(text)
    block, *others = _exports(top, [export_id])
    if others:
        raise InvalidArgument(f"several exports have the id {export_id}")
    if blocks := [each.name for each in block.blocks if each.name not in ("client", "fsal")]:
        raise InvalidArgument(f"it has the block {blocks[0].upper()}")
    clients = _clients(top, block)
    found = from_rules(path, rules := [_rule(*each) for each in clients])
    for one, other in combinations(rules, 2):
        if one.precedence > other.precedence and one.options != other.options and one.may_overlap(other):
            raise InvalidArgument(f"its client {one.host!r} hides {other.host!r}; put that one first")
    found["export_id"], options = export_id, _common_options(clients)
    if fsal := _fsal(block, options.pop("path")):
        found["fsal"] = fsal
    protocols = options.pop("protocols", "")
    if len(versions := [each for each in (3, 4) if str(each) in protocols]) == 1:
        found["versions"] = versions
    elif protocols:
        options["protocols"] = protocols
    if versions == [3] and "pseudo" in options and "4" not in block.values.get("protocols", "4"):
        options["protocols"] = "3"  # Only the export's own parameter keeps it out of the NFSv4 tree.
    if export_id == 0:
        if options.get("pseudo") != "/" or "4" not in block.values.get("protocols", ""):
            raise InvalidArgument("the server takes the id 0 only with 'Pseudo = /' and 4 in 'Protocols'")
        options[ZERO_ID] = "0"
    if "manage_gids" in options:
        found["manage_gids"] = options.pop("manage_gids").lower() in TRUE_WORDS
    found["options"] = options
    return found


def served_block(top: Block, block: Block, path: str) -> ServedExport:
    """What the clients of a block EXPORT get. top: the whole configuration."""
    try:
        clients = _clients(top, block)
        rules = tuple(_rule(*each).completed(_SERVER_DEFAULTS) for each in clients)
    except InvalidArgument as error:
        return ServedExport(path, (), str(error))
    manages_gids = {_manages_gids(_defaults(top) | values) for _, values in clients}
    doubt = "its clients differ in 'Manage_Gids'" if len(manages_gids) > 1 else ""
    return ServedExport(path, rules, doubt, any(manages_gids))


def served_managed(top: Block, export: Export) -> ServedExport:
    """What the clients of a managed export get with the defaults of this configuration."""
    values = _RIGHTS | _defaults(top) | {"access_type": "ro", "squash": "root"}
    try:
        defaults = _rule("*", values).completed(_SERVER_DEFAULTS)
    except InvalidArgument as error:
        return ServedExport(export["path"], (), f"EXPORT_DEFAULTS: {error}")
    rules = tuple(each.completed(defaults) for each in ganesha_rules(export))
    return ServedExport(export["path"], rules, "", export.get("manage_gids", _manages_gids(values)))


def retire_ganesha(text: str, export_ids: Collection[int]) -> str:
    for each in reversed([*_exports(parse(text), export_ids)]):
        start, end = each.start, each.end
        text = f"{text[:start]}{commented(text[start:end])}\n{text[end:]}"
    return text


def restore_ports(text: str) -> str:
    """Take back the edits that release 0.4 or 0.5 has made when it gave way to 0.3."""
    added = r"(?:\nEXPORT_DEFAULTS \{ PrivilegedPort = true; \}| PrivilegedPort = \w+;)"
    return re.sub(rf"(?:{added}{_PORT_MARK}|true{_PORT_MARK}, was (\S+))\r?\n", r"\1", text)


def commented(text: str) -> str:
    return _MARK + text.replace("\n", f"\n{_MARK}")


def _defaults(top: Block) -> dict[str, str]:
    return {name: value for each in top.named("export_defaults") for name, value in each.values.items()}


def _manages_gids(values: Mapping[str, str]) -> bool:
    return values.get("manage_gids", "").lower() in TRUE_WORDS


def _clients(top: Block, export: Block) -> list[tuple[str, dict[str, str]]]:
    """The hosts of an export in their order, each with its own parameters and those that it inherits."""
    if any(each.blocks for each in top.named("export_defaults")):
        raise InvalidArgument("EXPORT_DEFAULTS has clients of its own")
    inherited = _defaults(top)
    own = {name: inherited.get(name, default) for name, default in _RIGHTS.items()} | export.values
    found = []
    for block in export.named("client"):
        for word in block.values.get("clients", "").split(","):
            found.append((_host(word), own | block.values))
            if _host(word) == "*":
                return found
    if own["access_type"].lower() != "none":
        found.append(("*", own))
    return found


def _host(word: str) -> str:
    """A client of NFS-Ganesha in the spelling of /etc/exports."""
    if word == "0.0.0.0":
        return "*"
    if word.endswith("/0") or re.fullmatch(r"\d[\d.-]*[A-Za-z][\w.-]*|.*/\d+\..*", word):
        raise InvalidArgument(f"not each NFS-Ganesha can parse its client {word!r}; write '*' or addresses")
    # Unlike the kernel's server, it compares a pattern with the client's address, too.
    word = network_for_pattern(word) or word
    if "/" in word:
        with suppress(ValueError):
            return str(ip_network(word, strict=False))
    return word.replace("[!", "[^")


def _rule(host: str, values: Mapping[str, str]) -> Rule:
    access, squash = values["access_type"], values["squash"]
    if access.lower() not in ("ro", "rw") or squash.lower() not in _SQUASHES:
        raise InvalidArgument(f"its client {host!r} has 'Access_Type = {access}' with 'Squash = {squash}'")
    if set(values["sectype"].lower().split(",")) == {"none", "sys"}:  # The server's own default.
        values = {**values, "sectype": ""}
    options = [access.lower(), _SQUASHES[squash.lower()]]
    options += [f"{new}={values[old].replace(',', ':')}" for old, new in _OPTIONS.items() if values[old]]
    return Rule(host, privileged_port=values["privilegedport"].lower() in TRUE_WORDS).with_options(
        ",".join(options)
    )


def _common_options(clients: list[tuple[str, dict[str, str]]]) -> dict[str, str]:
    """The parameters that no rule has. All clients need the same."""
    skipped = (*_RIGHTS, "clients", "export_id", "attr_expiration_time")
    (first, options), *others = (
        (host, {name: value for name, value in values.items() if name not in skipped})
        for host, values in clients
    )
    for host, own in others:
        if differing := _folded(own) ^ _folded(options):
            raise InvalidArgument(f"its clients {first!r} and {host!r} differ in {min(differing)[0]!r}")
    return options


def _folded(options: Mapping[str, str]) -> set[tuple[str, str]]:
    return {(name, value.lower()) for name, value in options.items()}


def _exports(top: Block, export_ids: Collection[int]) -> Iterator[Block]:
    for each in top.named("export"):
        if ganesha_syntax.export_id(each) in export_ids:
            yield each


def _fsal(export: Block, inner_path: str) -> dict[str, str]:
    """Empty for the FSAL VFS."""
    values = {name: value for each in export.named("fsal") for name, value in each.values.items()}
    kind, spelled = values.pop("name", "").upper(), {each.lower(): each for each in FSAL_PARAMETERS}
    if kind not in ("VFS", "CEPH") or any(each.blocks for each in export.named("fsal")):
        raise InvalidArgument(f"it has the FSAL {kind!r}")
    if other := [name for name in values if kind == "VFS" or name not in spelled]:
        raise InvalidArgument(f"its FSAL has {other[0]!r}")
    return (
        {}
        if kind == "VFS"
        else {"Name": kind, "Path": inner_path} | {spelled[n]: v for n, v in values.items()}
    )
