# SPDX-License-Identifier: GPL-3.0-or-later
"""The record of a node's planned maintenance.

Its key is the node's private address, so a backup that is restored on other hosts marks none of them. Its
value is a JSON object, to which later releases may add fields.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from ipaddress import ip_address
from typing import Any, Final, Self

from ctdbpy.errors import ProtocolError

DATABASE: Final = "ctdbpy_maintenance.tdb"
#: The longest reason or name, in characters.
TEXT_MAX: Final = 200
#: The reason of an administrator who gives none. Earlier releases keep a node stopped for it, too.
DEFAULT_REASON: Final = "no reason given"
#: How long a drain waits for clients to close their files: by default, and at most.
CLIENTS_TIMEOUT_S: Final = 120.0
CLIENTS_TIMEOUT_MAX_S: Final = 7 * 86400


@dataclass(frozen=True, slots=True)
class DrainTerms:
    """How a drain ends. The times are those of the wall clock.

    Attributes:
        set_us: When a command chose these terms. The newest ones apply.
        deadline_us: Until then, the drain waits for clients.
        gives_up: At the deadline the node serves again. Otherwise its clients are cut off.
        was_disabled: The node was disabled before the drain, and stays so after it.
        is_called_off: An administrator has given it up. The node serves again even if no client is left.
    """

    set_us: int
    deadline_us: int
    gives_up: bool = False
    was_disabled: bool = False
    is_called_off: bool = False

    @classmethod
    def from_fields(cls, fields: Mapping[str, Any]) -> Self:
        """Raises KeyError, TypeError, ValueError or OverflowError."""
        set_us, deadline_us = int(fields["set_us"]), int(fields["deadline_us"])
        if not 0 <= set_us <= deadline_us < 2**57:
            raise ValueError("a time is out of range")
        gives_up, was_disabled = bool(fields["gives_up"]), bool(fields["was_disabled"])
        return cls(set_us, deadline_us, gives_up, was_disabled, bool(fields.get("is_called_off")))


@dataclass(frozen=True, slots=True)
class Maintenance:
    """Why a node was drained, by whom, and when. If `reason` is empty, a restart ends the maintenance.

    terms: None if an older release has written the record, or if the node was out of service already.
    """

    reason: str
    by: str
    wall_us: int
    terms: DrainTerms | None = None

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
            reason, by = str(fields["reason"])[:TEXT_MAX], str(fields["by"])[:TEXT_MAX]
            terms = DrainTerms.from_fields(fields["terms"]) if fields.get("terms") else None
            return cls(reason, by, int(fields["wall_us"]), terms)
        except (ValueError, KeyError, TypeError, OverflowError, RecursionError) as error:
            raise ProtocolError(f"cannot decode a maintenance record: {error}") from None


def record_key(address: str) -> bytes:
    """The key for the node with this private address."""
    return str(ip_address(address)).encode()
