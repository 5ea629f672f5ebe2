# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps this node's keytabs in step with the machine password, which any node may change in secrets.tdb."""

from __future__ import annotations

from typing import Final

from ctdbpy.client import databases
from ctdbpy.errors import CtdbpyError
from ctdbpy.services.domain import ads, membership
from ctdbpy.services.runtime import checks, commands, state
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.wire.controls import Control

_UPDATE_EVENT: Final = "update"
#: Samba has this parameter since 4.21.
_SYNC_SCRIPT: Final = "sync machine password script"
_TIMEOUT_S: Final = 120.0


def run(event: ScriptEvent) -> None:
    """Handle an event. A detached process does the update, because a domain controller may be slow."""
    result, lock = (event.state_dir("keytabs") / name for name in ("result", "lock"))
    if event.name == "startup":
        state.delete(result)
    elif event.name == "monitor":
        last = state.read_dict(result)
        if "error" in last:
            event.status_warnings.append(f"cannot update the keytabs: {last['error']}")
        if last.get("seqnum") != _secrets_seqnum(event) and not checks.is_locked(lock):
            commands.spawn_event("keytabs", _UPDATE_EVENT)
    elif event.name == _UPDATE_EVENT:
        with checks.locked(lock):
            try:
                seqnum = _secrets_seqnum(event)
                _update()
            except CtdbpyError as error:
                state.write(result, {"error": str(error)})
            else:
                state.write(result, {"seqnum": seqnum})


def _secrets_seqnum(event: ScriptEvent) -> int:
    """0 if it is unknown, as before Samba's first start."""
    try:
        with membership.connect(event) as connection:
            return int(
                connection.ask(
                    Control.GET_DB_SEQNUM, databases.find_database(connection, "secrets.tdb").db_id
                )
            )
    except CtdbpyError:
        return 0


def _update() -> None:
    parameters = ads.global_parameters()
    if ads.configured_realm(parameters):
        # With that script, each node would make all other nodes update their keytabs again.
        overrides = {_SYNC_SCRIPT: ""} if _SYNC_SCRIPT in parameters else {}
        ads.run("keytab", "create", "--machine-pass", overrides=overrides, timeout_s=_TIMEOUT_S)
