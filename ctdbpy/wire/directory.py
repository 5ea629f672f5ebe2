# SPDX-License-Identifier: GPL-3.0-or-later
"""Structures of a directory rebuild, in which the owners of records keep them.

Source: docs/internals/protocol.md, "Directory rebuild".
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Annotated, ClassVar, Final

from ctdbpy.wire.buffers import Reader, Writer
from ctdbpy.wire.fields import Bool32, CountedBytes, CountedText, Encoding, Fields, UInt32

#: The kind of the leader's event if a banned or stopped node has not handed over its records.
RECORDS_LOST: Final = "records"


def _read_pnns(reader: Reader, field: str) -> tuple[int, ...]:
    return tuple(reader.u32(field) for _ in range(reader.count(4, field)))


def _write_pnns(writer: Writer, pnns: tuple[int, ...], field: str) -> None:
    writer.u32(len(pnns), field)
    for pnn in pnns:
        writer.u32(pnn, field)


Pnns = Annotated[tuple[int, ...], Encoding(_read_pnns, _write_pnns)]


class DirectoryStep(IntEnum):
    """The steps in their order. All nodes end one before the next begins. ABORT may follow any of them."""

    SCAN = 1
    REPORT = 2
    PREPARE = 3
    ABORT = 4


@dataclass(frozen=True, slots=True)
class DirectoryPlan(Fields):
    """Who takes part in the directory rebuild of a database. It has the map, which a stopped node lacks.

    base: The generation of the copies that count.
    sources: The nodes that have such a copy. They may be banned or stopped. All other members begin empty.
    """

    db_id: UInt32
    generation: UInt32
    base: UInt32
    has_ranges: Bool32
    lmasters: Pnns
    members: Pnns
    sources: Pnns

    SIZE_MIN: ClassVar[int] = 28


@dataclass(frozen=True, slots=True)
class DirectoryRequest(Fields):
    """The request REBUILD_DIRECTORY. step: a `DirectoryStep`."""

    step: UInt32
    plan: DirectoryPlan


@dataclass(frozen=True, slots=True)
class DirectoryData(Fields):
    """Ranges, reports, keys or records that one node sends to another. Only compiled code reads `data`."""

    db_id: UInt32
    generation: UInt32
    data: CountedBytes


@dataclass(frozen=True, slots=True)
class Batch(Fields):
    """Data that a worker has made for node `pnn`."""

    pnn: UInt32
    data: CountedBytes

    SIZE_MIN: ClassVar[int] = 8


@dataclass(frozen=True, slots=True)
class Batches(Fields):
    entries: tuple[Batch, ...] = ()


@dataclass(frozen=True, slots=True)
class RangeRequests(Fields):
    """A worker's answer to a scan: the ranges that its node claims, and the others whose lmaster it needs."""

    claims: Batches
    lookups: Batches


@dataclass(frozen=True, slots=True)
class RebuildReason(Fields):
    """Why a node's copy of a database needs a full rebuild."""

    db_id: UInt32
    text: CountedText

    SIZE_MIN: ClassVar[int] = 8


@dataclass(frozen=True, slots=True)
class RebuildState(Fields):
    """The answer to GET_REBUILD_STATE.

    prepared: The directory rebuilds that the node has prepared for a recovery that has not ended.
    has_fixed_sessions: It has SMB sessions at an address that is not public.
    """

    reasons: tuple[RebuildReason, ...] = ()
    prepared: tuple[DirectoryPlan, ...] = ()
    has_fixed_sessions: Bool32 = False
