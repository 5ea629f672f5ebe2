# SPDX-License-Identifier: GPL-3.0-or-later
"""The addresses at which several tgtds of one host can listen beside each other."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

ANY_IPV4: Final = "0.0.0.0"
#: Each with the address at which this host reaches a server that listens there.
WILDCARDS: Final = {ANY_IPV4: "127.0.0.1", "::": "::1"}


def why_port_is_taken(address: str, others: Iterable[str]) -> str:
    """Why a tgtd cannot listen at an address beside those of the other addresses, or ""."""
    for other in others:
        is_same_family = (":" in address) == (":" in other)
        if other != address and is_same_family and (address in WILDCARDS or other in WILDCARDS):
            return f"another target is at {other}; either all targets listen at every address, or none does"
    return ""
