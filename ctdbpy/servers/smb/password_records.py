# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads from the records of passdb.tdb which users are enabled. This module does no I/O.

pdbedit looks each user up in /etc/passwd, so its time grows with the square of their number.

Source: Samba's source3/passdb/pdb_tdb.c, and SAMU_BUFFER_FORMAT_V3 in source3/passdb/passdb.c.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Final

_VERSION_KEY: Final = b"INFO/version\0"
#: Samba writes this version since 3.3.
_VERSION: Final = (4).to_bytes(4, "little")
_USER_PREFIX: Final = b"USER_"
_NUMBER: Final = struct.Struct("<I")
#: The fields before the account flags: `d` is a number, and `B` a length with so many bytes.
_BEFORE_FLAGS: Final = "d" * 7 + "B" * 12 + "dd" + "BBB"
_DISABLED, _NORMAL_USER = 0x1, 0x10


def users(records: Mapping[bytes, bytes]) -> dict[str, bool] | None:
    """What `passwords.users` returns. None if the records have another format."""
    if records.get(_VERSION_KEY) != _VERSION:
        return None
    found = {}
    try:
        for key, value in records.items():
            if key.startswith(_USER_PREFIX) and (flags := _flags_in(value)) & _NORMAL_USER:
                found[key.removeprefix(_USER_PREFIX).rstrip(b"\0").decode().lower()] = not flags & _DISABLED
    except (struct.error, UnicodeDecodeError):
        return None
    return found


def _flags_in(record: bytes) -> int:
    offset = 0
    for kind in _BEFORE_FLAGS:
        if kind == "B":
            offset += _NUMBER.unpack_from(record, offset)[0]
        offset += _NUMBER.size
    flags: int = _NUMBER.unpack_from(record, offset)[0]
    return flags
