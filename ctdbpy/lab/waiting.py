# SPDX-License-Identifier: GPL-3.0-or-later
"""Waits for an external condition or for the end of a pipe, with a timeout."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import TypeVar

from ctdbpy.errors import LabError
from ctdbpy.waiting import readable

_T = TypeVar("_T")


def wait_until(claim: str, probe: Callable[[], _T], *, timeout_s: float, pause_s: float = 0.05) -> _T:
    """Return the first true answer of `probe`. Raises `LabError` with the claim if there is none in time."""
    deadline_s = time.monotonic() + timeout_s
    while True:
        began_s = time.monotonic()
        answer = probe()
        if answer:
            return answer
        if time.monotonic() >= deadline_s:
            raise LabError(
                f"cannot wait longer until {claim}: not so within {timeout_s:g} s (last seen: {answer!r})"
            )
        # A probe that starts a program would otherwise take the CPU from what it waits for.
        time.sleep(max(pause_s, min(time.monotonic() - began_s, 10 * pause_s)))


def read_to_end(descriptor: int, *, timeout_s: float) -> str | None:
    """Read a pipe until its writer closes it, and close it. Returns None after the timeout."""
    deadline_s = time.monotonic() + timeout_s
    report = b""
    with os.fdopen(descriptor, "rb", buffering=0) as pipe:
        while readable([pipe], max(0.0, deadline_s - time.monotonic())):
            part = pipe.read(4096)
            if not part:
                return report.decode(errors="replace")
            report += part
    return None
