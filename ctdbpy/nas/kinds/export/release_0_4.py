# SPDX-License-Identifier: GPL-3.0-or-later
"""An export as release 0.4 can read it. That release refuses the whole state for one unknown client."""

from __future__ import annotations

import re
from dataclasses import replace
from ipaddress import IPv4Network
from typing import Final

from ctdbpy.nas.kinds.export.model import Export
from ctdbpy.servers.nfs.client_rules import Rule, split
from ctdbpy.servers.nfs.export_table import ZERO_ID

#: The IPv4 dummy address (RFC 7600). Older releases need a client in each export.
NO_HOST: Final = "192.0.0.8"
#: Its names and netgroups, and the addresses and networks that do not begin with the unspecified address.
_KNOWN_HOST: Final = re.compile(
    r"(?:[A-Za-z*?]|@[A-Za-z])[\w.*?-]*|(?!0\.0\.0\.0/|::/)(?:[\d./]+|[\da-f]*:[\da-f:./]+)"
)
_UNKNOWN_OPTION: Final = re.compile(r",(?:nordirplus|pnfs|security_label)\b[^,)]*")
#: No client has an address in the one network that is left out.
_ALL_OF_IPV4: Final = [
    str(each) for each in IPv4Network("0.0.0.0/0").address_exclude(IPv4Network("0.0.0.0/8"))
]


def reduced(export: Export) -> Export:
    """Without what that release does not know. No client has more rights in the result."""
    options = export.options
    if options:
        options = {name: value for name, value in options.items() if name != ZERO_ID}
    clients = [_UNKNOWN_OPTION.sub("", each) for each in _known_clients(export)]
    return replace(export, clients=clients, options=options, nested=False, v4_root=False)


def _known_clients(export: Export) -> list[str]:
    given = {split(each)[0]: each for each in export.clients}
    if all(map(_KNOWN_HOST.fullmatch, given)):
        return export.clients
    kept: dict[str, str] = {}
    dropped: list[Rule] = []
    for rule in export.rules:
        options = given[rule.host].removeprefix(rule.host)
        hosts = _ALL_OF_IPV4 if rule.host == "0.0.0.0/0" else [rule.host]
        # The hosts of a dropped rule would match this one instead.
        would_widen = any(rule.may_overlap(each) and _gives_more(rule, each) for each in dropped)
        if would_widen or not _KNOWN_HOST.fullmatch(hosts[0]):
            dropped.append(rule)
            continue
        for host in hosts:
            kept.setdefault(host, host + options)
    return list(kept.values()) or [NO_HOST]


def _gives_more(rule: Rule, other: Rule) -> bool:
    """Whether a rule may allow something that the other does not. Another identity counts as that."""
    return rule != replace(other, host=rule.host, read_only=rule.read_only or other.read_only)
