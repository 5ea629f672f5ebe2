# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS exports: list, add, change and remove them on all nodes."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from ctdbpy.admin.commands.access import dry_run_of
from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.definition import Labels, Role, command
from ctdbpy.admin.commands.serving import find_serving_node, stale_warnings
from ctdbpy.admin.nas import export_import
from ctdbpy.admin.nas.change import (
    Changes,
    Current,
    EntryRefused,
    Outcome,
    change,
    drop,
    put,
    read,
    require_ready,
    run_here,
    watch,
)
from ctdbpy.admin.nas.usage import Usage, measure, parse_quota
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.nas.core.refusal import EntryError
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import NFS, Export, select
from ctdbpy.nas.kinds.export import tree
from ctdbpy.nas.subject import ADOPT_EXPORTS, LIST_REVISIONS, READ_EXPORT_SURROUNDINGS, TAKE_SNAPSHOT
from ctdbpy.runtime.node_actions import run_on_node
from ctdbpy.servers.facts.directories import normalize
from ctdbpy.servers.facts.nfs_servers import ConfiguredExport
from ctdbpy.servers.nfs import export_table
from ctdbpy.servers.nfs.client_rules import normalize_clients, normalize_sec
from ctdbpy.servers.nfs.subject import INSPECT_NFS
from ctdbpy.servers.storage import snapshot_schedule

_LABELS: Final[Labels] = {
    "path": "Directory",
    "clients": "Clients",
    "read_only": "Read-only",
    "root_squash": "Root squash",
    "privileged_port": "Only ports below 1024",
    "Owner of the directory": {"owner": "Owner", "group": "Group that can write"},
    "Kerberos, versions and groups": {
        "sec": "Security",
        "versions": "Versions of NFS",
        "manage_gids": "The nodes look up groups",
    },
    "Quota and snapshots": {"quota": "Quota", "snapshots": "Snapshots to keep"},
    "Risks to accept": {"nested": "Overlap with other exports", "unsafe_acls": "Accept unsafe ACLs"},
}


@dataclass(frozen=True, slots=True)
class NfsExport(Answer):
    """An NFS export, and the space on its file system.

    Attributes:
        export_id: NFS-Ganesha's `Export_Id`, or the kernel's numeric `fsid`.
        root_squash: Unknown for an export that was made by hand.
        is_managed: False if it was made by hand. Such an export is never changed or removed.
        problem: What keeps clients from using it on the node that has answered.
        is_full: It is writable, and its file system is full.
        privileged_port: Clients have to call from a port below 1024. Unknown for an export by hand.
        clients: Each may have options of its own in parentheses, as in /etc/exports.
        sec: The security flavors of clients that have none of their own. Empty for the server's default.
        versions: Those of NFS. Empty for all that the server has.
        manage_gids: The nodes look up a user's groups.
        snapshots: How many snapshots it keeps.
        v4_path: What NFSv4 clients mount, if an export is their root. Empty if this one lies outside that.
        revision: It changes with each change of a managed export; see `--if-revision`.
        mount_path: What clients mount in place of `path`, because its files were moved from there.
    """

    path: str
    export_id: int | None
    clients: tuple[str, ...]
    is_read_only: bool
    root_squash: bool | None
    is_managed: bool
    size_bytes: int | None
    free_bytes: int | None
    problem: str
    is_full: bool = False
    privileged_port: bool | None = None
    sec: str = ""
    versions: tuple[int, ...] = ()
    manage_gids: bool | None = None
    quota_bytes: int | None = None
    snapshots: str = ""
    v4_path: str | None = None
    revision: int | None = None
    mount_path: str | None = None


@dataclass(frozen=True, slots=True)
class NfsExports(Answer):
    """The NFS exports, sorted by path."""

    exports: tuple[NfsExport, ...]
    warnings: tuple[str, ...] = ()


