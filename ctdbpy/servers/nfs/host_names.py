# SPDX-License-Identifier: GPL-3.0-or-later
"""Resolves the host names among the clients of exports."""

from __future__ import annotations

import socket


def resolve(name: str) -> list[str]:
    """The addresses of a host. Empty if this node cannot find any."""
    try:
        answers = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return []
    return sorted({str(address[0]).partition("%")[0] for *_, address in answers})
