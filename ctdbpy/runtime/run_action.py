# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs one node action for the daemon: `python -m ctdbpy.services.run_action trusted|untrusted`.

Stdin has `{"action": NAME, "arguments": {...}}`. The last line of stdout is the result as JSON or, with exit
status 1, the error.
"""

from __future__ import annotations

import inspect
import json
import os
import sys
import traceback
from dataclasses import replace
from typing import Any

from ctdbpy.client.authors import Author
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.runtime import log, subjects
from ctdbpy.runtime.declarations import Action
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.wire.text import valid_utf8


def main() -> int:
    request = sys.stdin.buffer.read()
    with open(os.dup(1), "w", encoding="utf-8") as reply:
        # Programs that the action starts must not inherit the request's password, or write into the reply.
        with open(os.devnull, "r+b") as null:
            for descriptor in (0, 1, 2):
                os.dup2(null.fileno(), descriptor)
        try:
            reply.write(json.dumps(_run(request, is_trusted=sys.argv[1:] == ["trusted"])))
        except Exception as error:
            reply.write(valid_utf8(" ".join(_describe(error).split())))
            return 1
    return 0


def _describe(error: Exception) -> str:
    if isinstance(error, CtdbpyError | OSError):
        return str(error)
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return f"{type(error).__name__} at {frame.filename}:{frame.lineno}: {error}"


def _run(request: bytes, *, is_trusted: bool) -> Any:
    try:
        fields = json.loads(request)
        name, arguments = str(fields["action"]), dict(fields["arguments"])
    except (ValueError, KeyError, TypeError, RecursionError):
        raise ServiceError("cannot run an action: the request is malformed") from None
    try:
        action = subjects.find(Action, name)
    except KeyError:
        raise ServiceError(f"cannot run {name!r}: this node's release does not have it") from None
    if action.needs_trust and not is_trusted:
        raise ServiceError(f"cannot run {name!r} over a link without TLS; see 'ctdbctl cluster key --help'")
    function = action.function()
    try:
        inspect.signature(function).bind(None, **arguments)
    except TypeError as error:
        raise ServiceError(f"cannot run {name!r} with this node's release: {error}") from None
    log.start(name)
    author = Author.from_data(fields.get("author"))
    with script_options(replace(Node.from_environment(os.environ), author=author), action.script) as node:
        return function(node, **arguments)
