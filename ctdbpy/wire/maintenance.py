# SPDX-License-Identifier: GPL-3.0-or-later
"""The record of a node's planned maintenance.

Its key is the node's private address, so a backup that is restored on other hosts marks none of them. Its
value is a JSON object, to which later releases may add fields.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from ipaddress import ip_address
from typing import Final, Self

from ctdbpy.errors import ProtocolError

DATABASE: Final = "ctdbpy_maintenance.tdb"
#: The longest reason or name, in characters.
TEXT_MAX: Final = 200
#: The reason of an administrator who gives none. Earlier releases keep a node stopped for it, too.
DEFAULT_REASON: Final = "no reason given"


@dataclass(frozen=True, slots=True)
class Maintenance:
    """Why a node was drained, by whom, and when. If `reason` is empty, a restart ends the maintenance."""

    reason: str
    by: str
    wall_us: int

    @property
    def text(self) -> str:
        return f"planned maintenance by {self.by}" + (f": {self.reason}" if self.reason else "")

    def pack(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def unpack(cls, data: bytes) -> Self:
        """Raises ProtocolError."""
        try:
            fields = json.loads(data)
            return cls(str(fields["reason"])[:TEXT_MAX], str(fields["by"])[:TEXT_MAX], int(fields["wall_us"]))
        except (ValueError, KeyError, TypeError, OverflowError, RecursionError) as error:
            raise ProtocolError(f"cannot decode a maintenance record: {error}") from None


def record_key(address: str) -> bytes:
    """The key for the node with this private address."""
    return str(ip_address(address)).encode()
