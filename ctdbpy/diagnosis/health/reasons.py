# SPDX-License-Identifier: GPL-3.0-or-later
"""The condition of a reason that a node reports. No code reads a daemon's sentences."""

from __future__ import annotations

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.wire.extensions import FLAGS, HEALTH, SUSPENDED, TROUBLE, Reason


def condition_of(reason: Reason) -> Condition:
    """A reason has none if it only records what was done, or if its condition was too long to send."""
    if reason.condition is not None:
        return reason.condition
    if reason.kind in (FLAGS, HEALTH, SUSPENDED, TROUBLE, "blame"):
        return codes.REPORTED_TEXT(text=reason.text)
    return codes.NOTE(text=reason.text)
