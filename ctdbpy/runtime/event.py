# SPDX-License-Identifier: GPL-3.0-or-later
"""An event, as its handler gets it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Event:
    """name: such as "monitor". arguments: those that upstream passes with this event."""

    name: str
    arguments: tuple[str, ...] = ()
