# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps a node's samples in a file of a fixed size, with one slot for each minute of a week.

Each slot has its own checksum, and there is no header. So damage costs only the samples that it hits, and
nothing has to be synced. Another format needs another file name.
"""

from __future__ import annotations

import os
import struct
import time
import zlib
from pathlib import Path
from typing import Final

from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import persistent_path
from ctdbpy.usage.samples import INTERVAL_S, MINUTES_KEPT, Sample

_FIELDS: Final = struct.Struct("<IIqqiqqqq")
_CHECKSUM_BYTES: Final = 4
_SLOT_BYTES: Final = _FIELDS.size + _CHECKSUM_BYTES
FILE_BYTES: Final = MINUTES_KEPT * _SLOT_BYTES
_UNKNOWN: Final = -1
_VALUE_MAX: Final = 2**63 - 1


def path_of(node: Node) -> Path:
    return persistent_path(node, "usage.samples")


def add(path: Path, sample: Sample) -> None:
    """Store a sample. The bytes of an earlier part of its minute are added to it. Raises OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        if os.fstat(file).st_size != FILE_BYTES:
            os.ftruncate(file, FILE_BYTES)
        offset = _offset_of(sample.minute)
        earlier = _decode(os.pread(file, _SLOT_BYTES, offset), sample.minute)
        if earlier and earlier.clients is not None and sample.clients is not None:
            sample = sample._replace(
                duration_ms=earlier.duration_ms + sample.duration_ms,
                read_bytes=(earlier.read_bytes or 0) + (sample.read_bytes or 0),
                written_bytes=(earlier.written_bytes or 0) + (sample.written_bytes or 0),
            )
        os.pwrite(file, _encode(sample), offset)
    finally:
        os.close(file)


def read(path: Path, last: int, count: int) -> list[Sample]:
    """The samples of so many minutes up to `last`, the oldest first. Raises OSError."""
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES)
    except FileNotFoundError:
        return []
    samples = []
    for minute in range(last - min(count, MINUTES_KEPT) + 1, last + 1):
        offset = _offset_of(minute)
        if sample := _decode(data[offset : offset + _SLOT_BYTES], minute):
            samples.append(sample)
    return samples


def read_recent(node: Node, *, minutes: int) -> list[Sample]:
    """The node action: the samples of the last minutes, by this node's clock."""
    return read(path_of(node), int(time.time()) // INTERVAL_S, minutes)


def _offset_of(minute: int) -> int:
    return minute % MINUTES_KEPT * _SLOT_BYTES


def _encode(sample: Sample) -> bytes:
    # Some FUSE file systems claim a size of all 64 bits.
    fields = _FIELDS.pack(*(_UNKNOWN if each is None else min(each, _VALUE_MAX) for each in sample))
    return fields + _checksum(fields)


def _decode(slot: bytes, minute: int) -> Sample | None:
    """None if the slot is damaged, or has a sample of another week."""
    fields = slot[: _FIELDS.size]
    if len(slot) != _SLOT_BYTES or slot[_FIELDS.size :] != _checksum(fields):
        return None
    sample = Sample._make(None if each == _UNKNOWN else each for each in _FIELDS.unpack(fields))
    return sample if sample.minute == minute else None


def _checksum(fields: bytes) -> bytes:
    return zlib.crc32(fields).to_bytes(_CHECKSUM_BYTES, "little")
