# SPDX-License-Identifier: GPL-3.0-or-later
"""Parses command-line numbers with units: `300`, `15s`, `5min`, `yes`."""

from __future__ import annotations

from typing import Any, Final

import click

from ctdbpy.config.parsing.quantities import whole_number
from ctdbpy.config.parsing.values import Invalid
from ctdbpy.errors import ClientError

_MOST: Final = 2**32 - 1


def parse(text: str, unit: str, cannot: str) -> int:
    """Parse a number of this unit. Raises a ClientError whose text begins with `prefix`."""
    try:
        number = whole_number(text, unit)
    except Invalid as error:
        raise ClientError(f"{cannot}: {error}") from None
    if number > _MOST:
        raise ClientError(f"{cannot}: the maximum is {_MOST}")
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
