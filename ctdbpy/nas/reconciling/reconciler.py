# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs `convergence` on the real host. The caller, `node`, decides when a run is due, and holds its lock."""

from __future__ import annotations

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.nas import previous_versions, store
from ctdbpy.nas.adoption import give_back
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.domain import completion
from ctdbpy.nas.hosts.local import local_host
from ctdbpy.nas.kinds.export.kind import hand_over
from ctdbpy.nas.kinds.target.model import Target
from ctdbpy.nas.reconciling import convergence
from ctdbpy.runtime.node import Node
from ctdbpy.servers.iscsi import refused_targets


def start(node: Node) -> None:
    """Do what has to precede the servers. Raises CtdbpyError to have the daemon retry `startup`."""
    before = enabled_scripts(node)
    is_fallback = False
    try:
        give_back.update_document(node)
        document = store.read(node)
    except CheckError as error:
        # All nodes have the same document, so none would start.
        document = store.last_applied(node)
        if not document.entries:
            raise
        is_fallback = True
        node.warnings.append(f"{error}; this node starts with what it has applied last")
    with local_host(node, is_starting=True) as host:
        refused = convergence.start(host, document, is_fallback=is_fallback)
    _hand_over_refusals(node, document, refused)

    enabled = sorted(set(enabled_scripts(node)) - set(before))
    if enabled:
        # The daemon has listed this event's scripts already. It would start new ones in `monitor`, but there
        # a server that fails to start leaves the node healthy.
        raise ServiceError(codes.SERVICES_ENABLED(scripts=" and ".join(enabled)))


def apply_and_report(node: Node, conditions: list[Condition], *, has_started: bool) -> bool:
    """Bring this node in line with the document, and add what the status has to say.

    Returns False if something has to be tried again. Raises CtdbpyError and OSError.
    """
    with local_host(node) as host:
        result = convergence.reconcile(host, has_started=has_started)
    conditions += result.conditions
    _hand_over_refusals(node, result.document, result.refused)

    with_schedules = {each.script for each in result.document.with_directories() if each.snapshots}
    previous_versions.follow(node, is_needed=any(map(node.is_enabled, with_schedules)))
    membership = completion.finish(node)
    return result.is_complete and (membership is None or membership["is_complete"])


def hand_over_exports(node: Node) -> None:
    """Give the NFS server the document's exports beside a run that may hang. Raises CtdbpyError."""
    with local_host(node) as host:
        hand_over(host.nfs, host.cluster.read().prepared())


def enabled_scripts(node: Node) -> list[str]:
    """The names of the event scripts that the daemon runs."""
    names = (each.stem for each in (node.base / "events" / "legacy").glob("*.script"))
    return sorted(filter(node.is_enabled, names))


def _hand_over_refusals(node: Node, document: DesiredState, refused: dict[str, str]) -> None:
    """70.iscsi never sees a target that the reconciler refuses, but has to know that the node lacks it."""
    targets = [each for each in document.values(Target) if each.key in refused]
    refused_targets.store(node, {each.name: refused[each.key] for each in targets})
