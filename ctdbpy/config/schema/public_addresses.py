# SPDX-License-Identifier: GPL-3.0-or-later
"""The public_addresses file: which public IPs this node may host, and on which interfaces.

This module does not check whether the interfaces exist.
Source: ctdb(7) "PUBLIC ADDRESSES".
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from ctdbpy.config.parsing.addresses import parse_address, why_not_an_address
from ctdbpy.config.parsing.files import read_text
from ctdbpy.errors import ConfigError
from ctdbpy.wire.names import why_not_interface


@dataclass(frozen=True, slots=True)
class ConfiguredAddress:
    """A public IP with its prefix length, and the interfaces that may carry it, in order of preference."""

    address: str
    prefix: int
    interfaces: tuple[str, ...]
    line: int = field(default=0, compare=False)
    """Its line in the file."""
    ignored: str = field(default="", compare=False)
    """The text after the interfaces. It has no effect: as in ctdbd, only two words of a line are read."""


def trailing_text_warnings(addresses: Iterable[ConfiguredAddress], source: str) -> Iterator[str]:
    """A warning for each line with more than two words. A trailing comment causes no warning."""
    for each in addresses:
        if each.ignored and not each.ignored.startswith("#"):
            names = ",".join(each.interfaces)
            yield (
                f"{source}:{each.line}: '{each.ignored}' has no effect, '{each.address}' can only use "
                f"{names}; write several interfaces with commas and without spaces"
            )


def label_warnings(addresses: Iterable[ConfiguredAddress], source: str) -> Iterator[str]:
    """A warning for each interface such as `eth0:1`. The kernel reads a name only up to its colon."""
    for each in addresses:
        for name in each.interfaces:
            interface, colon, _label = name.partition(":")
            if interface and colon:
                yield (
                    f"{source}:{each.line}: '{name}' is a label, not an interface: '{each.address}' is put "
                    f"on {interface}, without the label; write '{interface}'"
                )


def load_public_addresses(path: Path) -> tuple[ConfiguredAddress, ...]:
    """Read the file. Returns () if it is missing or empty. Raises ConfigError with all invalid lines."""
    text = read_text(path)
    return parse_public_addresses(text, str(path)) if text is not None else ()


def parse_public_addresses(text: str, source: str) -> tuple[ConfiguredAddress, ...]:
    """Parse the file's text; `source` is its name for errors. Raises ConfigError for all invalid lines."""
    addresses, errors = parse_addresses_leniently(text, source)
    if errors:
        raise ConfigError(errors)
    return addresses


def parse_addresses_leniently(text: str, source: str) -> tuple[tuple[ConfiguredAddress, ...], str]:
    """The addresses of the valid lines, and an error text for the invalid lines or ""."""
    found: dict[str, ConfiguredAddress] = {}
    problems: list[str] = []
    for number, raw in enumerate(text.split("\n"), start=1):
        line = raw.strip(" \t\r")
        if not line or line.startswith("#"):
            continue
        result = _parse_line(line)
        if isinstance(result, str):
            problems.append(f"{source}:{number}: '{line}' is not valid: {result}")
        elif result.address in found:
            problems.append(
                f"{source}:{number}: '{result.address}' is there already; each address has one line"
            )
        else:
            found[result.address] = replace(result, line=number)
    errors = "cannot load the public addresses: " + "\n".join(problems) if problems else ""
    return tuple(found.values()), errors


def parse_address_with_prefix(text: str) -> tuple[str, int] | str:
    """Parse ADDRESS/BITS. Returns address and prefix length, or a text: the error and its remedy."""
    host, slash, bits = text.rpartition("/")
    if not slash:
        return "the prefix length is missing; write ADDRESS/BITS"
    address = parse_address(host)
    if address is None:
        return f"'{host}': {why_not_an_address(host)}"
    bits_max = 128 if ":" in address else 32
    if not re.fullmatch("[0-9]{1,3}", bits) or int(bits) > bits_max:
        if (length := _prefix_length(bits)) is not None:
            return f"'{bits}' is a netmask; write {host}/{length}"
        if length_alone := re.match("([0-9]{1,3})[,;]", bits):
            return f"a space is missing after '{host}/{length_alone[1]}'"
        return f"'{bits}' is not a prefix length from 0 to {bits_max}"
    return address, int(bits)


def _prefix_length(mask: str) -> int | None:
    """The prefix length for a netmask, None if it is not one."""
    packed = parse_address(mask)
    if packed is None or ":" in packed:
        return None
    bits = "".join(f"{int(part):08b}" for part in packed.split("."))
    return bits.count("1") if "01" not in bits else None


def why_not_interfaces(names: tuple[str, ...]) -> str | None:
    """Why these names cannot be interfaces of an address, None if they can."""
    for name in names:
        if why_not_interface(name):
            return f"'{name}' cannot be an interface name"
    return "an interface is named twice" if len(set(names)) < len(names) else None


def _parse_line(line: str) -> ConfiguredAddress | str:
    """Parse a line. Returns a text with the error and its remedy if the line is wrong."""
    words = line.split()
    parsed = parse_address_with_prefix(words[0])
    if isinstance(parsed, str):
        return f"{parsed} INTERFACE" if parsed.endswith("ADDRESS/BITS") else parsed
    if len(words) < 2 or words[1].startswith("#"):
        return "the interface is missing; write ADDRESS/BITS INTERFACE[,INTERFACE...]"
    names, *rest = words[1:]
    interfaces = tuple(name for name in names.split(",") if name)
    problem = why_not_interfaces(interfaces) if interfaces else "the interface is missing"
    return problem if problem is not None else ConfiguredAddress(*parsed, interfaces, ignored=" ".join(rest))
