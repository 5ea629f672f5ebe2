# SPDX-License-Identifier: GPL-3.0-or-later
"""The kinds of warnings about a configuration. Any other warning is a plain `str`."""

from __future__ import annotations

from typing import Self

from ctdbpy.conditions.condition import Condition


class Ignored(str):
    """A warning about a line or a file that has no effect. The daemon starts, but `config check` fails."""

    __slots__ = ()


class Risky(str):
    """A warning that has a code of its own, because the status keeps showing it."""

    condition: Condition

    @classmethod
    def of(cls, condition: Condition) -> Self:
        warning = cls(f"{condition}; {condition.repair}")
        warning.condition = condition
        return warning
