# SPDX-License-Identifier: GPL-3.0-or-later
"""Which commands of `ctdbctl` work with `--api`.

The others use the files, processes or sockets of their own computer. With `--api` they would act on
the administrator's own computer, so they are refused before they begin.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, TypeVar

import click

from ctdbpy.errors import ClientError

#: The commands and groups that work, each with its exceptions.
_SUPPORTED: Final[Mapping[str, tuple[str, ...]]] = {
    **dict.fromkeys(("status", "why", "events", "top", "tunable", "fence", "completion"), ()),
    "node": ("exec", "push", "file", "memory", "port-free"),
    "ip": ("gateway", "kill", "wake"),
    "db": ("backup", "restore", "show-backup", "file-get", "file-put"),
    **dict.fromkeys(("script", "event"), ("list", "enable", "disable")),
    "cluster": ("init", "new-host", "key"),
    "config": ("import", "set"),
    "log": ("show",),
}


_F = TypeVar("_F", bound=Callable[..., object])
_api_callbacks: set[object] = set()


def supports_api(callback: _F) -> _F:
    """Mark a command that reaches the cluster only by `Session.run`. Put it directly below `@x.command`."""
    _api_callbacks.add(callback)
    return callback


def local_only_error() -> ClientError:
    """The error for a command or an option that does not work with `--api`."""
    return ClientError(
        "cannot do this over the API: run it on a node; docs/api.md lists what works with --api"
    )


def require_api_support(context: click.Context) -> None:
    """Raise ClientError unless the command of this context works with `--api`."""
    if context.command.callback in _api_callbacks:
        return
    words: list[str] = []
    while context.parent is not None:
        words.insert(0, context.info_name or "")
        context = context.parent
    if words[0] not in _SUPPORTED or set(words[1:2]) & set(_SUPPORTED[words[0]]):
        raise local_only_error()
