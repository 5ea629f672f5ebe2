# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads a Kerberos keytab, and replaces the keys that the cluster has put there.

These have the key version 0, which no KDC gives out. The cluster's secrets.tdb does not have the true one,
and a server that accepts tickets for any host name tries all its keys anyway.

Source: MIT Kerberos, "Keytab file format", and decrypt_ticket() in lib/krb5/krb/rd_req_dec.c.
"""

from __future__ import annotations

import fcntl
import os
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError

_FORMAT: Final = b"\5\2"
_NT_PRINCIPAL: Final = 1
#: Follows the principal: the type of its name, a time, the key version, and the encryption type.
_HEADER: Final = struct.Struct(">IIBH")


@dataclass(frozen=True, slots=True)
class Entry:
    """service: the first part of its principal. data: as in the file."""

    service: bytes
    is_own: bool
    data: bytes


def own_entry(principal: str, enctype: int, key: bytes) -> Entry:
    name, _, realm = principal.encode().partition(b"@")
    parts = name.split(b"/")
    body = struct.pack(">H", len(parts)) + b"".join(map(_counted, [realm, *parts]))
    body += _HEADER.pack(_NT_PRINCIPAL, 0, 0, enctype) + _counted(key)
    return Entry(parts[0], True, struct.pack(">i", len(body)) + body)


def read(path: Path) -> list[Entry]:
    """Empty if there is no such file. Raises ServiceError and OSError."""
    try:
        with path.open("rb") as file:
            fcntl.lockf(file, fcntl.LOCK_SH)
            return list(_parse(path, file.read()))
    except FileNotFoundError:
        return []


def replace_own(path: Path, entries: Iterable[Entry]) -> None:
    """Write in place and under the lock that Kerberos takes. Raises ServiceError and OSError."""
    with open(os.open(path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        old = file.read()
        others = [each for each in _parse(path, old) if not each.is_own]
        if (new := _FORMAT + b"".join(each.data for each in (*others, *entries))) != old:
            file.seek(0)
            file.write(new)
            file.truncate()
            os.fsync(file)


def _parse(path: Path, data: bytes) -> Iterator[Entry]:
    if data[:2] not in (b"", _FORMAT):
        raise ServiceError(f"cannot read '{path}': it is no keytab")
    start = len(_FORMAT)
    while size := int.from_bytes(data[start : start + 4], signed=True):
        end = start + 4 + abs(size)
        try:
            if size > 0:  # Otherwise it is deleted.
                yield _parse_entry(struct.unpack_from(f"{end - start}s", data, start)[0])
        except (struct.error, IndexError):
            raise ServiceError(f"cannot read '{path}': it is damaged at byte {start}") from None
        start = end


def _parse_entry(data: bytes) -> Entry:
    parts, offset = [], 6
    for _ in range(struct.unpack_from(">H", data, 4)[0] + 1):
        (size,) = struct.unpack_from(">H", data, offset)
        parts.append(data[offset + 2 : (offset := offset + 2 + size)])
    _, time_s, version, _ = _HEADER.unpack_from(data, offset)
    return Entry(parts[1], (time_s, version) == (0, 0), data)


def _counted(data: bytes) -> bytes:
    return struct.pack(">H", len(data)) + data
