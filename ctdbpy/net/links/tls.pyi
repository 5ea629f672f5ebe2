# SPDX-License-Identifier: GPL-3.0-or-later
"""Types of tls.pyx; see there for what the methods do."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, final

from ctdbpy.errors import HostError

RECORDS_PER_KEY: Final[int]

class HandshakeError(HostError):
    def __init__(self, text: str, *, is_key_unknown: bool = False) -> None: ...
    is_key_unknown: bool

@final
class TlsConnection:
    def __init__(
        self,
        keys: Sequence[tuple[str, bytes]],
        own_pnn: int,
        peer_pnn: int,
        *,
        is_client: bool,
        is_replacement: bool = False,
        records_per_key: int = ...,
    ) -> None: ...
    @property
    def is_established(self) -> bool: ...
    @property
    def key_id(self) -> str: ...
    @property
    def is_replacement(self) -> bool: ...
    def do_handshake(self, data: bytes) -> int: ...
    def pop_output(self) -> bytes: ...
    def encrypt(self, data: bytes) -> bytes: ...
    def close(self) -> bytes: ...
    def decrypt(self, data: bytes) -> bytes: ...
