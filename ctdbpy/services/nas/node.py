# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's reconciler. 00.ctdb runs it at `startup` and `monitor`, and a commit starts it on all nodes.

`monitor` only compares a few numbers with those of the last run, and repeats that run's conditions. The work
is done by a process of its own, because any other event cancels `monitor`. The modules for that work are
imported late, so that a health check does not pay for them.
"""

from __future__ import annotations

import signal
import zlib
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, CtdbpyError, ServiceError
from ctdbpy.services.alerts import node as alerts_node
from ctdbpy.services.nas import account_notices, previous_versions
from ctdbpy.services.runtime import checks, commands, configured, state, supervisor
from ctdbpy.services.runtime.actions import script_options
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb.smb_conf import ConfigurationCache
from ctdbpy.services.system import risks
from ctdbpy.wire.constants import RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

if TYPE_CHECKING:
    from ctdbpy.services.nas.run import Run

_WATCHED: Final = ("ctdbpy_shares.tdb", "ctdbpy_domain.tdb", "registry.tdb", alerts_node.DATABASE)
_DAEMON_TIMEOUT_S: Final = 5.0
#: A run that takes longer hangs. Its process then ends, and the next health check starts another.
_RUN_TIMEOUT_S: Final = 1200
_REPORTED_MAX: Final = 5


def run(event: ScriptEvent) -> None:
    """Handle an event. Raises CtdbpyError to have the daemon retry `startup`."""
    if event.name == "monitor":
        _monitor(event)
    elif event.name == "startup":
        _start(event)
    elif event.name == previous_versions.EVENT:
        signal.alarm(_RUN_TIMEOUT_S)
        previous_versions.run(event)
    elif event.name == "reconcile":
        signal.alarm(_RUN_TIMEOUT_S)
        if checks.is_locked(lock_file(event)):
            from ctdbpy.services.nas import exports, store

            with suppress(CtdbpyError):  # That run may hang, and must not keep an export open.
                exports.hand_over(event, store.read(event).prepared())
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
        if (
            not event.is_enabled("50.samba")
            and (cache := ConfigurationCache(event.state_dir("samba"))).text()
        ):
            cache.refresh(event)
        is_current = last.get("inputs") == [_cluster_inputs(connection), _node_inputs(event)]
        if not is_current and not checks.is_locked(lock_file(event)):
            commands.spawn_event("nas", "reconcile")


def _start(event: ScriptEvent) -> None:
    """A node gets no address before it has the services."""
    from ctdbpy.services.nas import give_back, store
    from ctdbpy.services.nas.entries import SambaSetup, Service
    from ctdbpy.services.nas.run import Run

    before = _enabled_scripts(event)
    with checks.locked(lock_file(event)):
        try:
            give_back.update_document(event)
            this = Run(event, store.read(event).prepared(), is_starting=True)
        except CheckError as error:
            # All nodes have the same document, so none would start.
            this = Run(event, store.last_applied(event), is_starting=True, is_fallback=True)
            if not this.document.entries:
                raise
            event.warnings.append(f"{error}; this node starts with what it has applied last")
        for _script, step in _steps():
            step(this)
    for key in (*this.document.keys(SambaSetup), *this.document.keys(Service)):
        if key in this.refused:
            raise ServiceError(codes.NOT_APPLIED(what=this.document.value(key), error=this.refused[key]))
    if enabled := sorted(set(_enabled_scripts(event)) - set(before)):
        # The daemon has listed this event's scripts already. It would start new ones in `monitor`, but there
        # a server that fails to start leaves the node healthy.
        raise ServiceError(codes.SERVICES_ENABLED(scripts=" and ".join(enabled)))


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
        if _apply_and_report(event, pnn, conditions, warnings, has_started=has_started):
            # A run changes these itself.
            inputs = [before, _node_inputs(event)]
    except Exception as error:  # Nobody reads this process's output, so a bug has to show in the status.
        text = error if isinstance(error, CtdbpyError | OSError) else repr(error)
        conditions.append(codes.RECONCILE_FAILED(error=text))
    stored = [[each.code.name, [list(fact) for fact in each.facts]] for each in dict.fromkeys(conditions)]
    state.write(_result_file(event), {"inputs": inputs, "conditions": stored, "warnings": warnings})
    if stored != last.get("conditions", []) or account_notices.conditions(event) != last_notices:
        supervisor.request_check(event)


def _apply_and_report(
    event: ScriptEvent, pnn: int, conditions: list[Condition], warnings: list[str], *, has_started: bool
) -> bool:
    """Returns False if something has to be tried again."""
    from ctdbpy.services.nas import domain, entries, preparation, store
    from ctdbpy.services.nas.document import Phase
    from ctdbpy.services.nas.run import Run

    preparation.run(event, has_started=has_started)
    this = Run(event, store.read(event).prepared(), has_started=has_started)
    document, unknown = this.document, set()
    given_up: dict[str, str] = {}
    for script, step in _steps():
        try:
            if script not in unknown:
                step(this)
        except (CtdbpyError, OSError) as error:
            unknown.add(script)
            conditions.append(codes.RECONCILE_FAILED(error=error))
            if script in ("", entries.SAMBA):
                # These are closed on all nodes, so they cannot wait for a retry.
                closed = filter(document.is_changing_file_ids, document.values(entries.Share))
                given_up |= dict.fromkeys(map(entries.key_of, closed), str(error))
    this.refused |= given_up
    tried = {
        key: entry.revision
        for key, entry in document.entries.items()
        if key in given_up or not (entry.is_settled or unknown & {"", entries.script_of(key)})
    }
    if any(not each.is_settled for each in document.entries.values()):
        with store.transaction(event) as latest:
            latest.report(pnn, tried, this.refused)
    lasting = [
        codes.NOT_APPLIED(what=value, error=error)
        for key, error in sorted(this.refused.items())
        # 60.nfs reports its exports itself.
        if (value := document.value(key)) and document.entries[key].phase != Phase.PROPOSED
        if not isinstance(value, entries.Export)
    ]
    conditions += this.conditions + lasting[:_REPORTED_MAX]
    warnings += [
        f"WARNING: the change of {each.keys[0]!r} is rolled back: {each.error}"
        for each in document.failures[-1:]
        if each.node == pnn
    ]
    with_schedules = {each.script for each in document.with_directories() if each.snapshots}
    previous_versions.follow(event, is_needed=any(map(event.is_enabled, with_schedules)))
    record = domain.finish.function(event)
    is_settled = all(each.is_settled for each in store.read(event).entries.values())
    return is_settled and not (unknown or lasting) and (record is None or record["is_complete"])


def _steps() -> list[tuple[str, Callable[[Run], None]]]:
    """The steps of a run, each with the script whose entries depend on it; "" for all."""
    from ctdbpy.services.nas import accounts, alerts, declarations, exports, samba, services, targets
    from ctdbpy.services.nas.entries import ISCSI, NFS, NODE, SAMBA

    def with_options(script: str, step: Callable[[Run], None]) -> tuple[str, Callable[[Run], None]]:
        def run_step(this: Run) -> None:
            with script_options(script or "00.ctdb", this.event.name) as this.event:
                step(this)
                this.save()

        return script, run_step

    return [
        ("", declarations.write_file),
        (NFS, exports.write_file),
        (NODE, accounts.follow),
        with_options(SAMBA, samba.configure),
        with_options(ISCSI, targets.write_file),
        with_options("", services.follow),
        with_options(SAMBA, samba.finish),
        with_options(NFS, exports.load),
        with_options(ISCSI, targets.load),
        ("alerts", alerts.follow),
    ]


def _cluster_inputs(connection: Connection) -> list[int | None]:
    numbers = [connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(name)) for name in _WATCHED]
    return [*numbers, connection.try_ask(Control.GET_LEADER)]


def _node_inputs(event: ScriptEvent) -> list[object]:
    samba = zlib.crc32(ConfigurationCache(event.state_dir("samba")).text().encode())
    accounts = [Path("/etc", name).stat().st_ctime_ns for name in ("passwd", "group")]
    return [samba, _enabled_scripts(event), event.option("CTDB_SKIP_SERVICES"), accounts]


def _enabled_scripts(event: ScriptEvent) -> list[str]:
    names = (each.stem for each in (event.base / "events" / "legacy").glob("*.script"))
    return sorted(filter(event.is_enabled, names))


def _connect(event: ScriptEvent) -> Connection:
    return Connection(configured.daemon_socket(event), timeout_s=_DAEMON_TIMEOUT_S)


def lock_file(event: ScriptEvent) -> Path:
    """The file that a run of the reconciler holds locked."""
    return event.state_dir("nas") / "run.lock"


def _result_file(event: ScriptEvent) -> Path:
    return event.state_dir("nas") / "result"
