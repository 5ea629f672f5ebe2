# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's sample of one minute, and how the samples of all nodes add up. This module does no I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

INTERVAL_S: Final = 60
#: A node keeps a week.
MINUTES_KEPT: Final = 7 * 24 * 60
POINTS_MAX: Final = 300
#: A node whose newest sample is older than that of another by more has stopped sampling.
_LAG_MAX_MINUTES: Final = 2


class Sample(NamedTuple):
    """The time up to `minute`, which counts from 1970. None is unknown. Add fields only at the end.

    duration_ms: how much of the minute the bytes cover. clients: the connections at its end.
    The shared file systems are those that other nodes may have, too. The local ones are the node's own.
    """

    minute: int
    duration_ms: int
    read_bytes: int | None = None
    written_bytes: int | None = None
    clients: int | None = None
    shared_used_bytes: int | None = None
    shared_size_bytes: int | None = None
    local_used_bytes: int | None = None
    local_size_bytes: int | None = None


@dataclass(frozen=True, slots=True)
class Point:
    """The time up to `minute`: its mean rates, the most clients, and the last known space."""

    minute: int
    read_bytes_per_s: int | None
    write_bytes_per_s: int | None
    clients: int | None
    used_bytes: int | None
    size_bytes: int | None


def combine(nodes: Collection[Sequence[Sample]]) -> tuple[list[Point], int]:
    """The points of the whole cluster, and the minutes between two. Each node's samples are in order."""
    newest = [samples[-1].minute for samples in nodes if samples]
    if not newest:
        return [], 1
    # The sum of a minute that a node is about to deliver would show a drop that is none.
    last = min(each for each in newest if each >= max(newest) - _LAG_MAX_MINUTES)
    by_minute: dict[int, list[Sample]] = defaultdict(list)
    for samples in nodes:
        for each in samples:
            if each.minute <= last:
                by_minute[each.minute].append(each)

    step = (last - min(by_minute)) // POINTS_MAX + 1
    by_step: dict[int, list[list[Sample]]] = defaultdict(list)
    for minute in sorted(by_minute):
        # Steps end at multiples of their length, so that old points stay as they are.
        end = min(minute + -minute % step, last)
        by_step[end].append(by_minute[minute])
    return [to_point(end, minutes) for end, minutes in by_step.items()], step


def to_point(end: int, minutes: Sequence[Sequence[Sample]]) -> Point:
    """minutes: for each minute of a step, the samples of its nodes."""
    duration_ms = read_bytes = written_bytes = 0
    clients = []
    for samples in minutes:
        counted = [each for each in samples if each.clients is not None]
        if counted:
            duration_ms += max(each.duration_ms for each in counted)
            read_bytes += sum(each.read_bytes or 0 for each in counted)
            written_bytes += sum(each.written_bytes or 0 for each in counted)
            clients.append(sum(each.clients or 0 for each in counted))
    used_bytes, size_bytes = next(filter(None, map(_space_of, reversed(minutes))), (None, None))
    return Point(
        minute=end,
        read_bytes_per_s=1000 * read_bytes // duration_ms if duration_ms else None,
        write_bytes_per_s=1000 * written_bytes // duration_ms if duration_ms else None,
        clients=max(clients, default=None),
        used_bytes=used_bytes,
        size_bytes=size_bytes,
    )


def _space_of(samples: Sequence[Sample]) -> tuple[int, int] | None:
    """The used bytes and the size in one minute. All nodes serve the same shared file systems."""
    known = [each for each in samples if each.shared_size_bytes is not None]
    if not known:
        return None
    has_local = any(each.local_size_bytes for each in samples)
    if has_local and any(each.local_size_bytes is None for each in samples):
        return None
    if all(each.local_size_bytes is None for each in samples):
        return None
    # A node that has not applied a new share yet may lack its file system.
    shared = max(known, key=lambda each: each.shared_size_bytes or 0)
    used_bytes = (shared.shared_used_bytes or 0) + sum(each.local_used_bytes or 0 for each in samples)
    size_bytes = (shared.shared_size_bytes or 0) + sum(each.local_size_bytes or 0 for each in samples)
    return (used_bytes, size_bytes) if size_bytes else None
