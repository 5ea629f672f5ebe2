# SPDX-License-Identifier: GPL-3.0-or-later
"""Types of load.pyx; see there for what the functions do."""

from __future__ import annotations

from typing import TypedDict, final

from ctdbpy.store.tdb import Tdb

class LoadResult(TypedDict):
    """Totals for one node's clients. `waits` is a latency histogram (see `bucket_us`)."""

    changes: int
    migrations: int
    wasted: int
    unanswered: int
    per_client: list[int]
    waits: dict[int, int]

class RingResult(LoadResult):
    """`passes`: how often the message was passed on."""

    passes: int

@final
class Load:
    def __init__(
        self, fds: list[int], pnn: int, db_id: int, tdb: Tdb, keys: int, size: int, seed: int
    ) -> None: ...
    def run(self, duration_s: float) -> LoadResult: ...
    def walk(self, first: int, count: int, timeout_s: float) -> LoadResult: ...
    def ring(
        self, next_pnn: int, srvid: int, starts: bool, fetches: bool, duration_s: float
    ) -> RingResult: ...

def bucket_us(bucket: int) -> int: ...
def repeat_control(fd: int, packet: bytearray, counters: tuple[int, ...], duration_s: float) -> list[int]: ...
def count_messages(fd: int, timeout_s: float) -> tuple[int, int]: ...
