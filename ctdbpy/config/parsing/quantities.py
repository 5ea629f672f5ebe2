# SPDX-License-Identifier: GPL-3.0-or-later
"""Parses numbers, times, sizes, yes and no, for cluster.yaml and command lines.

Upstream's files follow upstream's rules instead, for example that a leading 0 makes a number octal.
"""

from __future__ import annotations

import re
from fractions import Fraction
from typing import Final

from ctdbpy.config.parsing.values import InvalidValue

_QUANTITY: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*([A-Za-zµ]*)")
#: Many languages write a thousand like this.
_THOUSANDS: Final = re.compile(r"[1-9][0-9]{0,2}\.000")
_HEXADECIMAL: Final = re.compile(r"0[xX][0-9a-fA-F]+")
#: Units in microseconds.
_TIME_UNITS: Final = {
    **dict.fromkeys(("us", "µs", "usec"), 1),
    **dict.fromkeys(("ms", "msec"), 1000),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1_000_000),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60_000_000),
    **dict.fromkeys(("h", "hour", "hours"), 3_600_000_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000_000),
}
_SIZE_UNITS: Final = {
    **dict.fromkeys(("b", "byte", "bytes"), 1),
    **{f"{prefix}b": 1000**power for power, prefix in enumerate("kmgt", start=1)},
    **{
        f"{prefix}{end}": 1024**power
        for power, prefix in enumerate("kmgt", start=1)
        for end in ("", "ib", "i")
    },
}
_BOOLEANS: Final = {
    **dict.fromkeys(("true", "yes", "on"), True),
    **dict.fromkeys(("false", "no", "off"), False),
}


def parse_bool(text: str) -> bool:
    """Parse yes or no, also true, false, on, off, 1 and 0. Raises InvalidValue."""
    found = {"1": True, "0": False}.get(text, _BOOLEANS.get(text.lower()))
    if found is None:
        raise InvalidValue("write yes or no")
    return found


def parse_quantity(text: str, unit: str = "", *, multiple_of: int = 0) -> int:
    """Parse a quantity and convert it to `unit`: s, ms or us for times, bytes for sizes, flag for yes and no.

    Raises InvalidValue if the text is not a number, has a unit of another kind, or is not a whole number of
    `unit`. multiple_of: round up to that instead.
    """
    text = text.strip()
    if unit == "flag" and text.lower() in _BOOLEANS:
        return int(parse_bool(text))
    if _HEXADECIMAL.fullmatch(text):
        return int(text, 16)
    found = _QUANTITY.fullmatch(text)
    units = _SIZE_UNITS if unit == "bytes" else _TIME_UNITS if unit in ("s", "ms", "us") else {}
    if found is None or (found[2] and found[2].lower() not in units):
        raise InvalidValue(_FORMAT_HINTS.get(unit, "write a whole number"))
    if _THOUSANDS.fullmatch(text):
        raise InvalidValue(
            f"it may mean {text.partition('.')[0]} or {text.replace('.', '')}; write one of them"
        )
    number = Fraction(found[1])
    if found[2]:
        number = number * units[found[2].lower()] / units[{"bytes": "b"}.get(unit, unit)]
    if multiple_of:
        return -(-number // multiple_of) * multiple_of
    if number.denominator != 1:
        raise InvalidValue(f"it is not a whole number of {_UNIT_NAMES.get(unit, 'them')}")
    return int(number)


def format_quantity(value: int, unit: str) -> str:
    """Format a value with its unit."""
    if unit == "flag":
        return str(value) if value > 1 else f"{value} ({'yes' if value else 'no'})"
    return f"{value} {unit}".rstrip()


_UNIT_NAMES: Final = {"s": "seconds", "ms": "milliseconds", "us": "microseconds", "bytes": "bytes"}
_FORMAT_HINTS: Final = {
    "s": "write a time, such as 15, 15 s or 5 min",
    "ms": "write a time, such as 500, 500 ms or 2 s",
    "us": "write a time, such as 300 or 300 us",
    "bytes": "write a size, such as 1000000 or 10 MB",
    "flag": "write yes or no",
}
