# SPDX-License-Identifier: GPL-3.0-or-later
"""When a snapshot is due, and which ones are kept. This module does no I/O.

A schedule such as `hourly=24,daily=7` keeps the first snapshot of each of the last 24 hours, and of each of
the last 7 days, that have one. It counts snapshots and not their age, so neither an outage nor a wrong clock
makes all of them expire. Periods are in UTC, because the nodes' time zones may differ.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from datetime import datetime, timedelta
from typing import Final

from ctdbpy.errors import InvalidArgument

DIRECTORY: Final = ".snap"
#: The name of a snapshot, for strftime(3).
NAME_FORMAT: Final = "ctdbpy-%Y.%m.%d-%H.%M.%S"
#: CephFS allows 100 snapshots of a directory. The rest is for those that are taken by command.
SCHEDULED_MAX: Final = 90
EXTRA_MAX: Final = 9
#: Another node may have taken a snapshot since this one has read the clock.
_CLOCK_SKEW: Final = timedelta(minutes=30)

#: The shortest first. Each function returns the same for all times of one period.
_PERIODS: Final[Mapping[str, Callable[[datetime], object]]] = {
    "frequent": lambda at: (at.date(), at.hour, at.minute // 15),
    "hourly": lambda at: (at.date(), at.hour),
    "daily": lambda at: at.date(),
    "weekly": lambda at: at.isocalendar()[:2],
    "monthly": lambda at: (at.year, at.month),
}


def parse(text: str) -> dict[str, int]:
    """By period, how many snapshots to keep; the shortest period first. Raises InvalidArgument."""
    counts: dict[str, int] = {}
    words = re.sub(r"\s*=\s*", "=", text.lower()).replace(",", " ").split()
    for word in [] if words in (["off"], ["no"]) else words:
        period, _, count = word.partition("=")
        if period not in _PERIODS or period in counts or not re.fullmatch("[1-9][0-9]{0,8}", count):
            raise InvalidArgument(
                f"cannot use {word!r} for snapshots: say how many to keep, as in 'hourly=24,daily=7'; "
                f"the periods are {', '.join(_PERIODS)}"
            )
        counts[period] = int(count)
    if sum(counts.values()) > SCHEDULED_MAX:
        raise InvalidArgument(f"cannot keep {sum(counts.values())} snapshots: the most is {SCHEDULED_MAX}")
    return {period: counts[period] for period in _PERIODS if period in counts}


def normalize(text: str) -> str:
    """A schedule as it is stored; "" for none. Raises InvalidArgument."""
    return ",".join(f"{period}={count}" for period, count in parse(text).items())


def merge(schedules: Collection[str]) -> str:
    """The schedule that keeps what any of these does. Raises InvalidArgument if that is too much."""
    counts = [parse(each) for each in schedules]
    most = {period: max((each.get(period, 0) for each in counts), default=0) for period in _PERIODS}
    return normalize(",".join(f"{period}={count}" for period, count in most.items() if count))


def includes(schedule: str, other: str) -> bool:
    """Whether a schedule keeps all that the other does."""
    return all(count <= parse(schedule).get(period, 0) for period, count in parse(other).items())


def in_future(taken: Collection[datetime], now: datetime) -> set[datetime]:
    """These must not count for a schedule: they would stay the newest, and all real ones would expire."""
    return {at for at in taken if at > now + _CLOCK_SKEW}


def is_due(schedule: str, taken: Collection[datetime], now: datetime) -> bool:
    """Whether one of the present periods has no snapshot yet."""
    return any(_PERIODS[name](now) not in map(_PERIODS[name], taken) for name in parse(schedule))


def scheduled(schedule: str, taken: Collection[datetime]) -> set[datetime]:
    """The snapshots that the schedule keeps."""
    return {at for name, count in parse(schedule).items() for at in _firsts(name, taken)[-count:]}


def expired(schedule: str, taken: Collection[datetime]) -> list[datetime]:
    """The snapshots to delete. One that was taken by command goes with its shortest period's first one."""
    name, count = next(iter(parse(schedule).items()))
    recent, kept = _firsts(name, taken)[-count:], scheduled(schedule, taken)
    return sorted(at for at in taken if at not in kept and at < recent[0])


def _firsts(name: str, taken: Collection[datetime]) -> list[datetime]:
    return sorted({_PERIODS[name](at): at for at in sorted(taken, reverse=True)}.values())
