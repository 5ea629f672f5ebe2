# SPDX-License-Identifier: GPL-3.0-or-later
"""What the model answers: yes, no or unknown, with the setting that decides."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Right(StrEnum):
    """READ lists a folder, or reads a file. WRITE creates a file in a folder, or changes a file's data.

    DELETE deletes a file. In a folder, it deletes a file that another user makes there.
    """

    READ = "read"
    WRITE = "write"
    DELETE = "delete"


class Verdict(StrEnum):
    YES = "yes"
    NO = "no"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Decision:
    """cause: the setting that decides, as a clause for people. Nothing parses it."""

    verdict: Verdict
    cause: str


def allowed(cause: str) -> Decision:
    return Decision(Verdict.YES, cause)


def refused(cause: str) -> Decision:
    return Decision(Verdict.NO, cause)


def unknown(cause: str) -> Decision:
    return Decision(Verdict.UNKNOWN, cause)


def all_of(*checks: Decision) -> Decision:
    """The result of checks that all have to pass: the first refusal, else the first doubt, else the last."""
    for verdict in (Verdict.NO, Verdict.UNKNOWN):
        for check in checks:
            if check.verdict is verdict:
                return check
    return checks[-1]
