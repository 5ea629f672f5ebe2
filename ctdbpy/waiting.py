# SPDX-License-Identifier: GPL-3.0-or-later
"""Waits for files, and polls where nothing reports a change. The daemon's loop must use neither."""

from __future__ import annotations

import math
import select
import time
from collections.abc import Iterable, Iterator
from typing import Final, Protocol, TypeVar

#: poll(2) cannot wait for longer than 24 days, other than for ever.
_TIMEOUT_MAX_S: Final = 2_000_000


class _HasDescriptor(Protocol):
    def fileno(self) -> int: ...


_File = TypeVar("_File", bound=int | _HasDescriptor)


def readable(files: Iterable[_File], timeout_s: float | None = None) -> list[_File]:
    """Wait until some of these have input or have ended, and return them. Empty after the timeout.

    Unlike `select.select`, this takes descriptors above 1,023.
    """
    by_number, poll = (
        {each if isinstance(each, int) else each.fileno(): each for each in files},
        select.poll(),
    )
    for number in by_number:
        poll.register(number, select.POLLIN)
    timeout_ms = None if timeout_s is None or timeout_s > _TIMEOUT_MAX_S else 1000 * max(timeout_s, 0)
    return [by_number[number] for number, _ in poll.poll(timeout_ms)]


def attempts(interval_s: float, timeout_s: float = math.inf) -> Iterator[None]:
    """Yield at once, and then after each sleep of `interval_s`, until an attempt ends after the timeout."""
    deadline_s = time.monotonic() + timeout_s
    yield
    while time.monotonic() < deadline_s:
        time.sleep(interval_s)
        yield


def sleep_until(deadline_s: float) -> None:
    """Sleep until this time of the monotonic clock, to keep a pace."""
    if (left_s := deadline_s - time.monotonic()) > 0:
        time.sleep(left_s)
