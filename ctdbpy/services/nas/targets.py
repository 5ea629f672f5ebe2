# SPDX-License-Identifier: GPL-3.0-or-later
"""iSCSI targets: what they need, and how this node serves them. 70.iscsi reads them from a file."""

from __future__ import annotations

import shutil
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Final

from ctdbpy.client import event_socket
from ctdbpy.errors import ServiceError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.services.iscsi import events, portal_addresses
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import ISCSI, Target
from ctdbpy.services.nas.needs import Needs
from ctdbpy.services.nas.run import Run
from ctdbpy.services.runtime import event_scripts
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.wire.events import RunRequest

_TIMEOUT_S: Final = 60


def needs(target: Target) -> Needs:
    return Needs(
        directories=[entries.directory_of(each.file) for each in target.luns],
        secrets=[target.password_file] if target.password_file else [],
        addresses=[target.address],
    )


def with_addresses(target: Target, new: Mapping[str, str]) -> Target:
    return replace(target, address=new.get(target.address, target.address))


def write_file(run: Run) -> None:
    """Write the targets that this node can serve. One that it refuses keeps its last value here."""
    if not _has_changed(run) or not shutil.which("tgtd"):
        return
    accepted: list[Target] = []
    for target in run.document.values(Target):
        with run.refusing(target):
            check(run.event, [target])
        key = entries.key_of(target)
        last = entries.decode(key, run.applied[key]["wanted"]) if key in run.applied else None
        if isinstance(kept := last if key in run.refused else target, Target):
            accepted.append(kept)
    path = events.managed_file(run.event)
    if accepted:
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(path, entries.declare(accepted).encode(), 0o600)
    else:
        path.unlink(missing_ok=True)


def load(run: Run) -> None:
    """Have the tgtds serve the file."""
    due, gone = run.due(Target), run.gone(Target)
    if _has_changed(run) and run.event.is_enabled(ISCSI) and run.has_started:
        # Through the daemon, so that it does not run beside an event that moves an address.
        request = RunRequest(event_scripts.COMPONENT, "ipreallocated", None, _TIMEOUT_S)
        event_socket.ask(event_scripts.event_paths().event_socket, request, timeout_s=2 * _TIMEOUT_S)
        for target in due:
            if entries.key_of(target) not in run.refused:
                with run.refusing(target):
                    new = set(entries.paths_of(target)).difference(entries.paths_of(run.last_applied(target)))
                    events.wait_served(run.event, target.name, new, {e.file: e.size for e in target.luns})
    for target in (*due, *gone):
        if entries.key_of(target) not in run.refused:
            run.record(target)


def check(event: ScriptEvent, targets: Iterable[Target]) -> None:
    """Raise ServiceError unless this node has their passwords, and they fit beside those made by hand."""
    from ctdbpy.config.services import iscsi_targets

    text = entries.declare(list(targets))
    if problem := iscsi_targets.find_problem(text, with_passwords=True):
        raise ServiceError(problem)
    managed = iscsi_targets.parse(text, "targets")
    merged = events.merge(events.load_by_hand(event), managed)
    for address in managed.by_address():
        if reason := portal_addresses.why_port_is_taken(address, merged.by_address()):
            raise ServiceError(f"cannot use {address!r}: {reason}")


def why_not_grow(document: Document, public: Collection[str]) -> str:
    """What has to change before a single server gets a second node, or ""."""
    names = [repr(each.name) for each in document.values(Target) if each.address not in public]
    if not names:
        return ""
    return (
        f"a cluster serves iSCSI only at public addresses, and there is none for {', '.join(names)}; add one "
        "with 'ctdbctl ip add', make it the target's address with 'ctdbctl dump' and 'ctdbctl apply', and "
        "have the initiators log in there"
    )


def _has_changed(run: Run) -> bool:
    # A target that this node's tgtd has refused was in the file, although it never counted as applied.
    is_removing = any(run.document.value(key) is None for key in run.document.keys(Target))
    return bool(run.due(Target) or run.gone(Target) or is_removing)
