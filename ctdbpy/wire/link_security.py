# SPDX-License-Identifier: GPL-3.0-or-later
"""Whether links between nodes are secure (TLS) or plain (unencrypted): the setting, and each link's state.

Source: docs/internals/protocol.md, "Secure links".
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import Enum
from typing import Final, Self

from ctdbpy.wire.cluster_keys import ID_LETTERS, KEYS_MAX

_KEY_ID_PATTERN: Final = re.compile(rb"(?<!\S)[0-9a-f]{%d}(?!\S)" % ID_LETTERS)
#: Link states, in the order in which a node advertises them to its peers.
SECURE: Final = "secure"
PLAIN: Final = "plain"
REFUSED: Final = "refused"
_STATES: Final = re.compile(rf"({SECURE}|{PLAIN}|{REFUSED}) ([0-9,-]+)")
#: No cluster has more nodes. Limits the expansion of PNN ranges received from peers.
_PNN_MAX: Final = 1 << 12


class LinkSecurity(Enum):
    """A node's TLS policy. If both nodes have the cluster key, their link uses TLS under every policy."""

    ALLOW = "allow"
    """A link starts unencrypted, and upgrades to TLS once both nodes are known to support it."""
    PREFER = "prefer"
    """A link is plain only if the other node does not accept TLS."""
    REQUIRE = "require"
    """There is no plain link."""


def key_ids_text(ids: Iterable[str]) -> bytes:
    """The message by which a node says which cluster keys it has."""
    return " ".join(ids).encode()


def parse_key_ids(data: bytes) -> tuple[str, ...]:
    """Read the ids from another node's message. Other words are left out."""
    return tuple(match.decode() for match in _KEY_ID_PATTERN.findall(data[:256])[:KEYS_MAX])


@dataclass(frozen=True, slots=True)
class LinkStates:
    """Which of a node's links use TLS.

    has_key: it has a cluster key. secure, plain: nodes whose link is up. refused: (pnn, why) of nodes that it
        makes no link with, because that would not be secure.
    """

    security: LinkSecurity = LinkSecurity.ALLOW
    has_key: bool = False
    secure: frozenset[int] = frozenset()
    plain: frozenset[int] = frozenset()
    refused: tuple[tuple[int, str], ...] = ()

    @property
    def setting(self) -> str:
        """The field `security` of the node's profile."""
        return self.security.value if self.has_key else f"{self.security.value} {_NO_KEY_SUFFIX}"

    @property
    def text(self) -> str:
        """The field `links` of the node's profile."""
        lists = {SECURE: self.secure, PLAIN: self.plain, REFUSED: {pnn for pnn, _why in self.refused}}
        return " ".join(f"{name} {_format_ranges(sorted(pnns))}" for name, pnns in lists.items() if pnns)

    @classmethod
    def parse(cls, setting: str, text: str) -> Self | None:
        """Parse the fields of a profile. None if they are missing: the node runs an older release."""
        word, _blank, without = setting.partition(" ")
        try:
            security = LinkSecurity(word)
        except ValueError:
            return None
        lists = {name: frozenset(_parse_ranges(numbers)) for name, numbers in _STATES.findall(text)}
        none: frozenset[int] = frozenset()
        refused = tuple((pnn, "") for pnn in sorted(lists.get(REFUSED, none)))
        return cls(security, not without, lists.get(SECURE, none), lists.get(PLAIN, none), refused)

    def of(self, pnn: int) -> str | None:
        """The state of the link with a node: `secure`, `plain`, `refused`, or None if there is no link."""
        if pnn in self.secure:
            return SECURE
        if pnn in self.plain:
            return PLAIN
        return REFUSED if any(pnn == each for each, _why in self.refused) else None


_NO_KEY_SUFFIX: Final = "without a key"


def _format_ranges(pnns: list[int]) -> str:
    """Numbers in order as `0-2,5`."""
    parts: list[list[int]] = []
    for pnn in pnns:
        if parts and parts[-1][1] == pnn - 1:
            parts[-1][1] = pnn
        else:
            parts.append([pnn, pnn])
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in parts)


def _parse_ranges(text: str) -> Iterator[int]:
    for part in text.split(","):
        first, _dash, last = part.partition("-")
        if first.isdecimal() and (last.isdecimal() or not last):
            yield from range(int(first), min(int(last or first), _PNN_MAX) + 1)
