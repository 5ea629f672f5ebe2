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
from dataclasses import replace
from typing import Any, Final

from ctdbpy.client.authors import Author
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.runtime import log
from ctdbpy.runtime.actions import REGISTRY, script_options
from ctdbpy.wire.text import valid_utf8

#: The first word of an action's name, and the module that defines such actions.
SUBJECTS: Final = {
    "access": "ctdbpy.nas.grants.query",
    "accounts": "ctdbpy.nas.accounts",
    "adoption": "ctdbpy.nas.adoption.share_adoption",
    "alerts": "ctdbpy.alerts.receivers",
    "availability": "ctdbpy.servers.storage.availability",
    "maintenance": "ctdbpy.maintenance.own_record",
    "bricks": "ctdbpy.servers.storage.bricks",
    "clients": "ctdbpy.servers.smb.clients.actions",
    "directory": "ctdbpy.servers.storage.shared_directory",
    "domain": "ctdbpy.servers.domain.steps",
    "export_adoption": "ctdbpy.nas.adoption.export_adoption",
    "exports": "ctdbpy.nas.exports",
    "grants": "ctdbpy.nas.grants.grants",
    "holders": "ctdbpy.servers.nfs.holders",
    "host": "ctdbpy.system.host",
    "nas": "ctdbpy.nas.commit",
    "document": "ctdbpy.nas.reconciling.triggers",
    "inspection": "ctdbpy.nas.planning.inspection",
    "membership": "ctdbpy.nas.domain.completion",
    "opened_folders": "ctdbpy.nas.grants.opened_folders",
    "overview": "ctdbpy.nas.overview",
    "survey": "ctdbpy.nas.planning.survey",
    "preview": "ctdbpy.nas.grants.preview",
    "reach": "ctdbpy.nas.grants.reach",
    "risks": "ctdbpy.diagnosis.risks",
    "samba": "ctdbpy.servers.smb.setup",
    "script": "ctdbpy.runtime.script_setup",
    "settings": "ctdbpy.system.settings",
    "shares": "ctdbpy.servers.smb.share_list",
    "api": "ctdbpy.servers.api.api_database",
    "api_server": "ctdbpy.servers.api.api_server",
    "smbd": "ctdbpy.servers.smb.smbd",
    "snapshots": "ctdbpy.nas.previous_versions",
    "space": "ctdbpy.servers.storage.space",
    "walks": "ctdbpy.nas.grants.walks",
}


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
    log.start(name)
    with script_options(action.script, name) as event:
        author = Author.from_data(fields.get("author"))
        return action.function(replace(event, author=author), **arguments)


if __name__ == "__main__":
    sys.exit(main())
