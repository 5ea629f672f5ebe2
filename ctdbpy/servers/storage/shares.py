# SPDX-License-Identifier: GPL-3.0-or-later
"""The health check of the directories of SMB shares and NFS exports.

`share_probes` looks at the directories, and this module decides what the findings mean. It also tells
`mount_guard` which mounts to watch. `availability` decides whether the node is worse than its peers.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Sized
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError, ServiceError
from ctdbpy.runtime import checks
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Lifetime, StateFile
from ctdbpy.servers.facts.locations import Share
from ctdbpy.servers.storage import (
    availability,
    directories,
    expected_mounts,
    mount_guard,
    mount_watcher,
    share_probes,
    space,
)
from ctdbpy.servers.storage.availability import Fault
from ctdbpy.servers.storage.expected_mounts import MountPoints, Unmounted
from ctdbpy.servers.storage.file_server import FileServer
from ctdbpy.servers.storage.share_probes import PROBES_MAX, Probe
from ctdbpy.servers.storage.space import Space

_QUOTA_TIMEOUT_S: Final = 3.0
_NEARLY_FULL_PERCENT: Final = 90

#: For each service, the directories that this node has ever seen writable.
_WRITABLE: Final = StateFile("{}.writable", set[str], Lifetime.LASTING)


@dataclass(frozen=True, slots=True)
class Rehearsal:
    """What a node would find.

    mount_points: those that are shares themselves. unmounted: the shares that it would close.
    bare: empty directories above shares, on which a file system seems to be missing.
    """

    mount_points: list[str] = field(default_factory=list)
    unmounted: Unmounted = field(default_factory=dict)
    conditions: list[Condition] = field(default_factory=list)
    bare: set[str] = field(default_factory=set)


@dataclass(slots=True)
class _Findings:
    """What one check has found.

    what: the name of a directory in messages. faults: by directory; a peer may do better.
    read_only: the directories that should be writable, and are not. usages: of those that clients can fill.
    broken: why the file systems of some directories fail, although they are mounted. bare: see `Rehearsal`.
    first_on_mount: by mount, and by whether its share is writable, a directory that stands for the others.
    """

    what: str
    unmounted: Unmounted
    faults: dict[str, Fault] = field(default_factory=dict)
    broken: list[Condition] = field(default_factory=list)
    bare: set[str] = field(default_factory=set)
    warnings: list[Condition] = field(default_factory=list)
    writable: set[str] = field(default_factory=set)
    read_only: list[str] = field(default_factory=list)
    usages: dict[str, Space] = field(default_factory=dict)
    mount_points: MountPoints = field(default_factory=dict)
    first_on_mount: dict[tuple[mounts.Mount | None, bool], str] = field(default_factory=dict)


def check(
    node: Node,
    file_server: FileServer,
    check_alive: Callable[[], None] = lambda: None,
    *,
    after_s: float = checks.REPORT_WAIT_AFTER_S,
) -> bool:
    """Check the directories, and wait while their file system stalls. Returns False if that is turned off.

    A file system that is unmounted, broken or has become read-only is a status error, and raises ServiceError
    only if a peer serves more. A full one is a status error, too, but no node is better. A missing directory
    is a warning. check_alive, after_s: as for `checks.report_long_wait`.
    """
    file_server.save_served(node)
    if mount_guard.is_skipped(node, file_server):
        with suppress(CheckError):
            availability.check(node, file_server.service, _directories(file_server.shares()), {}, {})
        return False
    _check_directories(node, file_server, check_alive, after_s)
    return True


def _check_directories(
    node: Node, file_server: FileServer, check_alive: Callable[[], None], after_s: float
) -> _Findings:
    all_shares = file_server.shares()
    shares, turn = share_probes.choose(node, file_server, all_shares)

    def check_others() -> None:
        check_alive()
        availability.raise_if_due(node, file_server.service)

    probes = share_probes.run(node, file_server, shares, check_others, after_s=after_s)

    findings = _evaluate(node, file_server, shares, probes)
    _evaluate_read_only(node, file_server, findings)
    if turn is not None:
        share_probes.save_turn(node, file_server, turn, _worth_watching(findings))

    _report_faults(node, file_server, findings)
    if findings.warnings:
        node.conditions.append(findings.warnings[0].with_facts(more=_more(findings.warnings)))
    with checks.tolerate_check_errors(node):
        _guard_mounts(node, file_server, findings)
        _remember_writable(node, file_server, findings.writable, all_shares)
        _report_space(node, findings.what, findings.usages)
    availability.check(
        node, file_server.service, _directories(all_shares), findings.unmounted, findings.faults
    )
    return findings


def check_quotas(node: Node, file_server: FileServer, paths: list[str]) -> None:
    """Report full quotas although `check` is turned off. This never fails, and waits only briefly."""
    try:
        found = directories.probe_in_child(
            paths, space.read_space, state=file_server.state_dir(node), timeout_s=_QUOTA_TIMEOUT_S
        )
    except TimeoutError:
        return
    usages = {path: each for path, each in zip(paths, found, strict=True) if not isinstance(each, OSError)}
    _report_space(node, file_server.directory_label, usages)


def rehearse(node: Node, file_server: FileServer) -> Rehearsal:
    """Check the directories as a node would, and leave the server and the node's state alone.

    Raises ServiceError if clients would lose files that they have now, or if a file system hangs or is
    broken. A disk that is merely absent costs only its own shares.
    """

    def give_up(wait: Condition) -> None:
        raise ServiceError(wait)

    with tempfile.TemporaryDirectory() as scratch:
        environ = {**node.environ, "CTDB_SOCKET": f"{scratch}/no-daemon"}
        node = replace(node, state=Path(scratch), environ=environ, conditions=[], report_wait=give_up)
        if mount_guard.is_skipped(node, file_server):
            return Rehearsal()
        findings = _check_directories(node, file_server, lambda: None, checks.REPORT_WAIT_AFTER_S)
        mount_points = expected_mounts.remembered(node, file_server)
    if findings.broken:
        raise ServiceError(findings.broken[0])
    for directory, reason in findings.unmounted.items():
        with suppress(OSError):
            if os.listdir(directory):
                raise ServiceError(f"{reason}, so the files that lie there now would not be served")
    roots = {os.path.realpath(share.directory) for share in file_server.shares()}
    shared_mounts = sorted(roots.intersection(mount_points))
    return Rehearsal(shared_mounts, findings.unmounted, node.conditions, findings.bare)


def forget(node: Node, file_server: FileServer) -> None:
    """Forget on which mounts the shares were, and which were writable: the server leaves the node."""
    expected_mounts.REMEMBERED.of(file_server.service).delete(node)
    _WRITABLE.of(file_server.service).delete(node)


# -- what the probes mean ----------------------------------------------------------------------


def _evaluate(
    node: Node, file_server: FileServer, shares: list[Share], probes: list[Probe | OSError]
) -> _Findings:
    findings = _Findings(file_server.directory_label, expected_mounts.find_unmounted(node, file_server))
    known = expected_mounts.remembered(node, file_server)
    table = mounts.read_mounts()
    for reason in findings.unmounted.values():
        expected_mounts.keep_share(findings.mount_points, known, reason.subject)
    for share, probe in zip(shares, probes, strict=True):
        if share.directory in findings.unmounted:
            continue
        if isinstance(probe, OSError):
            reason = _unreachable(findings.what, share, str(probe.strerror))
            findings.faults[share.directory] = Fault(reason)
            findings.broken.append(reason)
            # A link may lead to the broken mount, so it is unknown which one that is.
            findings.mount_points |= known
            continue
        mount = mounts.containing_mount(probe.nearest, table)
        findings.first_on_mount.setdefault((mount, share.is_writable), share.directory)
        if mount is not None:
            expected_mounts.add_share(findings.mount_points, known, mount, (share.directory, probe.nearest))
        _evaluate_share(findings, share, probe, mount)
    return findings


def _evaluate_share(findings: _Findings, share: Share, probe: Probe, mount: mounts.Mount | None) -> None:
    looks_unmounted = mount is not None and (mount.kind == "autofs" or (mount.is_local and probe.is_bare))
    if probe.missing_reason and looks_unmounted:
        error = f"'{probe.nearest}' is empty; is its file system mounted?"
        findings.faults[share.directory] = Fault(_unreachable(findings.what, share, error))
        findings.bare.add(probe.nearest)
    elif probe.missing_reason and not share.is_parent:
        findings.warnings.append(_unreachable(findings.what, share, probe.missing_reason))
    elif not probe.space["is_read_only"]:
        findings.writable.add(share.directory)
        if share.is_writable or (share.is_parent and probe.space.get("has_quota")):
            findings.usages[share.directory] = probe.space
    elif share.is_writable:
        findings.read_only.append(share.directory)


def _unreachable(what: str, share: Share, error: str) -> Condition:
    return codes.DIRECTORY_UNREACHABLE(what=what, path=share.directory, error=error, more="")


def _evaluate_read_only(node: Node, file_server: FileServer, findings: _Findings) -> None:
    """A directory that was never writable is only a warning: it may be a snapshot."""
    if not findings.read_only:
        return
    seen_writable = _WRITABLE.of(file_server.service).read(node) or set()
    for directory in findings.read_only:
        reason = codes.DIRECTORY_READ_ONLY(what=findings.what, path=directory, more="")
        may_be_intended = directory not in seen_writable
        if may_be_intended:
            findings.warnings.append(reason)
            mount = mounts.mount_of(directory)
            if mount is None or mount.kind == "fuse.ctdbpy-cache":
                continue  # A branch cache may be read-only on purpose, while the main site writes.
        findings.faults[directory] = Fault(reason, can_read=True, may_be_intended=may_be_intended)


def _report_faults(node: Node, file_server: FileServer, findings: _Findings) -> None:
    closed, read_only = dict(findings.unmounted), {}
    for directory, fault in findings.faults.items():
        if not fault.can_read:
            closed[directory] = fault.reason
        elif not fault.may_be_intended:
            read_only[directory] = fault.reason
    for code, reasons in ((codes.SHARE_CLOSED, closed), (codes.SHARE_READ_ONLY, read_only)):
        if reasons:
            names = availability.list_names(file_server.gate.names(reasons.keys()))
            node.conditions.append(code(server=file_server.name, names=names, because=reasons[min(reasons)]))


def _directories(shares: list[Share]) -> set[str]:
    return {share.directory for share in shares}


# -- what the next check has to know -----------------------------------------------------------


def _worth_watching(findings: _Findings) -> list[str]:
    """The directories that cannot wait for their turn: one on each file system, and those with a problem."""
    troubled = [each.fact("path") for each in findings.warnings]
    crowded = []
    for path, usage in findings.usages.items():
        if usage.get("has_quota") and usage["used_percent"] >= _NEARLY_FULL_PERCENT:
            crowded.append(path)
    # All faults: a peer that lists only some of them would look better.
    return [
        *findings.first_on_mount.values(),
        *findings.faults,
        *troubled[:PROBES_MAX],
        *crowded[:PROBES_MAX],
    ]


def _guard_mounts(node: Node, file_server: FileServer, findings: _Findings) -> None:
    """Remember the mounts that the shares use now, and have them watched."""
    if findings.mount_points or findings.unmounted or findings.faults:
        mount_watcher.follow(node, file_server.service)
    if findings.mount_points != expected_mounts.remembered(node, file_server):
        expected_mounts.REMEMBERED.of(file_server.service).write(node, findings.mount_points)
        mount_watcher.repeat_soon(node, file_server.service)


def _remember_writable(node: Node, file_server: FileServer, writable: set[str], shares: list[Share]) -> None:
    file = _WRITABLE.of(file_server.service)
    before = file.read(node) or set()
    if writable - before:
        still_served = before.intersection(share.directory for share in shares)
        file.write(node, writable | still_served)


# -- space -------------------------------------------------------------------------------------


def _report_space(node: Node, what: str, usages: dict[str, Space]) -> None:
    """Report full file systems and quotas.

    The conditions have no current figure, so that the verdict can merge those of all nodes.
    """
    limit = node.option_int("CTDB_SHARE_USAGE_WARNING", _NEARLY_FULL_PERCENT, minimum=1, maximum=100)
    for has_quota, full_code, nearly_code in (
        (False, codes.FILE_SYSTEM_FULL, codes.FILE_SYSTEM_NEARLY_FULL),
        (True, codes.QUOTA_FULL, codes.QUOTA_NEARLY_FULL),
    ):
        paths = [path for path, usage in usages.items() if usage.get("has_quota", False) == has_quota]
        full = [path for path in paths if usages[path]["used_percent"] == 100]
        nearly = [path for path in paths if limit <= usages[path]["used_percent"] < 100]
        if full:
            node.conditions.append(full_code(what=what, path=full[0], more=_more(full)))
        if nearly:
            node.conditions.append(nearly_code(what=what, path=nearly[0], more=_more(nearly), percent=limit))


def _more(found: Sized) -> str:
    return f"(and {len(found) - 1} more)" if len(found) > 1 else ""