@command("Exports", Role.VIEW)
def list_(cluster: Cluster) -> NfsExports:
    """Show the NFS exports and their free space."""
    pnn, outage = find_serving_node(cluster.connection)
    revisions = {}
    with suppress(ClientError):  # The node may run an older release.
        # They come first, so that none is newer than its row.
        revisions = run_on_node(cluster.connection, pnn, LIST_REVISIONS, kind=Export.KIND)
    state = run_on_node(cluster.connection, pnn, INSPECT_NFS, cached=bool(outage))
    mounted = [each["path"] for each in state["by_hand"] if each["is_mounted"]]
    usages = measure(cluster, pnn, mounted + [each["path"] for each in state["managed"]])

    def describe(export: export_table.Export | ConfiguredExport, root_squash: bool | None) -> NfsExport:
        path = export["path"]
        usage = usages.get(path, Usage())
        problem = state["refused"].get(path, "") if state["is_running"] else "the NFS server does not run"
        return NfsExport(
            path=path,
            export_id=export["export_id"],
            clients=tuple(export["clients"]),
            is_read_only=export["read_only"],
            root_squash=root_squash,
            is_managed=root_squash is not None,
            size_bytes=usage.size_bytes,
            free_bytes=usage.free_bytes,
            is_full=usage.is_full and not export["read_only"],
            problem=usage.problem(is_read_only=export["read_only"]) or problem,
        )

    rows = [
        replace(
            describe(each, each["root_squash"]),
            privileged_port=each.get("privileged_port", not state["is_ganesha"]),
            sec=each.get("sec", ""),
            versions=tuple(each.get("versions", ())),
            manage_gids=each.get("manage_gids", state.get("manages_gids")),
            quota_bytes=each.get("quota"),
            snapshots=each.get("snapshots", ""),
            v4_path=each.get("v4_path"),
            revision=revisions.get(Export.key_for(each["path"])),
            mount_path=each.get("mount_path"),
        )
        for each in state["managed"]
    ]
    rows += [describe(each, None) for each in state["by_hand"]]
    return NfsExports(tuple(sorted(rows, key=lambda each: each.path)), stale_warnings(outage))


@command("Exports", Role.ADMINISTER, labels=_LABELS)
def add(
    cluster: Cluster,
    *,
    path: str,
    clients: tuple[str, ...],
    owner: str = "",
    group: str = "",
    read_only: bool = False,
    root_squash: bool = True,
    privileged_port: bool = True,
    sec: str = "",
    versions: str = "",
    manage_gids: bool | None = None,
    quota: str = "",
    snapshots: str = "",
    nested: bool = False,
    unsafe_acls: bool = False,
) -> Done:
    """Export a directory by NFS on all nodes. The first export enables 60.nfs.

    Args:
        path: A directory on the cluster file system. It is created if needed.
        clients: Addresses, networks such as 192.0.2.0/24, host names, @netgroups, or '*' for all. One with
            options, such as '192.0.2.7(rw,no_root_squash)', has the rights that it would in /etc/exports.
        owner: The user or uid that owns a new or empty directory.
        group: The group or gid that can write to a new or empty directory. Default for a new one without an
            owner: 'users'.
        read_only: Clients cannot write.
        root_squash: A client's root counts as an anonymous user.
        privileged_port: Clients have to call from a port below 1024. Otherwise any user of a client can claim
            to be another user.
        sec: How clients prove who a user is: krb5, krb5i or krb5p for Kerberos, or sys for not at all.
            Several have colons between them.
        versions: The version of NFS to offer it by: 3, 4, or 'all'.
        manage_gids: The nodes look up a user's groups, as for SMB. A client can name only 16. Default: if the
            server still serves users that the nodes do not know.
        quota: The most that it may hold, as 500G. Needs CephFS or GlusterFS.
        snapshots: How many to keep, as hourly=24,daily=7. Needs CephFS.
        nested: It may lie inside another export, or around one. The clients of the outer one have their
            rights in the inner one, too.
        unsafe_acls: It may have ACLs although this NFS server would give users too many rights with them.
    """
    new = Export(normalize(path), normalize_clients(clients), read_only, root_squash, owner, group)
    new = replace(new, privileged_port=privileged_port, manage_gids=manage_gids, nested=nested)
    new = replace(new, unsafe_acls=unsafe_acls)
    new = replace(new, **_parse(sec=sec, versions=versions, quota=quota, snapshots=snapshots))

    def edit(current: Current) -> Changes:
        if current.document.find(new):
            raise InvalidArgument(f"cannot export {new.path!r}: it is exported already")
        return put(new)

    outcome = change(cluster, edit, scripts=[NFS])
    outcome.require_success(f"cannot export {new.path!r}")
    _warn_of_own_options(
        outcome, new, root_squash=root_squash and None, privileged_port=privileged_port and None
    )
    text = f"{new.path!r} is exported to {', '.join(new.clients)}"
    return Done(outcome.describe(text), warning=outcome.warning)


