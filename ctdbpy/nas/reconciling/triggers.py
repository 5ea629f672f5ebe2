# SPDX-License-Identifier: GPL-3.0-or-later
"""When the reconciler runs: at `startup` and `catchup`, after a commit, and when `monitor` sees a change.

Except in those two events it is a job of the agent, because any other event cancels `monitor`.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.alerts import node_files as alerts_node
from ctdbpy.client.connection import Connection
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.diagnosis import risks
from ctdbpy.errors import CtdbpyError
from ctdbpy.nas import previous_versions, store
from ctdbpy.nas.domain import domain_names
from ctdbpy.nas.grants import walks
from ctdbpy.nas.hosts import account_notices
from ctdbpy.nas.reconciling import reconciler
from ctdbpy.runtime import checks, configured, jobs, supervisor
from ctdbpy.runtime.actions import action
from ctdbpy.runtime.event import ScriptEvent
from ctdbpy.runtime.jobs import Job, Outcome
from ctdbpy.servers.smb import configuration_cache
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

_WATCHED: Final = (
    "ctdbpy_shares.tdb",
    "ctdbpy_domain.tdb",
    "registry.tdb",
    "passdb.tdb",
    "share_info.tdb",
    alerts_node.DATABASE,
)
_DAEMON_TIMEOUT_S: Final = 5.0


def _inputs(event: ScriptEvent) -> dict[str, object]:
    """What is wanted, and what an administrator may change by hand. Raises ClientError."""
    with _connect(event) as connection:
        databases = [connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(name)) for name in _WATCHED]
        leader = connection.try_ask(Control.GET_LEADER)
    return {
        "databases": databases,
        "leader": leader,
        "samba": configuration_cache.checksum(event),
        "scripts": reconciler.enabled_scripts(event),
        "skipped": event.option("CTDB_SKIP_SERVICES"),
        "accounts": [Path("/etc", name).stat().st_ctime_ns for name in ("passwd", "group")],
    }


RECONCILE: Final = Job("reconcile", timeout_s=1200, inputs=_inputs, is_essential=True)
HAND_OVER_EXPORTS: Final = Job("exports", timeout_s=120)


def run(event: ScriptEvent) -> None:
    """Handle an event. Raises CtdbpyError to have the daemon retry `startup`."""
    if event.name == "monitor":
        _monitor(event)
    elif event.name == "startup":
        with checks.locked(lock_file(event)):
            reconciler.start(event)
    elif event.name == "catchup":
        # The node takes no address meanwhile. The job repeats and reports what fails here.
        with checks.locked(lock_file(event)):
            if store.is_current(event):
                _apply(event, [])
    elif event.name == "reconcile":
        wake.function(event)


@action(store.WAKE_ACTION, script="00.ctdb", needs_trust=False)
def wake(event: ScriptEvent) -> None:
    """Start to reconcile. That may take longer than an action has."""
    if checks.is_locked(lock_file(event)):
        jobs.trigger(event, HAND_OVER_EXPORTS)
    jobs.trigger(event, RECONCILE)


def reconcile(event: ScriptEvent) -> Outcome:
    """Bring this node in line with the desired state."""
    notices = account_notices.conditions(event)
    conditions: list[Condition] = []
    try:
        with checks.locked(lock_file(event)):
            if not store.is_current(event):
                return Outcome(None, needs_retry=True)
            is_done = _apply(event, conditions)
        if account_notices.conditions(event) != notices:
            supervisor.request_check(event)
    except (CtdbpyError, OSError) as error:
        conditions.append(codes.RECONCILE_FAILED(error=error))
        is_done = False
    return Outcome(conditions, needs_retry=not is_done)


def hand_over_exports(event: ScriptEvent) -> None:
    """Pass changed exports to 60.nfs beside a run, which may hang, and must not keep an export open."""
    reconciler.hand_over_exports(event)


def lock_file(event: ScriptEvent) -> Path:
    """A run holds this locked, against `startup`, `serve --undo` and a run of the last release."""
    return event.state_dir("nas") / "run.lock"


def _monitor(event: ScriptEvent) -> None:
    if not event.is_enabled("50.samba"):
        # The reconciler still follows Samba's configuration, but a fault in that is not this node's trouble.
        configuration_cache.follow(replace(event, conditions=[]))
    jobs.follow(event, RECONCILE)
    event.conditions.extend(account_notices.conditions(event))
    jobs.follow(event, previous_versions.JOB)
    jobs.follow(event, walks.SUPERVISE)
    domain_names.monitor(event)
    alerts_node.run(event)
    risks.run(event)


def _apply(event: ScriptEvent, conditions: list[Condition]) -> bool:
    """Returns False if something has to be tried again."""
    with _connect(event) as connection:
        has_started = connection.ask(Control.GET_RUNSTATE) == RunState.RUNNING
    return reconciler.apply_and_report(event, conditions, has_started=has_started)


def _connect(event: ScriptEvent) -> Connection:
    return Connection(configured.daemon_socket(event), timeout_s=_DAEMON_TIMEOUT_S)
