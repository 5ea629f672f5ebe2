# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.services.run_action trusted|untrusted`: run one node action for the daemon.

Stdin has `{"action": NAME, "arguments": {...}}`. The last line of stdout is the result as JSON or, with exit
status 1, the error.
"""

from __future__ import annotations

import importlib
import inspect
import json
import os
import sys
import traceback
from typing import Any, Final

from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.programs import run_program
from ctdbpy.services.runtime.actions import REGISTRY
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.wire.text import valid_utf8

#: The first word of an action's name, and the module that defines such actions.
SUBJECTS: Final = {
    "maintenance": "ctdbpy.services.system.maintenance",
    "clients": "ctdbpy.services.clients.actions",
    "directory": "ctdbpy.services.storage.shared_directory",
    "domain": "ctdbpy.services.domain.steps",
    "exports": "ctdbpy.services.nfs.managed_exports",
    "host": "ctdbpy.services.network.host_names",
    "samba": "ctdbpy.services.smb.setup",
    "script": "ctdbpy.services.runtime.script_setup",
    "shares": "ctdbpy.services.smb.managed_shares",
    "api": "ctdbpy.services.system.api_database",
    "space": "ctdbpy.services.storage.space",
}

_PRINT_OPTIONS: Final = """
if [ -r "$CTDB_BASE/functions" ]; then . "$CTDB_BASE/functions"; load_script_options legacy "$1"; fi >&2
exec env -0
"""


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
    if module := SUBJECTS.get(name.partition(".")[0]):
        importlib.import_module(module)
    if (action := REGISTRY.get(name)) is None:
        raise ServiceError(f"cannot run {name!r}: this node's release does not have it")
    if action.needs_trust and not is_trusted:
        raise ServiceError(f"cannot run {name!r} over a link without TLS; see 'ctdbctl cluster key --help'")
    try:
        inspect.signature(action.function).bind(None, **arguments)
    except TypeError as error:
        raise ServiceError(f"cannot run {name!r} with this node's release: {error}") from None
    _load_options(action.script)
    return action.function(ScriptEvent.from_environment(name, (), os.environ), **arguments)


def _load_options(script: str) -> None:
    """Add a script's options to the environment. Their files are shell scripts."""
    result = run_program(["/bin/sh", "-c", _PRINT_OPTIONS, "sh", script], timeout_s=None)
    if result.status:
        raise ServiceError(f"cannot load the options of {script}: {result.errors}")
    for entry in result.stdout.split(b"\0")[:-1]:
        variable, _, value = entry.partition(b"=")
        os.environb[variable] = value


if __name__ == "__main__":
    sys.exit(main())
