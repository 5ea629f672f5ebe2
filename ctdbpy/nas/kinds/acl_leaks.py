# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps ACLs and exports apart on a server that would leak files because of them.

Only a new combination is refused, whichever of the two comes last. An export that is adopted, that comes from
a dump, or that has `unsafe_acls`, gets a warning instead. `access.preview` applies the same rule to grants.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.observation import Observation
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import Changes, select
from ctdbpy.nas.kinds.export.model import Export
from ctdbpy.nas.kinds.share.model import Share
from ctdbpy.nas.kinds.share.served import ServedDirectories
from ctdbpy.servers.facts.directories import overlaps
from ctdbpy.servers.facts.nfs_servers import ACCEPT_LEAK, LEAKING, AclFault, describe_leak


def observe(observation: Observation) -> None:
    """Ask for the server's faults only if they matter, so that a broken one holds up no other share."""
    exports = observation.document.values(Export)
    for share in _getting_acls(observation.document, observation.changes):
        if guarded_exports(share.path, exports):
            observation.facts.acl_faults = observation.observer.acl_faults()
            return


def require_none(plan: Plan) -> None:
    """Raise Refused for a change that brings ACLs and such a server together."""
    exports = plan.wanted(Export)
    shares = list(_getting_acls(plan.document, plan.changes))
    if new := list(filter(plan.has_new_path, exports.values())):
        _check_new_exports(plan, new, shares)
    if not plan.facts.acl_faults:
        return
    remaining = [
        exports.get(each.key, each)
        for each in plan.document.values(Export)
        if plan.changes.get(each.key, each) is not None
    ]
    for share in shares:
        directory = plan.facts.directories.get(share.directory)
        if directory and directory.has_windows_acls:
            continue  # The ACLs are there already, as when the share is restored. The status names them.
        with blaming(share.key):
            for reason in find_leaks(guarded_exports(share.path, remaining), plan.facts.acl_faults):
                raise ServiceError(f"cannot have {share} without --no-acls: {reason}")


def guarded_exports(path: str, exports: Iterable[Export]) -> list[Export]:
    """The exports that have files of a directory, and whose administrator has not accepted the faults."""
    return [each for each in exports if not each.unsafe_acls and overlaps(each.path, path)]


def find_leaks(exports: Iterable[Export], faults: Mapping[str, str]) -> Iterator[str]:
    """Why these exports must get no ACLs. faults: by FSAL."""
    for export in exports:
        fault = faults.get(export.fsal_name, "")
        if fault in LEAKING:
            yield f"{describe_leak(fault, export.fsal_name, export.path)}; {ACCEPT_LEAK}"


def _getting_acls(document: DesiredState, changes: Changes) -> Iterator[Share]:
    """The shares of a change that may bring Windows ACLs to a directory of the host."""
    for share in select(Share, changes).values():
        old = document.find(share)
        may_have = share.acls or (share.acls is None and old is None)
        if may_have and not share.client and not (old and old.acls and old.path == share.path):
            yield share


def _check_new_exports(plan: Plan, exports: list[Export], shares: list[Share]) -> None:
    configuration = plan.facts.configuration
    all_served = ServedDirectories(configuration)
    names = [each for each in configuration.sections if all_served.has_module(each, "acl_xattr")]
    served = ServedDirectories(configuration, [each for each in names if not configuration.location_of(each)])
    for export in exports:
        faults = {
            check["nfs"].get("acl_faults", {}).get(export.fsal_name)
            for check in plan.facts.nodes.values()
            if check["nfs"]
        }
        for fault in filter(faults.__contains__, LEAKING):
            name = served.overlapping(export.path)
            name = name or next((each.name for each in shares if overlaps(each.path, export.path)), None)
            with blaming(export.key):
                _check_new_export(plan, export, fault, name)


def _check_new_export(plan: Plan, export: Export, fault: str, share: str | None) -> None:
    """share: one that has files of the export, and keeps ACLs."""
    leak = describe_leak(fault, export.fsal_name, export.path)
    example = plan.facts.directories[export.path].misread.get(fault)
    if not (share or example):
        if fault == AclFault.IGNORES_ACLS:
            plan.note("this NFS-Ganesha ignores ACLs, so set none there")
        return
    found = f"the share {share!r} has ACLs there" if share else f"{example!r} has an ACL"
    if export.unsafe_acls or export.adopted or export.id:
        plan.warn(f"{found}, but {leak}")
    else:
        raise ServiceError(f"cannot export {export.path!r}: {found}, but {leak}; {ACCEPT_LEAK}")
