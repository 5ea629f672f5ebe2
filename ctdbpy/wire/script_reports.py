# SPDX-License-Identifier: GPL-3.0-or-later
"""The lines by which an event script reports to the daemon.

Any script can report a problem in `monitor` without failing, and can say what it waits for:

    TROUBLE: [clients cannot work: ]TEXT[; repair: WHAT TO DO]
    waiting for WHAT

If the daemon sets CONDITIONS_VARIABLE, our own scripts precede such a line, and the last line of a failure,
with the same as data. The daemon takes these lines out of the output:

    CONDITION: JSON
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.conditions import codes, encoding
from ctdbpy.conditions.condition import Condition, Level
from ctdbpy.errors import ProtocolError

CONDITIONS_VARIABLE: Final = "CTDBPY_CONDITIONS"
TROUBLE_PREFIX: Final = "TROUBLE: "
CLIENTS_CANNOT_WORK: Final = "clients cannot work: "
REPAIR: Final = "; repair: "
WAITING_FOR: Final = "waiting for "
_CONDITION_PREFIX: Final = b"CONDITION: "


@dataclass(frozen=True, slots=True)
class ScriptOutput:
    """What a script has printed, without the lines of data.

    reports: Its TROUBLE lines. last: The condition of its last line, if that is known and no TROUBLE line.
    """

    text: bytes
    reports: tuple[Condition, ...]
    last: Condition | None


def parse_output(output: bytes) -> ScriptOutput:
    """Read the output of any script. A report that comes without data gets a general code."""
    kept, reports = [], []
    announced: Condition | None = None
    last: Condition | None = None
    for data in output.splitlines(keepends=True):
        line = data.decode(errors="replace")
        if data.startswith(_CONDITION_PREFIX):
            with suppress(ProtocolError):
                announced = encoding.decode(line[len(_CONDITION_PREFIX) :])
                continue
        kept.append(data)
        if line.startswith(TROUBLE_PREFIX):
            reports.append(announced or parse_report(" ".join(line.removeprefix(TROUBLE_PREFIX).split())))
            last = None
        elif line.startswith(WAITING_FOR):
            last = announced or codes.SCRIPT_WAITS(what=line.removeprefix(WAITING_FOR).strip())
        elif line.strip():
            last = announced
        announced = None
    return ScriptOutput(b"".join(kept), tuple(reports), last)


def parse_report(report: str) -> Condition:
    """The condition for what follows TROUBLE_PREFIX."""
    text, _, repair = report.removeprefix(CLIENTS_CANNOT_WORK).partition(REPAIR)
    code = codes.SCRIPT_ERROR if report.startswith(CLIENTS_CANNOT_WORK) else codes.SCRIPT_WARNING
    return code(text=text, because=codes.SCRIPT_ADVICE(text=repair) if repair else None)


def format_report(condition: Condition) -> str:
    """What follows TROUBLE_PREFIX for a condition. Older releases get it this way from other nodes, too."""
    return (CLIENTS_CANNOT_WORK if condition.level is Level.ERROR else "") + format_advice(condition)


def format_advice(condition: Condition) -> str:
    """The words and the repair of a condition as one line."""
    text = replace(condition, origin="").text + (REPAIR + condition.repair if condition.repair else "")
    return " ".join(text.split())


def format_data(condition: Condition) -> str:
    """The line of data for a condition."""
    return _CONDITION_PREFIX.decode() + encoding.encode(condition)
