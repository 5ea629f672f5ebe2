# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads files that options of event scripts name: groups of nodes, and routes for public addresses."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final

from ctdbpy.config.parsing.files import decode_text
from ctdbpy.errors import ConfigError, ServiceError

#: Value of CTDB_PER_IP_ROUTING_CONF that means: no file, use the network of each public address.
AUTO: Final = "__auto_link_local__"
_FOLLOWER_ONLY: Final = "follower-only"


@dataclass(frozen=True, slots=True)
class GroupMember:
    """A node of a group (NAT gateway or LVS), by its private address."""

    address: str
    may_lead: bool


@dataclass(frozen=True, slots=True)
class Route:
    """A route for packets from a public address. `gateway` is "" if the destination is directly reachable."""

    destination: str
    gateway: str


def read_members(path: Path, option: str) -> list[GroupMember]:
    """Read the nodes of a group. `option` is the option that names the file. Raises ServiceError."""
    members = []
    for number, words in _lines(path, option):
        if words[1:] not in ([], [_FOLLOWER_ONLY]):
            raise ServiceError(
                f"cannot use line {number} of {option}='{path}': "
                f"after the address comes nothing or '{_FOLLOWER_ONLY}'"
            )
        members.append(GroupMember(words[0], len(words) == 1))
    return members


def read_routes(path: Path, option: str) -> dict[str, list[Route]]:
    """Read the routes by public address. Raises ServiceError."""
    routes: dict[str, list[Route]] = {}
    for number, words in _lines(path, option):
        try:
            address, destination, *gateway = words
            key = str(ip_address(address))
            route = Route(
                str(ip_network(destination, strict=False)), str(ip_address(*gateway)) if gateway else ""
            )
        except (ValueError, TypeError):
            raise ServiceError(
                f"cannot use line {number} of '{path}': "
                f"'{' '.join(words)}' is no 'ADDRESS NETWORK/BITS [GATEWAY]'"
            ) from None
        routes.setdefault(key, []).append(route)
    return routes


def _lines(path: Path, option: str) -> Iterator[tuple[int, list[str]]]:
    """The words of each line, without empty lines and comments. Comments may be in any encoding."""
    try:
        text = decode_text(path.read_bytes(), str(path))
    except ConfigError as error:
        raise ServiceError(str(error)) from None
    except OSError as error:
        raise ServiceError(f"cannot read {option}='{path}': {error.strerror}") from None
    for number, line in enumerate(text.split("\n"), start=1):
        words = line.split()
        if words and not words[0].startswith("#"):
            yield number, words
