# SPDX-License-Identifier: GPL-3.0-or-later
"""CTDB's log levels by name and number, as in `log level` and `ctdb setdebug`."""

from __future__ import annotations

LOG_LEVELS: dict[str, int] = {"ERROR": 0, "WARNING": 1, "NOTICE": 3, "INFO": 5, "DEBUG": 10}
"""The levels by name. Other numbers up to 10 are accepted and count as the next lower named level."""

LOG_LEVEL_MAX = 10

_NUMBERS = frozenset(str(level) for level in range(LOG_LEVEL_MAX + 1))


def parse_log_level(text: str) -> int | None:
    """Return the level 0-10 for a name, the beginning of a name (in any case) or a number, else None."""
    if text[:1].isdecimal():
        return int(text) if text in _NUMBERS else None
    for name, level in LOG_LEVELS.items():
        if text and name.startswith(text.upper()):
            return level
    return None
