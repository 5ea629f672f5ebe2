# SPDX-License-Identifier: GPL-3.0-or-later
"""One run of a node's reconciler. The caller, `node`, decides when a run is due, and holds its lock."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, CtdbpyError, ServiceError
from ctdbpy.services.nas import (
    accounts,
    alerts,
    declarations,
    domain,
    entries,
    exports,
    give_back,
    preparation,
    previous_versions,
    samba,
    services,
    store,
    targets,
)
from ctdbpy.services.nas.document import Phase
from ctdbpy.services.nas.entries import ISCSI, NFS, NODE, SAMBA, SambaSetup, Service
from ctdbpy.services.nas.run import Run
from ctdbpy.services.runtime.actions import script_options
from ctdbpy.services.runtime.event import ScriptEvent

_REPORTED_MAX: Final = 5


def start(event: ScriptEvent) -> None:
    """A node gets no address before it has the services."""

    before = enabled_scripts(event)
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
    if enabled := sorted(set(enabled_scripts(event)) - set(before)):
        # The daemon has listed this event's scripts already. It would start new ones in `monitor`, but there
        # a server that fails to start leaves the node healthy.
        raise ServiceError(codes.SERVICES_ENABLED(scripts=" and ".join(enabled)))


def apply_and_report(
    event: ScriptEvent, pnn: int, conditions: list[Condition], warnings: list[str], *, has_started: bool
) -> bool:
    """Returns False if something has to be tried again."""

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


def enabled_scripts(event: ScriptEvent) -> list[str]:
    names = (each.stem for each in (event.base / "events" / "legacy").glob("*.script"))
    return sorted(filter(event.is_enabled, names))


def hand_over_exports(event: ScriptEvent) -> None:
    """Give the NFS server the document's exports beside a run that may hang. Raises CtdbpyError."""
    exports.hand_over(event, store.read(event).prepared())
