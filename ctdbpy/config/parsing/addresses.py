# SPDX-License-Identifier: GPL-3.0-or-later
"""Numeric IP addresses as in CTDB's files: without names, ports and zones."""

from __future__ import annotations

import re
import socket

_MAPPED_PREFIX = b"\0" * 10 + b"\xff\xff"
_QUOTES = tuple("\"'`\u2018\u2019\u201a\u201c\u201d\u201e")
#: Leading zeros in the numbers of an IPv4 address.
_LEADING_ZEROS = re.compile(r"(?<![0-9a-fA-F:])0+(?=[0-9])")


def parse_address(text: str) -> str | None:
    """Return the address in canonical form, None if the text is not an address.

    IPv6 may be in brackets. An IPv4 address mapped into IPv6 is returned as IPv4, as upstream does.
    """
    family = socket.AF_INET6 if ":" in text else socket.AF_INET
    if family == socket.AF_INET6 and text.startswith("[") and text.endswith("]"):
        text = text[1:-1]
    try:
        packed = socket.inet_pton(family, text)
    except (OSError, ValueError):
        return None
    if packed.startswith(_MAPPED_PREFIX):
        return socket.inet_ntop(socket.AF_INET, packed[12:])
    return socket.inet_ntop(family, packed)


def is_local_address(address: str) -> bool:
    """True if an interface of this host has the address. In a loopback network, every address counts.

    Binding to the address is not enough as a test. The sysctl `ip_nonlocal_bind`, often set for keepalived
    and haproxy, allows it for every address. No packet is sent.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with (
            socket.socket(family, socket.SOCK_DGRAM) as bound,
            socket.socket(family, socket.SOCK_DGRAM) as unbound,
        ):
            bound.bind((address, 0))
            local = bound.getsockname()
            if family == socket.AF_INET:
                # This fails if the source address is not on this host: the kernel then finds no route.
                bound.connect(local)
                return True
            # If the destination is on this host, the kernel also uses it as the source.
            unbound.connect(local)
            return bool(unbound.getsockname()[0] == local[0])
    except OSError:
        return False


def why_not_an_address(text: str) -> str:
    """Why `parse_address` refused the text, and how to correct it."""
    if "#" in text:
        return "a comment cannot follow an address; remove it"
    if len(text.split()) > 1:
        return "write only one address on each line"
    if "%" in text:
        return "an address with a zone ('%') cannot be used; give a routable address"
    if text[:1] in _QUOTES:
        return "write it without quotes"
    if _LEADING_ZEROS.search(text) and parse_address(_LEADING_ZEROS.sub("", text)) is not None:
        return f"a leading 0 may mean an octal number; write '{_LEADING_ZEROS.sub('', text)}'"
    host, colon, port = text.rpartition(":")
    if colon and port.isdecimal() and parse_address(host) is not None:
        return (
            f"a port cannot be given here; write '{host}' and set the port by service 'ctdb' in /etc/services"
        )
    if "/" in text:
        return "a prefix length cannot be given here; write the address alone"
    if any(char.isalpha() for char in text) and ":" not in text:
        return "host names are not looked up; write the numeric address"
    return "it is not a numeric IPv4 or IPv6 address"
