# SPDX-License-Identifier: GPL-3.0-or-later
"""Parses command-line durations: `300`, `15s`, `5min`."""

from __future__ import annotations

from typing import Any, Final

import click

from ctdbpy.config.parsing.quantities import parse_quantity
from ctdbpy.config.parsing.values import InvalidValue

_MAX: Final = 2**32 - 1


class Seconds(click.ParamType):  # type: ignore[type-arg]  # click before 8.2 has none
    """A duration; the command gets whole seconds, at least one."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        try:
            number = parse_quantity(value, "s")
        except InvalidValue as error:
            self.fail(f"{value!r} is not valid: {error}", param, ctx)
        if number > _MAX:
            self.fail(f"{value!r} is not valid: the maximum is {_MAX}", param, ctx)
        if not number:
            self.fail("the minimum is 1 s", param, ctx)
        return number


class Timeout(Seconds):
    """A duration that may also be 0, or a fraction of a second."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            number = float(value)
        except ValueError:
            return float(super().convert(value, param, ctx))
        if not number >= 0:
            self.fail("the minimum is 0", param, ctx)
        return number


SECONDS: Final = Seconds()
TIMEOUT: Final = Timeout()
