# SPDX-License-Identifier: GPL-3.0-or-later
"""Which `ctdbctl` commands work with `--api`: the derived ones, and those marked with `@supports_api`.

The others use local files, processes or sockets. With `--api` they would act on the administrator's own
computer, so they are refused before they start.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

import click

from ctdbpy.errors import ClientError

_F = TypeVar("_F", bound=Callable[..., object])
_api_callbacks: set[object] = set()


def supports_api(callback: _F) -> _F:
    """Mark a command that touches nothing local with `--api`. Put it directly below `@x.command`."""
    _api_callbacks.add(callback)
    return callback


def local_only_error() -> ClientError:
    """The error for a command or an option that does not work with `--api`."""
    return ClientError(
        "cannot do this over the API: run it on a node; docs/reference/api.md lists what works with --api"
    )


def require_api_support(context: click.Context) -> None:
    """Raise ClientError unless the command of this context works with `--api`."""
    if context.command.callback not in _api_callbacks:
        raise local_only_error()