@command("Exports", Role.ADMINISTER, labels=_LABELS)
def set_(
    cluster: Cluster,
    *,
    path: str,
    clients: tuple[str, ...] = (),
    read_only: bool | None = None,
    root_squash: bool | None = None,
    privileged_port: bool | None = None,
    sec: str | None = None,
    versions: str | None = None,
    manage_gids: bool | None = None,
    quota: str | None = None,
    snapshots: str | None = None,
    unsafe_acls: bool | None = None,
    dry_run: bool = False,
    if_revision: int | None = None,
) -> Done:
    """Change an export on all nodes, also for clients that have mounted it.

    Args:
        clients: Addresses, networks, host names, @netgroups or '*', each perhaps with options in parentheses.
            Replaces the list.
        read_only: Clients cannot write.
        root_squash: A client's root counts as an anonymous user.
        privileged_port: Clients have to call from a port below 1024. Otherwise any user of a client can claim
            to be another user.
        sec: How clients prove who a user is: krb5, krb5i or krb5p for Kerberos, or sys for not at all.
            Several have colons between them.
        versions: The version of NFS to offer it by: 3, 4, or 'all'.
        manage_gids: The nodes look up a user's groups, as for SMB. A client can name only 16.
        quota: The most that it may hold, as 500G, or 'off'. Needs CephFS or GlusterFS.
        snapshots: How many to keep, as hourly=24,daily=7, or 'off'. Needs CephFS.
        unsafe_acls: It may get ACLs although this NFS server would give users too many rights with them.
        dry_run: Change nothing, and show who would gain and who would lose.
        if_revision: Refuse if the export no longer has this revision, which its list shows with --json.
    """
    settings = _parse(
        clients=clients or None,
        read_only=read_only,
        root_squash=root_squash,
        privileged_port=privileged_port,
        sec=sec,
        versions=versions,
        manage_gids=manage_gids,
        quota=quota,
        snapshots=snapshots,
        unsafe_acls=unsafe_acls,
    )
    if not settings:
        raise InvalidArgument(f"cannot change {path!r}: no setting is given")
    if sec == "":
        raise InvalidArgument(f"cannot change {path!r}: --sec is empty; 'sys' turns Kerberos off")
    path = str(Path(path))

    def changed(current: Current) -> Export:
        old = _find_managed(cluster, current, path)
        current.require_revision(old, if_revision)
        return replace(old, **settings)

    outcome = change(cluster, lambda current: put(changed(current)), is_dry_run=dry_run)
    if dry_run:
        return dry_run_of(cluster, outcome)
    outcome.require_success(f"cannot change {path!r}, it keeps its settings")
    _warn_of_own_options(outcome, changed(Current(outcome.before)), **settings)
    return Done(outcome.describe(f"the export {path!r} is changed"), warning=outcome.warning)


@command("Exports", Role.ADMINISTER)
def adopt(
    cluster: Cluster, *, path: str = "", all: bool = False, text: str = "", source: str = "/etc/exports"
) -> Done:
    """Take over exports that were made by hand, so that ctdbctl can change them.

    Their settings and their clients' mounts stay as they are. Their lines in the server's files become
    comments. One that cannot be adopted goes on as it is, and is named. Of another server's file, all exports
    are added or none.

    Args:
        path: The directory of one, on the nodes.
        all: All that the NFS server has.
        text: Instead, add the exports of this /etc/exports, which comes from another server.
        source: That file's name for messages.
    """
    if bool(path) + all + bool(text) != 1:
        raise InvalidArgument("cannot adopt: give a directory, --all, or a --file that has exports")
    if text:
        return _import(cluster, text, source)
    require_ready(cluster)
    outcome, path = Outcome(Document()), path and normalize(path)
    try:
        revision, paths, obstacles = run_here(cluster, ADOPT_EXPORTS, path=path)
    except ClientError as error:
        raise ClientError(f"cannot adopt {repr(path) if path else 'the exports'}: {error}") from None
    reasons = "".join(f"\n  {each!r}: {reason}" for each, reason in obstacles.items())
    left = f"these exports stay in the server's files; keep them there, or edit and adopt them:{reasons}"
    if not paths:
        raise ClientError(f"cannot adopt, nothing was changed: {left}")
    if obstacles:
        outcome.warnings.append(left)
    watch(cluster, revision, outcome)
    for each, refusal in run_here(cluster, INSPECT_NFS)["refused"].items():
        if each in paths:
            raise ClientError(f"{each!r} is adopted, but the server refuses its new text: {refusal}")
    done = f"the export {paths[0]!r} is" if len(paths) == 1 else f"{len(paths)} exports are"
    return Done(f"{done} adopted", warning=outcome.warning)


@command("Exports", Role.OPERATE, audit=("snapshot/{path}", "added"))
def snapshot(cluster: Cluster, *, path: str) -> Done:
    """Take a snapshot of an export now, beside those of its schedule."""
    path = _find_managed(cluster, read(cluster), str(Path(path))).path
    return Done(f"{path!r} has a snapshot of {run_here(cluster, TAKE_SNAPSHOT, share=path)}")


