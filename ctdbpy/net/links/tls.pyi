# SPDX-License-Identifier: GPL-3.0-or-later
"""Types of tls.pyx; see there for what the methods do."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

from ctdbpy.errors import HostError

RECORDS_A_KEY: Final[int]

class HandshakeError(HostError):
    def __init__(self, text: str, *, is_key_unknown: bool = False) -> None: ...
    is_key_unknown: bool

@final
class TlsConnection:
    def __init__(
        self,
        keys: Sequence[tuple[str, bytes]],
        own: int,
        other: int,
        *,
        is_client: bool,
        is_next: bool = False,
        records_a_key: int = ...,
    ) -> None: ...
    @property
    def is_done(self) -> bool: ...
    @property
    def key_id(self) -> str: ...
    @property
    def is_next(self) -> bool: ...
    def shake(self, data: bytes) -> int: ...
    def unsent(self) -> bytes: ...
    def seal(self, data: bytes) -> bytes: ...
    def close(self) -> bytes: ...
    def open(self, data: bytes) -> bytes: ...
