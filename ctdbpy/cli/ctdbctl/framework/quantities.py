# SPDX-License-Identifier: GPL-3.0-or-later
"""Parses command-line numbers with units: `300`, `15s`, `5min`, `yes`."""

from __future__ import annotations

from typing import Any, Final

import click

from ctdbpy.config.parsing.quantities import parse_quantity
from ctdbpy.config.parsing.values import InvalidValue
from ctdbpy.errors import ClientError

_MAX: Final = 2**32 - 1


def parse(text: str, unit: str, prefix: str) -> int:
    """Parse a number of this unit. Raises a ClientError whose text begins with `prefix`."""
    try:
        number = parse_quantity(text, unit)
    except InvalidValue as error:
        raise ClientError(f"{prefix}: {error}") from None
    if number > _MAX:
        raise ClientError(f"{prefix}: the maximum is {_MAX}")
    return number


class Seconds(click.ParamType):  # type: ignore[type-arg]  # click before 8.2 has none
    """A duration; the command gets whole seconds, at least one."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        try:
            number = parse(value, "s", f"{value!r} is not valid")
        except ClientError as error:
            self.fail(str(error), param, ctx)
        if not number:
            self.fail("the minimum is 1 s", param, ctx)
        return number


SECONDS: Final = Seconds()
