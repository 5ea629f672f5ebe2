# SPDX-License-Identifier: GPL-3.0-or-later
"""Client hosts, and Samba's `hosts allow` and `hosts deny`.

Source: smb.conf(5), and Samba's lib/util/access.c.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final

from ctdbpy.nas.access.model.decisions import Decision, allowed, refused, unknown

#: The label of all clients that no rule names.
ALL_OTHERS: Final = "*"
#: It is reserved, so no rule has it by accident.
_UNNAMED_ADDRESS: Final = "240.240.240.240"
_LOOPBACK: Final = ("127.0.0.1", "::1")
_EXCEPT: Final = "except"

_Network = IPv4Network | IPv6Network


@dataclass(frozen=True, slots=True)
class Client:
    """A host. is_sample: it stands for all hosts of the rule that `label` names."""

    label: str
    address: str
    names: tuple[str, ...] = ()
    is_sample: bool = False


def samples(patterns: Iterable[str]) -> list[Client]:
    """One client for each host, network or name of some rules, and one for all other clients."""
    labels = [each for each in patterns if each.lower() not in (_EXCEPT, "all", ALL_OTHERS)]
    networks = {label: _parse_network(label) for label in labels}
    found = []
    for label, network in networks.items():
        if network is None:
            found.append(Client(label, _UNNAMED_ADDRESS, (re.sub(r"[*?]", "x", label),), is_sample=True))
        else:
            address = _free_address(network, filter(None, networks.values()))
            found.append(Client(label, address, is_sample=True))
    return [*found, Client(ALL_OTHERS, _UNNAMED_ADDRESS, is_sample=True)]


def has_names(patterns: Iterable[str]) -> bool:
    """Whether some of these rules go by a host's name."""
    return any(each.names for each in samples(patterns))


def why_no_hosts(entry: str) -> str:
    """Why an entry of `hosts allow` that looks like an address can match no client, or ""."""
    word = entry.lower()
    is_numeric = re.fullmatch(r"[\d./-]+", word) or re.fullmatch(r"[\da-f:./\[\]-]*:[\da-f:./\[\]-]*", word)
    if not is_numeric or word.startswith(".") or _parse_network(word):
        return ""
    if "-" in word:
        return "Samba knows no ranges; give networks, such as 192.0.2.0/25"
    return "that is no address or network; give one such as 192.0.2.7 or 192.0.2.0/24"


def check_hosts(client: Client, allow: Sequence[str], deny: Sequence[str]) -> Decision:
    """Whether smbd admits a client by these two lists."""
    is_allowed = _is_listed(client, allow)
    is_denied = _is_listed(client, deny)
    if is_allowed:
        return allowed("'hosts allow' has the client")
    if is_allowed is None or is_denied is None:
        return unknown("'hosts allow' or 'hosts deny' has a netgroup")
    if is_denied:
        return refused("'hosts deny' has the client")
    if allow and not deny and client.address not in _LOOPBACK:
        return refused("'hosts allow' lacks the client")
    return allowed("'hosts deny' lacks the client")


def _is_listed(client: Client, entries: Sequence[str]) -> bool | None:
    """Whether a list has a client before its word EXCEPT, and not after it. None if that is not known."""
    words = [each.lower() for each in entries]
    end = words.index(_EXCEPT) if _EXCEPT in words else len(words)
    included = {_matches(client, word) for word in words[:end]}
    excepted = {_matches(client, word) for word in words[end:]}
    if True in excepted or included <= {False}:
        return False
    if None in excepted or True not in included:
        return None
    return True


def _matches(client: Client, word: str) -> bool | None:
    word = word.removeprefix("::ffff:")
    if word in ("all", "fail", client.label.lower()):
        return True
    if word.startswith("@"):
        return False if client.is_sample else None
    if "/" in word:
        network = _parse_network(word)
        return network is not None and ip_address(client.address) in network
    return any(_matches_text(text.lower(), word) for text in (client.address, *client.names))


def _matches_text(text: str, word: str) -> bool:
    if word == "local":
        return "." not in text
    if word.startswith("."):
        return text.endswith(word)
    if word.endswith("."):
        return text.startswith(word)
    return fnmatchcase(text, word)


def _parse_network(text: str) -> _Network | None:
    """The network of an address, of ADDRESS/MASK, or of a prefix such as `192.0.2.`."""
    if re.fullmatch(r"(\d+\.){1,3}\*?", text):
        parts = text.split(".")[:-1]
        text = ".".join([*parts, "0", "0", "0"][:4]) + f"/{8 * len(parts)}"
    with suppress(ValueError):
        return ip_network(re.sub(r"[][]", "", text), strict=False)
    return None


def _free_address(network: _Network, others: Iterable[_Network]) -> str:
    """An address of a network that lies in none of the smaller ones, if there is one."""
    smaller = [each for each in others if each.prefixlen > network.prefixlen and each.overlaps(network)]
    offset = 0
    for each in sorted(smaller, key=lambda each: int(each[0])):
        if network[offset] in each and each[-1] != network[-1]:
            offset = int(each[-1]) - int(network[0]) + 1
    return str(network[offset])
