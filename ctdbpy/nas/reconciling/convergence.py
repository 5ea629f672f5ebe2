# SPDX-License-Identifier: GPL-3.0-or-later
"""One run of a node's reconciler: prepare the file system, apply all kinds, and report to the document.

A run may die at any point, and the next one begins anew. It reaches its node only through `core.ports`, so
the simulator runs this very code. `reconciler` gives it the real host.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.nas.core.kind import EVERYTHING
from ctdbpy.nas.core.ports import Host
from ctdbpy.nas.core.run import Run
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.steps import Step
from ctdbpy.nas.entries import KINDS, Switch
from ctdbpy.nas.kinds.account.kind import AccountKind
from ctdbpy.nas.kinds.export.kind import ExportKind

#: So many entries that this node lacks get a condition of their own.
_REPORTED_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class Result:
    """What a run leaves behind.

    Attributes:
        document: What the node has tried to apply.
        conditions: For the status, until the next run.
        is_complete: No further run is needed until something changes.
        refused: By key, why this node's servers do not accept an entry.
    """

    document: DesiredState
    conditions: list[Condition]
    is_complete: bool
    refused: dict[str, str]


def start(host: Host, document: DesiredState, *, is_fallback: bool = False) -> dict[str, str]:
    """Do what has to precede the servers. Raises CtdbpyError and OSError to have `startup` retried.

    Returns why this node refuses entries, by key.
    """
    run = Run(host, document.prepared(), is_starting=True, is_fallback=is_fallback)
    for _scope, stage in _stages():
        stage(run)
        run.save()
    # A node gets no address before it has the services.
    for value in run.document.values(Switch):
        if value.IS_BASIS and value.key in run.refused:
            raise ServiceError(codes.NOT_APPLIED(what=value, error=run.refused[value.key]))
    return run.refused


def reconcile(host: Host, *, has_started: bool) -> Result:
    """Bring an active node in line with the document. Raises CtdbpyError if it cannot use the document.

    has_started: the event `startup` has succeeded, so the servers run.
    """
    document = host.cluster.read()
    if prepare(host, document, has_started=has_started):
        document = host.cluster.read()
    run = Run(host, document.prepared(), has_started=has_started)
    errors = _apply_all(run)
    _report(run, errors)

    problems = [codes.RECONCILE_FAILED(error=error) for error in errors.values()]
    lasting = _lasting_refusals(run)
    is_complete = not (errors or lasting or host.cluster.read().under_way())
    return Result(run.document, problems + run.conditions + lasting[:_REPORTED_MAX], is_complete, run.refused)


def prepare(host: Host, document: DesiredState, *, has_started: bool) -> bool:
    """Do this node's steps in the file system, and report them. Returns False if it has none."""
    steps = _own_steps(host, document, has_started=has_started)
    if not steps:
        return False
    # A step may give a directory to an account of the same change.
    AccountKind().render(Run(host, document))
    tried = {}
    errors = {}
    for key, step in steps:
        if key in errors:
            continue
        tried[key] = document.entries[key].revision
        try:
            _require_mounted(host, step)
            host.storage.carry_out(step, key, document)
        except CtdbpyError as error:
            errors[key] = str(error)
        except OSError as error:
            errors[key] = f"cannot prepare {step['path']!r}: {error.strerror}"
    with host.cluster.transaction() as latest:
        latest.report_steps(host.cluster.pnn, tried, errors)
    for key, reason in errors.items():
        host.log.warning(f"refused {document.value(key) or key}: {reason}")
    return True


def _own_steps(host: Host, document: DesiredState, *, has_started: bool) -> list[tuple[str, Step]]:
    """The steps that this node has planned. The first active node also has those of nodes that are gone."""
    waiting = {key: entry.steps for key, entry in document.entries.items() if entry.steps}
    if not waiting:
        return []
    pnn = host.cluster.pnn
    active = host.cluster.active()
    # Only a node whose servers run knows a domain's users.
    stands_in = has_started and pnn == min(active, default=None)
    found = []
    for key, steps in waiting.items():
        for step in steps:
            if step["node"] == pnn or (stands_in and step["node"] not in active):
                found.append((key, step))
    # Parents come first, because a directory that is not empty keeps its permissions.
    return sorted(found, key=lambda each: each[1]["path"])


def _require_mounted(host: Host, step: Step) -> None:
    """Raise ServiceError if a step would write to the node's own disk, below an absent mount."""
    path = step["path"]
    if "location" not in step and host.storage.mount_point(path) != step["mount"]:
        raise ServiceError(f"cannot prepare {path!r}: '{step['mount']}' is no longer its mount point")


def _stages() -> Iterator[tuple[str, Callable[[Run], None]]]:
    """The stages of a run, each with its `Kind.SCOPE`."""
    yield EVERYTHING, _write_needs
    # 60.nfs applies its file at each health check. So an export closes even if a later stage hangs.
    for kind in sorted(KINDS, key=lambda each: each.SCOPE != ExportKind.SCOPE):
        yield kind.SCOPE, kind.render
    for kind in KINDS:
        yield kind.SCOPE, kind.apply


def _write_needs(run: Run) -> None:
    run.host.disk.write_needs(run.document.needs())


def _apply_all(run: Run) -> dict[str, str]:
    """Go through all stages. One server's trouble does not stop the others. Returns the errors by scope."""
    errors: dict[str, str] = {}
    for scope, stage in _stages():
        if scope in errors:
            continue
        try:
            stage(run)
            run.save()
        except (CtdbpyError, OSError) as error:
            errors[scope] = str(error)
    return errors


def _report(run: Run, errors: dict[str, str]) -> None:
    """Tell the document which entries this node has applied, and which it refuses."""
    cluster = run.host.cluster
    tried = _tried(run, errors)
    if not _is_news(run, tried):
        return
    with cluster.transaction() as latest:
        proposed = [key for key, entry in latest.proposed().items() if tried.get(key) == entry.revision]
        latest.report(cluster.pnn, tried, run.refused)
    for key in sorted(run.refused.keys() & proposed):
        run.host.log.warning(f"refused {run.document.value(key)}: {run.refused[key]}")


def _tried(run: Run, errors: dict[str, str]) -> dict[str, int]:
    """The revisions of the unsettled entries on which this run has a verdict, by key."""
    document = run.document
    tried = {}
    for key, entry in document.under_way().items():
        error = errors.get(document.script_of(key), errors.get(EVERYTHING))
        value = document.value(key)
        if error is None:
            tried[key] = entry.revision
        elif value is not None and document.is_closing(value):
            # It is closed on all nodes, so it cannot wait for a retry.
            tried[key] = entry.revision
            run.refused[key] = error
    return tried


def _is_news(run: Run, tried: dict[str, int]) -> bool:
    """Whether a report could change the document. A transaction costs each node a write to its disk."""
    under_way = run.document.under_way()
    if not under_way:
        return False
    cluster = run.host.cluster
    active = set(cluster.active())
    for key, entry in under_way.items():
        if key in tried and (cluster.pnn not in entry.applied_by or key in run.refused):
            return True
        if active <= set(entry.applied_by):
            return True  # The node that it was waiting for has left.
    return False


def _lasting_refusals(run: Run) -> list[Condition]:
    """The conditions for what this node refuses, but cannot roll back, because the others serve it."""
    conditions = []
    for key, error in sorted(run.refused.items()):
        value = run.document.value(key)
        if value is not None and not value.IS_MONITORED and not run.document.entries[key].is_proposed:
            conditions.append(codes.NOT_APPLIED(what=value, error=error, script=value.script))
    return conditions
