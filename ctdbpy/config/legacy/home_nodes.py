# SPDX-License-Identifier: GPL-3.0-or-later
"""The home_nodes file: on which node the deterministic allocation places each public IP.

Source: docs/reference 3.4, 7.17 (Samba 4.20 and newer).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path

from ctdbpy.config.parsing.addresses import parse_address, why_not_an_address
from ctdbpy.config.parsing.files import read_text
from ctdbpy.errors import ConfigError

_PNN_MAX = 0xFFFFFFFE


@dataclass(frozen=True, slots=True)
class HomeNode:
    """The home node of a public IP, and the line of the file that names it."""

    address: str
    pnn: int
    line: int


def load_home_nodes(path: Path) -> dict[str, int]:
    """Read the home nodes by address. {} if the file is missing or empty. Raises ConfigError."""
    text = read_text(path)
    return parse_home_nodes(text, str(path)) if text is not None else {}


def parse_home_nodes(text: str, source: str) -> dict[str, int]:
    """Parse the file's text; `source` is its name for errors. Raises ConfigError for all invalid lines."""
    return {home.address: home.pnn for home in read_homes(text, source)}


def home_node_warnings(path: Path, nodes: Collection[int], addresses: Collection[str]) -> Iterator[str]:
    """A warning for each home on a node that does not exist, or of an address that is not public.

    Raises ConfigError.
    """
    for home in read_homes(read_text(path) or "", str(path)):
        where = f"{path}:{home.line}: '{home.address}'"
        if home.pnn not in nodes:
            yield f"{where} has its home at node {home.pnn}, and there is no such node"
        elif home.address not in addresses:
            yield f"{where} is not a public address; list it in public_addresses, or remove the line"


def read_homes(text: str, source: str) -> tuple[HomeNode, ...]:
    """Like `parse_home_nodes`, but with line numbers."""
    homes: dict[str, HomeNode] = {}
    problems: list[str] = []
    for number, raw in enumerate(text.split("\n"), start=1):
        line = raw.strip(" \t\r")
        if not line or line.startswith("#"):
            continue
        words = line.split()
        address = parse_address(words[0])
        problem = ""
        if address is None:
            problem = f"'{words[0]}': {why_not_an_address(words[0])}"
        elif len(words) != 2:
            problem = "write ADDRESS PNN"
        elif not (words[1].isascii() and words[1].isdecimal()) or int(words[1]) > _PNN_MAX:
            problem = f"'{words[1]}' is not the number of a node"
        elif address in homes:
            problem = f"'{address}' has a home already"
        else:
            homes[address] = HomeNode(address, int(words[1]), number)
        if problem:
            problems.append(f"{source}:{number}: '{line}' is not valid: {problem}")
    if problems:
        raise ConfigError("cannot load the home nodes: " + "\n".join(problems))
    return tuple(homes.values())
