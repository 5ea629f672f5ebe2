# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares a managed export with what a server says that it serves. Functions return the difference, or "".

A server lists a host name by its addresses, or by another of its names. So of such a client, only the rights
are compared.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from ctdbpy.servers.nfs.client_rules import NOBODY, Rule
from ctdbpy.servers.nfs.export_table import Export, admits_own_node, kernel_options, rules_of
from ctdbpy.servers.nfs.servers.ganesha_exports import spelled_rules

#: Bits of a client's options. Source: nfs-ganesha's src/include/nfs_exports.h.
_SQUASH_KINDS, _ROOT_SQUASH, _ALL_SQUASH, _READ, _WRITE = 0x7, 0x2, 0x4, 0x20, 0x40
_PRIVILEGED_PORT, _MANAGE_GIDS = 0x200, 0x40000000
_FLAVORS: Final = {"none": 0x1000, "sys": 0x2000, "krb5": 0x4000, "krb5i": 0x8000, "krb5p": 0x10000}
_VERSIONS: Final = {3: 0x100000, 4: 0x200000}

_Rights = TypeVar("_Rights")


@dataclass(frozen=True, slots=True)
class ServedClient:
    """A client of an export in NFS-Ganesha. options: the bits that are set for this client itself."""

    name: str
    anonymous_uid: int
    anonymous_gid: int
    options: int


@dataclass(frozen=True, slots=True)
class ServedExport:
    """An export in NFS-Ganesha. clients: None if a later release sends them in another format."""

    path: str
    clients: tuple[ServedClient, ...] | None


def compare_ganesha(export: Export, served: ServedExport) -> str:
    """Compare an export with the one that NFS-Ganesha has under its id."""
    if served.path != export.get("fsal", {}).get("Path", export["path"]):
        return f"the server has {served.path!r} under its id"
    if served.clients is None:
        return ""
    clients = [(_plain(each.name), each) for each in served.clients]
    if admits_own_node(export) and [name for name, _ in clients[:1]] == ["127.0.0.1"]:
        del clients[0]
    if "<unknown>" in dict(clients):
        return "the server cannot resolve the name of one of its clients"
    rules = spelled_rules(export)
    # Release 4 cannot parse a prefix of three digits, and skips the other clients of that list, too.
    for rule in rules:
        if re.search(r":.*/\d{3}$", rule.host) and _plain(rule.host) not in dict(clients):
            return f"the server cannot parse {rule.host!r}; use a prefix of at most 99 bits, or addresses"
    return _compare(rules, clients, partial(_ganesha_follows, export), r"[\d.]+|[\da-f]*:[\da-f:.]+")


def compare_kernel(export: Export, options: Mapping[str, str]) -> str:
    """options: by client, those in exportfs's table."""
    if len(options) > len(export["clients"]):
        return "the server admits further clients"
    clients = [(_plain(name), text) for name, text in options.items()]
    return _compare(rules_of(export), clients, _kernel_follows, r"[\w.:-]+")


def _compare(
    wanted: list[Rule],
    served: list[tuple[str, _Rights]],
    follows: Callable[[Rule, _Rights], bool],
    host_pattern: str,
) -> str:
    rules = {_plain(each.host): each for each in wanted}
    hosts = {name: each for name, each in rules.items() if each.is_host_name}
    if missing := rules.keys() - {name for name, _ in served} - set(hosts if served else ()):
        return f"the server does not admit {', '.join(map(repr, sorted(missing)))}"
    for name, rights in served:
        possible = [rules[name]] if name in rules else []
        possible += hosts.values() if name not in hosts and re.fullmatch(host_pattern, name) else ()
        if not possible:
            return f"the server also admits {name!r}"
        if not any(follows(each, rights) for each in possible):
            return f"the server gives {name!r} other rights"
    return ""


def _ganesha_follows(export: Export, rule: Rule, client: ServedClient) -> bool:
    wanted = {
        _READ | _WRITE: _READ | _WRITE * (not rule.read_only),
        _SQUASH_KINDS: _ALL_SQUASH if rule.all_squash else _ROOT_SQUASH * rule.root_squash,
    }
    for bit, is_on in ((_PRIVILEGED_PORT, rule.privileged_port), (_MANAGE_GIDS, export.get("manage_gids"))):
        if is_on is not None:
            wanted[bit] = bit * is_on
    if rule.sec:
        wanted[sum(_FLAVORS.values())] = sum(_FLAVORS[each] for each in rule.sec.split(":"))
    if "versions" in export:
        wanted[sum(_VERSIONS.values())] = sum(_VERSIONS[each] for each in export["versions"])
    has_ids = rule.anonuid in (None, client.anonymous_uid) and rule.anongid in (None, client.anonymous_gid)
    return has_ids and all(client.options & mask == bits for mask, bits in wanted.items())


def _kernel_follows(rule: Rule, text: str) -> bool:
    # The table has all defaults, too, and prints ids with a sign.
    defaults = {
        "no_all_squash": not rule.all_squash,
        "secure": rule.privileged_port is not False,
        "sec=sys": not rule.sec,
        f"anonuid={NOBODY}": rule.anonuid is None,
        f"anongid={NOBODY}": rule.anongid is None,
    }
    served = re.sub(r"(?<=id=)-\d+", lambda found: str(int(found[0]) % (1 << 32)), text).split(",")
    return {*kernel_options(rule), *filter(defaults.get, defaults)} <= set(served)


def _plain(client: str) -> str:
    with suppress(ValueError):
        network = ipaddress.ip_network(client, strict=False)
        return str(network.network_address if network.num_addresses == 1 else network)
    return client.removeprefix("@").lower()
