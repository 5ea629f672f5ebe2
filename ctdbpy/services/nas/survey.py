# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects the facts for a change from all active nodes, and has it planned.

It writes only marker files and scratch directories. This is one node action, so that these are removed even
if the command dies.
"""

from __future__ import annotations

import grp
import os
import pwd
import secrets
import shutil
import stat
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import cache
from typing import TypedDict

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, absent, active
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.accounts.model import Account
from ctdbpy.services.facts.locations import CEPH_NEW, Location
from ctdbpy.services.nas import entries, inspection, lun_files, new_accounts, share_storage, store
from ctdbpy.services.nas.commit import Refusal, decode_changes, to_refusal
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import (
    NFS,
    SAMBA,
    Continuous,
    Export,
    Fields,
    LocalOpenIds,
    Share,
    Target,
    Value,
)
from ctdbpy.services.nas.inspection import Directory
from ctdbpy.services.nas.planning.facts import DirectoryFacts, Facts
from ctdbpy.services.nas.planning.plan import Plan, Refused, blaming
from ctdbpy.services.nas.planning.planner import plan_change
from ctdbpy.services.nas.steps import Step
from ctdbpy.services.nfs import managed_exports, overlap
from ctdbpy.services.nfs.locking import nlm_forwarding
from ctdbpy.services.nfs.servers import ganesha_acls
from ctdbpy.services.nfs.servers.base import ConfiguredExport
from ctdbpy.services.runtime.actions import action, script_options
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.node_actions import require_all, run_on_nodes
from ctdbpy.services.smb import accounts, direct_shares, file_ids, setup
from ctdbpy.services.storage import cephfs_sessions, direct_directory, locations, shared_directory
from ctdbpy.services.storage.cephfs_sessions import Sessions
from ctdbpy.services.storage.shared_directory import MountedDirectory
from ctdbpy.wire.constants import NodeFlag

_Changes = Mapping[str, Value | None]


class Planned(TypedDict, total=False):
    """A refusal, or else the fields of a `planning.plan.Plan`."""

    refusal: Refusal
    changes: dict[str, Fields | None]
    steps: dict[str, list[Step]]
    used_ids: list[int]
    notes: list[str]
    directory_notes: list[str]
    warnings: list[str]
    handles: str


@action("survey.plan", script=SAMBA)
def plan(
    event: ScriptEvent, *, changes: dict[str, Fields | None], scripts: list[str], is_strict: bool
) -> Planned:
    """scripts: the services that the change needs. is_strict: see `inspection.Directory`."""
    try:
        document, values = store.read(event), decode_changes(changes)
        with Sessions() as sessions:
            with store.connect(event) as connection:
                values |= new_accounts.plan(event, connection, document, values)
                facts = _ask_nodes(connection, document, values, scripts, sessions, is_strict=is_strict)
            _inspect_here(facts, document, values, sessions)
        found = plan_change(document, facts, values, scripts)
    except Refused as refused:
        return Planned(refusal=refused.refusal)
    except CtdbpyError as error:
        return Planned(refusal=to_refusal(error))
    return Planned(
        changes={key: entries.encode(each) if each else None for key, each in found.changes.items()},
        steps=found.steps,
        used_ids=found.used_ids,
        notes=found.notes,
        directory_notes=found.directory_notes,
        warnings=found.warnings,
        handles=found.handles,
    )


def rehearse(event: ScriptEvent, shares: list[Share]) -> Plan:
    """Plan the first shares of a single node before its daemon runs. Raises CtdbpyError."""
    document, token = Document(), secrets.randbits(48)
    changes = {entries.key_of(each): each for each in shares}
    directories = list(_new_directories(document, changes, is_strict=True))
    with ExitStack() as markers:
        for each in directories:
            shared_directory.mark(each["path"], token, markers)
        check = inspection.check.function(
            event, servers=[SAMBA], directories=directories, token=token, names={}, others={}
        )
    try:
        facts = Facts(0, {0: check}, secrets.token_hex(16))
        _add_views(facts, directories)
        with Sessions() as sessions:
            _inspect_here(facts, document, changes, sessions)
        return plan_change(document, facts, changes, [SAMBA])
    except Refused as refused:
        raise ServiceError(str(refused)) from None


# -- all nodes -----------------------------------------------------------------------------------


def _ask_nodes(
    connection: Connection,
    document: Document,
    changes: _Changes,
    scripts: list[str],
    sessions: Sessions,
    *,
    is_strict: bool,
) -> Facts:
    token, directories = secrets.randbits(48), list(_new_directories(document, changes, is_strict=is_strict))
    shares = [
        (key, each, document.find(each) or Share("", ""))
        for key, each in changes.items()
        if isinstance(each, Share)
    ]
    new_shares = {new.identity for _, new, old in shares if not old.name}
    # The hosts get these accounts only with the change.
    coming = {each.list_entry: str(each.id) for each in changes.values() if isinstance(each, Account)}
    for each in directories:
        each["owner"] = coming.get(each["owner"], each["owner"])
        each["group"] = coming.get(f"@{each['group']}", each["group"])
    with ExitStack() as markers:
        defaults = inspection.global_parameters(directories)
        for each in directories:
            with blaming(each["key"]):
                if location := inspection.location_of(each, defaults):
                    direct_directory.mark(sessions, location, token, markers)
                else:
                    shared_directory.mark(each["path"], token, markers)
        results, errors = run_on_nodes(
            connection,
            sorted(active(Cluster(connection).nodes()), key=lambda pnn: pnn != connection.pnn),
            inspection.check,
            servers=sorted({*scripts, *(each.script for each in changes.values() if each)}),
            directories=directories,
            token=token,
            names={
                key: sorted(names)
                for key, new, old in shares
                if (names := {*new.allow} - {*old.allow, *coming})
            },
            others={
                key: entries.encode(each)
                for key, each in changes.items()
                if isinstance(each, Target | LocalOpenIds)
                or (isinstance(each, Continuous) and each.identity not in new_shares)
            },
            identified=_with_other_file_ids(document, changes),
            options={key: found for key, new, old in shares if (found := new.new_options(old))},
            grantees={
                key: sorted(names)
                for key, new, old in shares
                if (names := new.grantees - {*old.grantees, *coming})
            },
        )
    # A node that was lost while it was asked counts like one that was off before.
    nodes = Cluster(connection).nodes()
    errors = {pnn: each for pnn, each in errors.items() if pnn not in absent(nodes) or pnn == connection.pnn}
    facts = Facts(connection.pnn, require_all((results, errors)), secrets.token_hex(16), absent(nodes))
    _add_views(facts, directories)
    if any(check["nfs"] and not check["nfs"]["is_enabled"] for check in facts.nodes.values()):
        own = {node.pnn: node.address.host for node in nodes if not node.flags & NodeFlag.DELETED}
        facts.why_not_forward = nlm_forwarding.why_not_between(own) or nlm_forwarding.why_not_on_link(
            own.values()
        )
    return facts


def _add_views(facts: Facts, directories: list[Directory]) -> None:
    for pnn, check in facts.nodes.items():
        if refusal := check["refusal"]:
            raise Refused({**refusal, "text": f"node {pnn}: {refusal['text']}"})
        for each, view in zip(directories, check["views"], strict=True):
            facts.views.setdefault((each["key"], each["path"]), {})[pnn] = view


def _with_other_file_ids(document: Document, changes: _Changes) -> list[str]:
    return [
        e.path for e in changes.values() if isinstance(e, Share) and e.has_other_file_ids(document.find(e))
    ]


def _new_directories(document: Document, changes: _Changes, *, is_strict: bool) -> Iterator[Directory]:
    for key, value in changes.items():
        new = set(entries.paths_of(value)).difference(entries.paths_of(document.value(key)))
        if isinstance(value, Share) and value.client:
            if (old := document.find(value)) is None or old.directory != value.directory:
                yield Directory(
                    key=key,
                    path=value.directory,
                    owner=value.owner,
                    group=value.group,
                    is_strict=is_strict and not (old and old.path == value.path),
                    share=entries.encode(value),
                )
        elif isinstance(value, Share | Export) and new:
            yield Directory(
                key=key, path=value.path, owner=value.owner, group=value.group, is_strict=is_strict
            )
        else:
            for path in sorted(set(map(entries.directory_of, new))):
                yield Directory(key=key, path=path, owner="", group="", is_strict=False)


# -- this node -----------------------------------------------------------------------------------


def _inspect_here(facts: Facts, document: Document, changes: _Changes, sessions: Sessions) -> None:
    probes = share_storage.Probes()
    direct = {key for key, each in changes.items() if isinstance(each, Share) and each.client}
    for key, path in facts.views:
        if key not in direct:
            with blaming(key):
                _directory(facts, path)
    identified = [_directory(facts, path) for path in _with_other_file_ids(document, changes)]
    has_new_paths = any(isinstance(changes[key], Share | Export) for key, _ in facts.views)
    if (identified or has_new_paths or direct) and shutil.which("smbd"):
        facts.configuration = setup.read_configuration()
    if identified or has_new_paths:
        facts.file_systems = file_ids.compare(
            facts.configuration, map(shared_directory.mount_of, facts.directories)
        )
        if direct or facts.configuration.direct_shares():
            facts.mounted = direct_shares.locate_mounted(facts.configuration)
            for path, directory in facts.directories.items():
                directory.contents = locations.all_within(path)
    if any(each["is_member"] for each in facts.sambas):
        with suppress(ServiceError):
            facts.domain_admins = accounts.domain_admins().sid
    for key, value in changes.items():
        with blaming(key):
            if isinstance(value, Share):
                old = None if (key, value.directory) in facts.views else document.find(value)
                _inspect_share(facts, value, old, probes, sessions)
                if value.client and old is None:
                    _inspect_neighbours(facts, value, [*document.values(Export), *changes.values()])
            elif isinstance(value, Export):
                _inspect_export(facts, value, document.find(value), probes)
            elif isinstance(value, Target):
                facts.files |= {
                    each.file: found for each in value.luns if (found := lun_files.inspect(each.file))
                }
                for lun in value.luns:
                    if lun.file in facts.files and lun.size > facts.files[lun.file].size_bytes:
                        _directory(facts, entries.directory_of(lun.file))


def _directory(facts: Facts, path: str) -> DirectoryFacts:
    if path not in facts.directories:
        nearest = shared_directory.nearest_existing(path)
        space = os.statvfs(nearest)
        found = facts.directories[path] = DirectoryFacts(
            shared_directory.mount_of(path).mount_point,
            is_read_only=bool(space.f_flag & os.ST_RDONLY),
            free_bytes=space.f_bfree * space.f_frsize if space.f_blocks else None,
            kind=locations.kind_of(path),
        )
        if str(nearest) == path:
            found.permissions = share_storage.read_permissions(MountedDirectory(path))
            found.has_files = shared_directory.has_files(path)
    return facts.directories[path]


def _inspect_share(
    facts: Facts, share: Share, old: Share | None, probes: share_storage.Probes, sessions: Sessions
) -> None:
    """old: None if the directory is new to the share. Most changes work while the file system does not."""
    if old is None:
        with suppress(KeyError):
            pwd.getpwnam(share.name.lower())
            facts.user_names.add(share.name)
    if old is None and share.acls is None:
        share = replace(share, acls=True)  # The plan may choose that.
    needs = set(share.storage_needs).difference(old.storage_needs if old else ())
    is_new_for_backups = share.time_machine and not (old and old.time_machine)
    if old and (old.access, old.macos) == (share.access, share.macos) and not (needs or is_new_for_backups):
        return
    if share.client:
        _inspect_direct(facts, share, sessions, needs_quota="quota" in needs)
        return
    directory = _directory(facts, share.path)
    _probe(directory, share.path, needs, probes)
    directory.has_windows_acls = bool(directory.permissions) and share_storage.has_windows_acls(
        shared_directory.walk(share.path), shared_directory.attribute
    )
    if is_new_for_backups:
        directory.exported_as = _export_by_hand(share.path)


def _probe(directory: DirectoryFacts, path: str, needs: set[str], probes: share_storage.Probes) -> None:
    directory.unsupported |= {need: probes.why_unsupported(need, path) for need in needs}
    if "snapshots" in needs and not directory.unsupported["snapshots"]:
        directory.has_open_snapshots = probes.has_open_snapshots(path)


def _inspect_direct(facts: Facts, share: Share, sessions: Sessions, *, needs_quota: bool) -> None:
    """libcephfs stores streams and ACLs with any configuration, so only a quota has to be tried."""
    location = share.location(facts.configuration.sections["global"])
    assert location is not None
    directory = facts.directories.setdefault(
        share.directory, DirectoryFacts(location.file_system, kind=location.kind, location=location)
    )
    session = sessions.of(location)
    with direct_directory.translating_errors(location):
        if session.nearest_existing(share.path) == share.path:
            with session.opened(share.path) as found:
                directory.permissions = share_storage.read_permissions(found)
                directory.has_files = found.has_files()
            directory.has_windows_acls = share_storage.has_windows_acls(
                session.walk(share.path), session.attribute
            )
    now = directory.permissions
    with suppress(KeyError, OverflowError):
        if share.group:
            directory.group = (
                grp.getgrgid(int(share.group)).gr_name if share.group.isdecimal() else share.group
            )
        elif now and now["mode"] & stat.S_ISGID and now["gid"]:
            directory.group = grp.getgrgid(now["gid"]).gr_name
    if needs_quota:
        try:
            direct_directory.require_quotas(sessions, location, facts.seed)
        except ServiceError as error:
            directory.unsupported["quota"] = str(error)


def _inspect_neighbours(facts: Facts, share: Share, values: Iterable[Value | None]) -> None:
    """What else on this node matters to a share without a mount whose location is new."""
    directory = facts.directories[share.directory]
    location = directory.location
    assert location is not None
    if not directory.permissions and locations.kind_of(share.path) == location.kind:
        inside = locations.locate(share.path).path
        directory.mounted_path = "" if inside == share.path else inside
    exported = (each.path for each in values if isinstance(each, Export))
    directory.exported_as = _export_by_hand(location) or next(
        (path for path in exported if any(map(location.overlaps, locations.all_within(path)))), ""
    )
    if share.client == CEPH_NEW and facts.sambas and not facts.samba_version:
        facts.samba_version = direct_shares.samba_version()
        facts.ceph_version = cephfs_sessions.library_version()


def _export_by_hand(place: str | Location) -> str:
    """The path of an export by hand that has files of a directory, or ""."""
    return next((each["path"] for each in _exports_by_hand() if overlap.common_directory(each, place)), "")


@cache
def _exports_by_hand() -> list[ConfiguredExport]:
    with script_options(NFS, plan.name) as event:
        return managed_exports.inspect.function(event)["by_hand"]


def _inspect_export(facts: Facts, export: Export, old: Export | None, probes: share_storage.Probes) -> None:
    path = export.path
    if needs := set(export.storage_needs).difference(old.storage_needs if old else ()):
        _probe(_directory(facts, path), path, needs, probes)
    if old is None and (directory := facts.directories[path]).kind:
        with suppress(ServiceError):
            directory.location = locations.locate(path)
        if directory.permissions:
            directory.misread = ganesha_acls.preview(path)
