# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's reconciler. 00.ctdb runs it at `startup` and `monitor`, and a commit starts it on all nodes.

`monitor` only compares a few numbers with those of the last run, and repeats that run's conditions. The work
is done by a process of its own, because any other event cancels `monitor`.
"""

from __future__ import annotations

import signal
import zlib
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CtdbpyError
from ctdbpy.services.alerts import node as alerts_node
from ctdbpy.services.nas import account_notices, previous_versions, reconciler
from ctdbpy.services.runtime import checks, commands, configured, state, supervisor
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import configuration_cache
from ctdbpy.services.system import risks
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

_WATCHED: Final = ("ctdbpy_shares.tdb", "ctdbpy_domain.tdb", "registry.tdb", alerts_node.DATABASE)
_DAEMON_TIMEOUT_S: Final = 5.0
#: A run that takes longer hangs. Its process then ends, and the next health check starts another.
_RUN_TIMEOUT_S: Final = 1200


def run(event: ScriptEvent) -> None:
    """Handle an event. Raises CtdbpyError to have the daemon retry `startup`."""
    if event.name == "monitor":
        _monitor(event)
    elif event.name == "startup":
        with checks.locked(lock_file(event)):
            reconciler.start(event)
    elif event.name == previous_versions.EVENT:
        signal.alarm(_RUN_TIMEOUT_S)
        previous_versions.run(event)
    elif event.name == "reconcile":
        signal.alarm(_RUN_TIMEOUT_S)
        if checks.is_locked(lock_file(event)):
            with suppress(CtdbpyError):  # That run may hang, and must not keep an export open.
                reconciler.hand_over_exports(event)
        with ExitStack() as running:
            # One run may wait for the present one. It will see all that a third one would.
            try:
                with checks.locked(event.state_dir("nas") / "next.lock", blocking=False):
                    running.enter_context(checks.locked(lock_file(event)))
            except BlockingIOError:
                return
            _reconcile(event)


def _monitor(event: ScriptEvent) -> None:
    last = state.read_dict(_result_file(event))
    event.conditions.extend(
        codes.CATALOGUE[name](**dict(facts)) for name, facts in last.get("conditions", ())
    )
    event.conditions.extend(account_notices.conditions(event))
    event.warnings.extend(last.get("warnings", ()))
    previous_versions.monitor(event)
    alerts_node.run(event)
    risks.run(event)  # 00.ctdb starts only one process.
    with suppress(CtdbpyError), _connect(event) as connection:
        if not event.is_enabled("50.samba") and configuration_cache.text(event):
            configuration_cache.refresh(event)
        is_current = last.get("inputs") == [_cluster_inputs(connection), _node_inputs(event)]
        if not is_current and not checks.is_locked(lock_file(event)):
            commands.spawn_event("nas", "reconcile")


def _reconcile(event: ScriptEvent) -> None:
    last = state.read_dict(_result_file(event))
    last_notices = account_notices.conditions(event)
    conditions: list[Condition] = []
    warnings: list[str] = []
    inputs = None
    try:
        with _connect(event) as connection:
            if connection.pnn not in active(Cluster(connection).nodes()):
                return
            pnn, before = connection.pnn, _cluster_inputs(connection)
            has_started = connection.ask(Control.GET_RUNSTATE) == RunState.RUNNING
        if reconciler.apply_and_report(event, pnn, conditions, warnings, has_started=has_started):
            # A run changes these itself.
            inputs = [before, _node_inputs(event)]
    except Exception as error:  # Nobody reads this process's output, so a bug has to show in the status.
        text = error if isinstance(error, CtdbpyError | OSError) else repr(error)
        conditions.append(codes.RECONCILE_FAILED(error=text))
    stored = [[each.code.name, [list(fact) for fact in each.facts]] for each in dict.fromkeys(conditions)]
    state.write(_result_file(event), {"inputs": inputs, "conditions": stored, "warnings": warnings})
    if stored != last.get("conditions", []) or account_notices.conditions(event) != last_notices:
        supervisor.request_check(event)


def _cluster_inputs(connection: Connection) -> list[int | None]:
    numbers = [connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(name)) for name in _WATCHED]
    return [*numbers, connection.try_ask(Control.GET_LEADER)]


def _node_inputs(event: ScriptEvent) -> list[object]:
    samba = zlib.crc32(configuration_cache.text(event).encode())
    accounts = [Path("/etc", name).stat().st_ctime_ns for name in ("passwd", "group")]
    return [samba, reconciler.enabled_scripts(event), event.option("CTDB_SKIP_SERVICES"), accounts]


def _connect(event: ScriptEvent) -> Connection:
    return Connection(configured.daemon_socket(event), timeout_s=_DAEMON_TIMEOUT_S)


def lock_file(event: ScriptEvent) -> Path:
    """The file that a run of the reconciler holds locked."""
    return event.state_dir("nas") / "run.lock"


def _result_file(event: ScriptEvent) -> Path:
    return event.state_dir("nas") / "result"