@command("Exports", Role.ADMINISTER, confirm="the NFS clients of '{path}' will lose access; its files stay")
def remove(cluster: Cluster, *, path: str, if_revision: int | None = None) -> Done:
    """Remove an export from all nodes. No file is deleted.

    Args:
        if_revision: Refuse if the export no longer has this revision, which its list shows with --json.
    """
    path = str(Path(path))

    def edit(current: Current) -> Changes:
        old = _find_managed(cluster, current, path)
        current.require_revision(old, if_revision)
        return drop(old)

    outcome = change(cluster, edit)
    outcome.warnings += tree.after_removal(outcome.before.values(Export), path)
    return Done(f"{path!r} is no longer exported; its files stay", warning=outcome.warning)


def _import(cluster: Cluster, text: str, source: str) -> Done:
    found = export_import.parse(text, source)
    is_invalid = bool(found.obstacles)
    require_ready(cluster)
    export_import.fit(found, run_here(cluster, READ_EXPORT_SURROUNDINGS, names=found.host_names))
    outcome = _add_all(cluster, found)
    if outcome is None:
        raise (InvalidArgument if is_invalid else ClientError)(found.refusal())
    if outcome.failures:
        # Without a refused export, the others could have other paths or rights.
        added = select(Export, outcome.changes).values()
        change(cluster, lambda current: drop(*filter(current.document.find, added)))
        for key, failure in outcome.failures.items():
            found.refuse(key, failure)
        raise ClientError(found.refusal("its exports were removed again"))
    if found.left_out:
        outcome.notes.append(f"the cluster decides these options itself: {', '.join(sorted(found.left_out))}")
    count = len(found.exports)
    warnings = dict.fromkeys([*found.warnings, *outcome.warnings])
    return Done(
        "; ".join([f"adopted {count} export{'s' * (count != 1)}", *outcome.notes]),
        warning="; ".join(warnings) or None,
    )


def _add_all(cluster: Cluster, found: export_import.Import) -> Outcome | None:
    """Add the exports. If there are obstacles, only find the others, and return None."""
    new = export_import.additions(found, read(cluster).document)

    def edit(current: Current) -> Changes:
        for key in filter(current.document.value, new):
            raise EntryError(key, "another command has just exported it")
        return new

    while len(found.obstacles) < export_import.OBSTACLES_MAX and (new or not found.obstacles):
        try:
            outcome = change(cluster, edit, scripts=[NFS], is_dry_run=bool(found.obstacles))
        except (EntryError, EntryRefused) as error:
            # A plan ends at its first refusal.
            found.refuse(error.key, error)
            if new.pop(error.key, None) is None:
                break
        else:
            return None if found.obstacles else outcome
    return None


def _parse(**given: Any) -> dict[str, Any]:
    """The fields for the arguments that are not None."""
    parsers: dict[str, Any] = {
        "clients": normalize_clients,
        "sec": normalize_sec,
        "versions": _parse_versions,
        "quota": parse_quota,
        "snapshots": snapshot_schedule.normalize,
    }
    return {name: parsers.get(name, bool)(value) for name, value in given.items() if value is not None}


def _parse_versions(text: str) -> list[int]:
    words = set() if text.lower() == "all" else set(text.replace(",", " ").split())
    if not words <= {"3", "4"}:
        raise InvalidArgument(f"cannot export by the versions {text!r}: give 3, 4, or 'all'")
    return sorted(map(int, words))


def _warn_of_own_options(outcome: Outcome, export: Export, **settings: object) -> None:
    """Say where the rights of a client are not what the command line suggests."""
    for name in ("read_only", "root_squash", "privileged_port", "sec"):
        if hosts := [e.host for e in export.rules if settings.get(name) not in (None, getattr(e, name))]:
            outcome.warnings.append(
                f"clients with options of their own keep their {name.replace('_', ' ')!r}: {', '.join(hosts)}"
            )
    if export.read_only and any("(rw" in each for each in export.clients):
        outcome.warnings.append("the export is read-only, also for clients with 'rw'; see --no-read-only")


def _find_managed(cluster: Cluster, current: Current, path: str) -> Export:
    if export := current.document.get(Export, path):
        return export
    if any(Path(each["path"]) == Path(path) for each in run_here(cluster, INSPECT_NFS)["by_hand"]):
        raise ClientError(f"cannot change {path!r}: it was made by hand; see 'ctdbctl export adopt'")
    raise NotFound(f"cannot find the export {path!r}; see 'ctdbctl export list'")
