# SPDX-License-Identifier: GPL-3.0-or-later
"""Conditions as JSON, for packets, the output of event scripts, and state files.

The JSON also has the words. The reader uses them only for a code that is newer than its own catalogue.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any, Final

from ctdbpy.conditions.codes import CATALOGUE
from ctdbpy.conditions.condition import FACT_MAX, Code, Condition, Level
from ctdbpy.errors import ProtocolError

#: Limits of what is read. Further facts and causes are dropped.
FACTS_MAX: Final = 16
CAUSES_MAX: Final = 6
_NAME_MAX: Final = 64


def encode(condition: Condition) -> str:
    """One line of ASCII."""
    links = [
        {
            "code": each.code.name,
            "level": each.level.name,
            "facts": dict(each.facts),
            "origin": each.origin,
            "text": replace(each, origin="").text,
        }
        for each in condition.chain()
    ]
    return json.dumps(links, separators=(",", ":"))


def decode(text: str) -> Condition:
    """The reverse of `encode`. Raises ProtocolError."""
    try:
        *symptoms, root = json.loads(text)[: CAUSES_MAX + 1]
        condition = _decode_link(root, None)
        for link in reversed(symptoms):
            condition = _decode_link(link, condition)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise ProtocolError(f"cannot decode a condition: {error!r}") from None
    return condition


def printable(condition: Condition) -> Condition:
    """Replace each character that is not printable by "?", so that the words are one safe line."""
    return replace(
        condition,
        facts=tuple((name, _printable(value, FACT_MAX)) for name, value in condition.facts),
        because=condition.because and printable(condition.because),
        origin=_printable(condition.origin, FACT_MAX),
    )


def _decode_link(link: Any, because: Condition | None) -> Condition:
    name, level = _printable(link["code"], _NAME_MAX), Level[link["level"]]
    facts = {
        _printable(key, _NAME_MAX): _printable(value, FACT_MAX)
        for key, value in [*link["facts"].items()][:FACTS_MAX]
    }
    code = CATALOGUE.get(name)
    if code is None:
        code, facts["text"] = Code(name, level, "{text}"), _printable(link["text"], FACT_MAX)
    origin = _printable(link["origin"], FACT_MAX)
    return Condition(code, level, tuple(sorted(facts.items())), because, origin)


def _printable(text: str, limit: int) -> str:
    if text.isprintable():
        return text[:limit]
    return "".join(each if each.isprintable() else "?" for each in text[:limit])
