# SPDX-License-Identifier: GPL-3.0-or-later
"""When the reconciler runs: at `startup` and `catchup`, after a commit, and when `monitor` sees a change.

Except in those two events it is a job of the agent, because any other event cancels `monitor`.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CtdbpyError
from ctdbpy.nas import receiver_urls, store
from ctdbpy.nas.domain import domain_names
from ctdbpy.nas.hosts import account_notices
from ctdbpy.nas.reconciling import reconciler
from ctdbpy.nas.subject import FOLLOW_SNAPSHOT_SCHEDULES, HAND_OVER_EXPORTS, RECONCILE, SUPERVISE_WALKS
from ctdbpy.runtime import checks, jobs, supervisor
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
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
    receiver_urls.DATABASE,
)
_DAEMON_TIMEOUT_S: Final = 5.0


def inputs(node: Node) -> dict[str, object]:
    """What is wanted, and what an administrator may change by hand. Raises ClientError."""
    with node.connect(timeout_s=_DAEMON_TIMEOUT_S) as connection:
        databases = [connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(name)) for name in _WATCHED]
        leader = connection.try_ask(Control.GET_LEADER)
    return {
        "databases": databases,
        "leader": leader,
        "samba": configuration_cache.checksum(node),
        "scripts": reconciler.enabled_scripts(node),
        "skipped": node.option("CTDB_SKIP_SERVICES"),
        "accounts": [Path("/etc", name).stat().st_ctime_ns for name in ("passwd", "group")],
    }


def run(node: Node, event: Event) -> None:
    """Handle an event. Raises CtdbpyError to have the daemon retry `startup`."""
    if event.name == "monitor":
        _monitor(node)
    elif event.name == "startup":
        with checks.locked(lock_file(node)):
            reconciler.start(node)
    elif event.name == "catchup":
        # The node takes no address meanwhile. The job repeats and reports what fails here.
        with checks.locked(lock_file(node)):
            if store.is_current(node):
                _apply(node, [])
    elif event.name == "reconcile":
        wake(node)


def wake(node: Node) -> None:
    """Start to reconcile. That may take longer than an action has."""
    if checks.is_locked(lock_file(node)):
        jobs.trigger(node, HAND_OVER_EXPORTS)
    jobs.trigger(node, RECONCILE)


def reconcile(node: Node) -> Outcome:
    """Bring this node in line with the desired state."""
    notices = account_notices.conditions(node)
    conditions: list[Condition] = []
    try:
        with checks.locked(lock_file(node)):
            if not store.is_current(node):
                return Outcome(None, needs_retry=True)
            is_done = _apply(node, conditions)
        if account_notices.conditions(node) != notices:
            supervisor.request_check(node)
    except (CtdbpyError, OSError) as error:
        conditions.append(codes.RECONCILE_FAILED(error=error))
        is_done = False
    return Outcome(conditions, needs_retry=not is_done)


def hand_over_exports(node: Node) -> None:
    """Pass changed exports to 60.nfs beside a run, which may hang, and must not keep an export open."""
    reconciler.hand_over_exports(node)


def lock_file(node: Node) -> Path:
    """A run holds this locked, against `startup`, `serve --undo` and a run of the last release."""
    return node.state_dir("nas") / "run.lock"


def _monitor(node: Node) -> None:
    if not node.is_enabled("50.samba"):
        # The reconciler still follows Samba's configuration, but a fault in that is not this node's trouble.
        configuration_cache.follow(replace(node, conditions=[]))
    jobs.follow(node, RECONCILE)
    node.conditions.extend(account_notices.conditions(node))
    jobs.follow(node, FOLLOW_SNAPSHOT_SCHEDULES)
    jobs.follow(node, SUPERVISE_WALKS)
    domain_names.monitor(node)


def _apply(node: Node, conditions: list[Condition]) -> bool:
    """Returns False if something has to be tried again."""
    with node.connect(timeout_s=_DAEMON_TIMEOUT_S) as connection:
        has_started = connection.ask(Control.GET_RUNSTATE) == RunState.RUNNING
    return reconciler.apply_and_report(node, conditions, has_started=has_started)
