# SPDX-License-Identifier: GPL-3.0-or-later
"""Validates a change against all active nodes, completes it, and creates its directories and files.

This is one node action, so that its marker files are removed even if the command dies.
"""

from __future__ import annotations

import os
import secrets
import shutil
import stat
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path, PurePosixPath
from typing import Final, TypedDict

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, absent, active
from ctdbpy.errors import CtdbpyError, InvalidArgument, ServiceError
from ctdbpy.services.nas import entries, export_checks, inspection, share_storage, store
from ctdbpy.services.nas.commit import Refusal, decode_changes, to_refusal
from ctdbpy.services.nas.entries import (
    LOCK_FORWARDING,
    NFS,
    SAMBA,
    Continuous,
    Export,
    Fields,
    LocalOpenIds,
    SambaSetup,
    Service,
    Share,
    Target,
    V,
)
from ctdbpy.services.nas.inspection import Directory, NodeCheck
from ctdbpy.services.nfs import managed_exports, overlap
from ctdbpy.services.runtime import commands
from ctdbpy.services.runtime.actions import action, script_options
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.node_actions import require_all, run_on_nodes
from ctdbpy.services.smb import accounts, open_ids, setup
from ctdbpy.services.smb.smb_conf import FILEID, MODULES, SambaConfiguration, split_list
from ctdbpy.services.storage import shared_directory
from ctdbpy.services.storage.shared_directory import DirectoryView
from ctdbpy.wire.constants import NodeFlag

_ALLOCATE_TIMEOUT_S: Final = 30


class Validated(TypedDict):
    """changes: with all that they need. used_ids: those of exports that were made by hand.

    notes, directory_notes: for the administrator. handles: the kind that continuous shares get.
    """

    changes: dict[str, Fields | None]
    used_ids: list[int]
    notes: list[str]
    directory_notes: list[str]
    handles: str
    refusal: Refusal | None


class _Refused(Exception):
    def __init__(self, refusal: Refusal) -> None:
        self.refusal = refusal


@action("validation.validate", script=SAMBA)
def validate(
    event: ScriptEvent,
    *,
    changes: dict[str, Fields | None],
    scripts: list[str],
    is_strict: bool,
    is_dry_run: bool,
) -> Validated:
    """scripts: the services that the change needs. is_strict: see `inspection.Directory`."""
    result = Validated(changes={}, used_ids=[], notes=[], directory_notes=[], handles="", refusal=None)
    try:
        with store.connect(event) as connection:
            _Validation(event, connection, decode_changes(changes), result).run(
                scripts, is_strict, is_dry_run
            )
    except _Refused as refused:
        result["refusal"] = refused.refusal
    except CtdbpyError as error:
        result["refusal"] = to_refusal(error)
    return result


@contextmanager
def _blaming(key: str) -> Iterator[None]:
    try:
        yield
    except CtdbpyError as error:
        raise _Refused({**to_refusal(error), "key": key}) from None


class _Validation:
    def __init__(
        self,
        event: ScriptEvent,
        connection: Connection,
        changes: dict[str, entries.Value | None],
        result: Validated,
    ) -> None:
        self._event, self._connection, self._changes, self._result = event, connection, changes, result
        self._document = store.read(event)
        nodes = Cluster(connection).nodes()
        self._nodes, self._absent = active(nodes), absent(nodes)
        self._addresses = {each.pnn: each.address.host for each in nodes if not each.flags & NodeFlag.DELETED}
        self._checks: dict[int, NodeCheck] = {}

    def run(self, scripts: list[str], is_strict: bool, is_dry_run: bool) -> None:
        directories = list(self._directories(is_strict))
        views = self._ask_nodes(scripts, directories)
        self._check_shares(views)
        self._check_open_ids()
        self._check_exports(views)
        self._describe_locks(views)
        self._check_targets()
        self._add_services(scripts)
        if not is_dry_run:
            for directory in directories:
                with _blaming(directory["key"]):
                    self._create(directory, views[directory["key"], directory["path"]][0])
            for key, share in self._put(Share).items():
                if (key, share.path) not in views and (old := self._document.find(share)):
                    with _blaming(key):
                        self._renew_permissions(share, old)
            servers = [each["nfs"] for each in self._checks.values() if each["nfs"]]
            for key, export in self._put(Export).items():
                for text in (
                    export_checks.prepare_acls(export, servers) if (key, export.path) in views else ()
                ):
                    self._note(text)
            for key, target in self._put(Target).items():
                with _blaming(key):
                    self._changes[key] = replace(
                        target, luns=[self._create_lun(each) for each in target.luns]
                    )
        if directories:
            self._result["notes"] += [
                f"node {pnn} is out of service and was not checked" for pnn in self._absent
            ]
        self._result["changes"] = {
            key: entries.encode(each) if each else None for key, each in self._changes.items()
        }

    def _put(self, kind: type[V]) -> dict[str, V]:
        return {key: each for key, each in self._changes.items() if isinstance(each, kind)}

    # -- the nodes -------------------------------------------------------------------------------

    def _directories(self, is_strict: bool) -> Iterator[Directory]:
        for key, value in self._changes.items():
            old = self._document.value(key)
            if isinstance(value, Share | Export):
                if not (isinstance(old, Share | Export) and old.path == value.path):
                    yield Directory(
                        key=key, path=value.path, owner=value.owner, group=value.group, is_strict=is_strict
                    )
            elif isinstance(value, Target):
                known = {lun.file for lun in old.luns} if isinstance(old, Target) else set()
                for path in {os.path.dirname(lun.file) for lun in value.luns if lun.file not in known}:
                    yield Directory(key=key, path=path, owner="", group="", is_strict=False)

    def _ask_nodes(
        self, scripts: list[str], directories: list[Directory]
    ) -> dict[tuple[str, str], list[DirectoryView]]:
        """Returns how the nodes see each directory of each entry, this node first."""
        token, servers = secrets.randbits(48), {each.script for each in self._changes.values() if each}
        names = {
            key: sorted(set(share.allow).difference((self._document.find(share) or Share("", "")).allow))
            for key, share in self._put(Share).items()
        }
        grantees = {
            key: sorted(_grantees(share) - _grantees(self._document.find(share)))
            for key, share in self._put(Share).items()
        }
        new_shares = {
            each.identity for key, each in self._put(Share).items() if not self._document.value(key)
        }
        others: dict[str, entries.Value] = {
            **self._put(Target),
            **self._put(Continuous),
            **self._put(LocalOpenIds),
        }
        with ExitStack() as markers:
            is_marked = {}
            for each in directories:
                with _blaming(each["key"]):
                    is_marked[each["path"]] = shared_directory.mark(each["path"], token, markers)
            self._checks = self._of_active_nodes(
                run_on_nodes(
                    self._connection,
                    sorted(self._nodes, key=lambda pnn: pnn != self._connection.pnn),
                    inspection.check,
                    servers=sorted(servers.union(scripts)),
                    directories=directories,
                    token=token,
                    names={key: each for key, each in names.items() if each},
                    others={
                        key: entries.encode(each)
                        for key, each in others.items()
                        if not (isinstance(each, Continuous) and each.identity in new_shares)
                    },
                    grantees={key: each for key, each in grantees.items() if each},
                )
            )
        for pnn, check in self._checks.items():
            if refusal := check["refusal"]:
                raise _Refused({**refusal, "text": f"node {pnn}: {refusal['text']}"})
        for key, granted in grantees.items():
            for name in granted:
                if len({each["ids"][name] for each in self._checks.values() if each["samba"]}) > 1:
                    with _blaming(key):
                        raise ServiceError(f"cannot use '{name}': it has different ids on the nodes")
        found = {}
        for index, each in enumerate(directories):
            views = {pnn: check["views"][index] for pnn, check in self._checks.items()}
            with _blaming(each["key"]):
                self._require_shared(each, views, is_marked=is_marked[each["path"]])
            found[each["key"], each["path"]] = list(views.values())
        return found

    def _of_active_nodes(self, outcome: tuple[dict[int, NodeCheck], dict[int, str]]) -> dict[int, NodeCheck]:
        """A node that was lost while it was asked counts like one that was off before."""
        results, errors = outcome
        if errors:
            self._absent = absent(Cluster(self._connection).nodes())
        return require_all(
            (
                results,
                {
                    pnn: each
                    for pnn, each in errors.items()
                    if pnn not in self._absent or pnn == self._connection.pnn
                },
            )
        )

    def _require_shared(
        self, directory: Directory, views: Mapping[int, DirectoryView], *, is_marked: bool
    ) -> None:
        path, pnn, value = directory["path"], self._connection.pnn, self._changes[directory["key"]]
        own = views[pnn]
        is_read_only = value.read_only if isinstance(value, Share | Export) else True
        if not is_marked and not (is_read_only and own["exists"]):
            raise ServiceError(f"cannot write to {path!r}: its file system is read-only")
        if len(views) == 1 and own["is_local"] and self._absent:
            raise ServiceError(f"cannot use {path!r}: it is on this node's own disk")
        for other, view in views.items():
            looks_shared = view["inode"] == own["inode"] and not view["is_local"]
            if view is not own and not (view["has_marker"] if is_marked else looks_shared):
                raise ServiceError(
                    f"cannot use {path!r}: node {other} and node {pnn} do not share it; "
                    "mount the cluster file system at the same place on all nodes, and give a path on it"
                )
            if view["ids"] != own["ids"]:
                raise ServiceError(
                    f"cannot use this owner or group: it has different ids on nodes {other} and {pnn}"
                )

    # -- the kinds of entries ----------------------------------------------------------------------

    def _check_shares(self, views: Mapping[tuple[str, str], list[DirectoryView]]) -> None:
        states = [each["samba"] for each in self._checks.values() if each["samba"]]
        sections = {entries.canonical(name) for each in states for name in each["sections"]}
        moved = {key: each for key, each in self._put(Share).items() if (key, each.path) in views}
        overlapping = _FileIds(setup.read_configuration()) if moved else None
        for key, share in moved.items():
            assert overlapping is not None
            with _blaming(key):
                # Samba merges [homes] of the registry into that of smb.conf.
                if key not in self._document.entries and share.identity in sections - {entries.HOMES}:
                    raise InvalidArgument(f"cannot add {share.name!r}: a share with this name exists")
                has_module = all(each["has_fileid_module"] for each in states)
                fileid = fileid_parameters(share.path, views[key, share.path], has_module=has_module)
                self._changes[key] = replace(share, fileid=overlapping.choose(share.path, fileid))
        probes = share_storage.Probes()
        for key, share in self._put(Share).items():
            old = self._document.find(share)
            with _blaming(key):
                for module in set(share.all_modules).difference(old.all_modules if old else ()):
                    if any(module.partition(":")[0] not in each["modules"] for each in states):
                        raise ServiceError(
                            f"cannot use the module {module!r}: it is not installed on all nodes; "
                            "Debian 12 has most modules in samba-vfs-modules"
                        )
                probes.require(share, None if key in moved else old)
                has_admins = share.acls and not share.homes and any(each["is_member"] for each in states)
                if key in moved or old is None or _permissions(share) != _permissions(old):
                    self._changes[key] = replace(
                        share, admins=accounts.domain_admins().sid if has_admins else ""
                    )
                if share.time_machine and not (old and old.time_machine):
                    self._require_not_exported(share)
        if len(kinds := {each["handles"] for each in self._checks.values()} - {""}) > 1:
            raise ServiceError("cannot make a share continuous: only some nodes have Samba 4.25; upgrade all")
        self._result["handles"] = min(kinds, default="")

    def _check_open_ids(self) -> None:
        """The nodes have checked the shares that they serve. This checks those of the change."""
        wanted = self._changes.get(entries.key_of(LocalOpenIds()), self._document.find(LocalOpenIds()))
        for key, each in self._changes.items():
            is_durable = (isinstance(each, Share) and each.time_machine) or (
                isinstance(each, Continuous) and each.is_on
            )
            if is_durable and wanted == LocalOpenIds():
                with _blaming(key):
                    raise ServiceError(open_ids.EXCLUDES_DURABLE_HANDLES)

    def _require_not_exported(self, share: Share) -> None:
        with script_options(NFS, self._event.name) as event:
            exports = managed_exports.inspect.function(event)["by_hand"]
        for each in exports:
            if overlap.common_directory(each, share.path):
                raise ServiceError(
                    f"cannot use {share.path!r} for Time Machine: it overlaps the export {each['path']!r}, "
                    "so NFS and SMB clients could lock the same range"
                )

    def _check_exports(self, views: Mapping[tuple[str, str], list[DirectoryView]]) -> None:
        new = {key: each for key, each in self._put(Export).items() if (key, each.path) in views}
        states = {pnn: each["nfs"] for pnn, each in self._checks.items() if each["nfs"]}
        unlocked = setup.read_configuration().without_posix_locks() if new and shutil.which("smbd") else {}
        for key, export in new.items():
            with _blaming(key):
                for pnn, state in states.items():
                    if reason := export_checks.why_not_export(export.path, pnn, state):
                        raise InvalidArgument(f"cannot export {export.path!r}: {reason}")
                for name, path in unlocked.items():
                    if shared_directory.overlaps(export.path, path):
                        raise ServiceError(
                            f"cannot export {export.path!r}: the share {name!r} has 'posix locking = no', "
                            "so NFS and SMB clients could lock the same range"
                        )
                fsal = export_checks.choose_fsal(export.path, states.values())
                self._changes[key] = replace(export, fsal=fsal)
                if fsal is None and any(view["is_fuse"] for view in views[key, export.path]):
                    self._note(export_checks.fuse_warning(export.path))
                elif fsal and fsal["Name"] == "GLUSTER":
                    self._note("clients mount it by NFSv3, because NFSv4 locks are unsafe on GlusterFS")
                    # That FSAL grants locks that GlusterFS denies, so one node has to grant all of them.
                    self._forward_locks()
                if fsal and not all(each["mounts_by_pseudo"] for each in states.values()):
                    self._note(f"NFSv3 clients mount it as {fsal['Path']!r}; see 'mount_path_pseudo'")
        if new and not any(each["is_enabled"] for each in states.values()):
            self._forward_locks_if_possible()
        has_new_kernel_server = any(each.get("is_new") and not each["is_ganesha"] for each in states.values())
        if has_new_kernel_server and new and all(each.privileged_port is not None for each in new.values()):
            self._note(
                "clients mount it by NFSv3, because the kernel's server loses NFSv4 locks in a failover"
            )
        self._result["used_ids"] = [
            e["export_id"] or 0 for state in states.values() for e in state["by_hand"]
        ]
        if new and any(each["has_warnings"] for each in states.values()):
            self._result["notes"].append(
                "the server's settings need changes for failover: see 'ctdbctl config check'"
            )

    def _forward_locks_if_possible(self) -> None:
        """Without a lock node, a request that waits in the file system for a lost node gets its locks."""
        states = {pnn: each["nfs"] for pnn, each in self._checks.items()}
        if self._is_forwarding() or all(each and each.get("is_forwarding") for each in states.values()):
            return
        if reason := export_checks.why_not_forward(states, self._addresses):
            self._note(
                f"WARNING: NFSv3 clients can lose locks in a failover without {LOCK_FORWARDING}, "
                f"which was not enabled: {reason}"
            )
        else:
            self._forward_locks()

    def _is_forwarding(self) -> bool:
        service = Service(LOCK_FORWARDING)
        return self._changes.get(entries.key_of(service), self._document.find(service)) == service

    def _forward_locks(self) -> None:
        if not self._is_forwarding():
            self._changes[entries.key_of(Service(LOCK_FORWARDING))] = Service(LOCK_FORWARDING)
            self._note(f"{LOCK_FORWARDING} is enabled")

    def _describe_locks(self, views: Collection[tuple[str, str]]) -> None:
        """Say what holds between SMB and NFS, for the first new entry that both will serve."""
        exports = [*self._document.values(Export), *self._put(Export).values()]
        if not exports or not views or not shutil.which("smbd"):
            return
        configuration = setup.read_configuration()
        shares = {
            name: each.directory
            for name in configuration.sections
            if (each := configuration.directory_of(name))
        }
        new = {each.name: each.path for key, each in self._put(Share).items() if (key, each.path) in views}
        for export in exports:
            for name, path in (
                shares | new if (entries.key_of(export), export.path) in views else new
            ).items():
                if shared_directory.overlaps(export.path, path):
                    is_managed = name in new or self._document.find(Share(name, "")) is not None
                    self._note(export_checks.describe_locks(export, name, is_managed=is_managed))
                    return

    def _note(self, text: str) -> None:
        if text not in self._result["notes"]:
            self._result["notes"].append(text)

    def _check_targets(self) -> None:
        public = {address for each in self._checks.values() for address in each["addresses"]}
        for key, target in self._put(Target).items():
            with _blaming(key):
                if target.address not in public:
                    raise ServiceError(
                        f"cannot use {target.address!r} for {target}: it is not a public address"
                    )
                for lun in target.luns:
                    shared_directory.require_servable(lun.file)
                    if not os.path.isfile(lun.file) and (os.path.lexists(lun.file) or not lun.size):
                        raise ServiceError(
                            f"cannot use {lun.file!r}: it is no file; give a size to create one"
                        )

    def _add_services(self, scripts: list[str]) -> None:
        """Add the entries that start the servers, unless all nodes have them."""
        states = [each["samba"] for each in self._checks.values() if each["samba"]]
        notes, document = self._result["notes"], self._document
        if SAMBA in scripts and states:
            key = entries.key_of(SambaSetup())
            asked = self._put(SambaSetup).get(key) or document.find(SambaSetup()) or SambaSetup()
            registry = "has_registry_globals" if asked.registry_globals else "has_registry_shares"
            is_missing = not all(each["is_clustered"] and each.get(registry) for each in states)
            if is_missing or not document.is_on(SambaSetup()) or key in self._changes:
                name = max(states, key=lambda each: each["is_clustered"])["netbios_name"]
                self._changes[key] = replace(asked, is_on=True, netbios_name=name)
            if is_missing:
                notes.append("smb.conf now uses the cluster's registry (old file: smb.conf.before-ctdbpy)")
        for script in scripts:
            is_enabled = all(each["enabled"].get(script, True) for each in self._checks.values())
            # A clustered smbd that an administrator runs by other means has clients, which a restart cuts
            # off.
            is_foreign = script == SAMBA and all(
                each["is_enabled"]
                or (each["is_running"] and each["is_clustered"] and not each["was_standalone"])
                for each in states
            )
            is_wanted = document.is_on(Service(script))
            if (is_enabled and not is_wanted) or not (is_enabled or is_foreign):
                self._changes[entries.key_of(Service(script))] = Service(script)
                notes += [] if is_enabled else [f"{script} is enabled"]
        if SAMBA in scripts and any(each["has_local_users"] for each in states):
            notes.append("SMB passwords of single hosts no longer count: set them again with 'smbpasswd -a'")

    # -- the file system ---------------------------------------------------------------------------

    def _create(self, directory: Directory, view: DirectoryView) -> None:
        (uid, gid), kind = view["ids"], directory["key"].partition("/")[0]
        if kind == Target.KIND:
            if not view["exists"]:
                shared_directory.create(directory["path"], 0, -1)
            return
        value = self._changes[directory["key"]]
        share = value if isinstance(value, Share) else Share("", "")
        if share.homes:
            share_storage.prepare_homes(share.path)
            self._result["directory_notes"].append("each user gets a home there at the first login")
            return
        is_default = not (view["exists"] or directory["owner"] or directory["group"] or _grantees(share))
        group = (
            self._checks[self._connection.pnn]["default_groups"][kind] if is_default else directory["group"]
        )
        owners = [
            f"{what} '{name}'" for what, name in (("user", directory["owner"]), ("group", group)) if name
        ]
        gid = gid if group else -1
        if not (owners or _grantees(share)):
            is_set = False
        elif share.acls:
            is_set = share_storage.grant(share, uid, gid)
        else:
            is_set = shared_directory.create(directory["path"], uid, gid)
        if not is_set:
            self._keep_permissions(share, _grantees(share))
        elif owners:
            self._result["directory_notes"].append(f"the directory belongs to {' and '.join(owners)}")

    def _renew_permissions(self, share: Share, old: Share) -> None:
        if not share.acls or share.homes or _permissions(share) == _permissions(old):
            return
        status = os.stat(share.path)
        gid = status.st_gid if status.st_mode & stat.S_ISGID else -1
        if not (_grantees(share) and share_storage.grant(share, status.st_uid, gid)):
            self._keep_permissions(share, {*share.write} - {*old.write} | {*share.read} - _grantees(old))

    def _keep_permissions(self, share: Share, new_names: Collection[str]) -> None:
        note = "the directory keeps its permissions"
        if share_storage.admit_admins(share):
            note += ", and Domain Admins can change them"
        if new_names:
            names = ", ".join(f"'{each}'" for each in sorted(new_names))
            note += f"; WARNING: {share} has files, so grant {names} access to them in Explorer"
        self._result["directory_notes"].append(note)

    def _create_lun(self, lun: entries.Lun) -> entries.Lun:
        path = Path(lun.file)
        try:
            if not path.exists():
                # It appears with its full size, or not at all.
                part = path.with_name(f".{path.name}.{secrets.token_hex(4)}.part")
                with ExitStack() as stack:
                    part.touch(0o600, exist_ok=False)
                    stack.callback(part.unlink)
                    self._allocate(part, lun)
                    os.link(part, path)
            return replace(lun, size=lun.size or path.stat().st_size // 512 * 512)
        except OSError as error:
            raise ServiceError(f"cannot create {lun.file!r}: {error.strerror}") from None

    def _allocate(self, path: Path, lun: entries.Lun) -> None:
        # Not posix_fallocate: where the file system cannot allocate, it writes to each block for hours.
        argv = ["fallocate", "--length", str(lun.size), str(path)]
        if not lun.sparse:
            result = commands.run(argv, timeout_s=_ALLOCATE_TIMEOUT_S, check=False, environ={"LC_ALL": "C"})
            if result.status and "not supported" not in result.errors:
                raise ServiceError(f"cannot create {lun.file!r}: {result.last_line}")
            if result.status:
                self._result["notes"].append(f"the file system cannot reserve the space of {lun.file!r}")
        with path.open("r+b") as file:
            file.truncate(lun.size)
            os.fsync(file.fileno())


def _grantees(share: Share | None) -> set[str]:
    return {*share.read, *share.write} if share else set()


def _permissions(share: Share) -> tuple[object, ...]:
    return bool(share.acls), share.read, share.write


def fileid_parameters(path: str, views: list[DirectoryView], *, has_module: bool) -> dict[str, str] | None:
    """How Samba identifies a file system alike on all nodes. None: by its device number."""
    for algorithm in ("fsname", "fsid") if has_module else ():
        if len({view.get(algorithm) for view in views}) == 1:
            return {f"{FILEID}:algorithm": algorithm}
    # Without a block device, the kernel picks a number at each mount. Equal numbers are then a coincidence.
    if len({view["device"] for view in views}) == 1 and os.major(views[0]["device"]):
        return None
    repair = "mount it from the same source" if has_module else "install samba-vfs-modules"
    raise ServiceError(
        f"cannot share {path!r}: its device number can differ between the nodes, "
        f"so they would not see each other's locks; {repair} on all nodes"
    )


class _FileIds:
    """Samba finds locks by file id. So a file needs the same id in all shares that have it."""

    def __init__(self, configuration: SambaConfiguration) -> None:
        self._is_global = FILEID in split_list(configuration.text("global", MODULES))
        self._at: dict[PurePosixPath, dict[str, str] | None] = {}
        self._below: dict[PurePosixPath, dict[str, str] | None] = {}
        for name, options in configuration.sections.items():
            if (text := options.get("path", "").replace('"', "").partition("%")[0]).startswith("/"):
                own = {key: value for key, value in options.items() if key.startswith(f"{FILEID}:")}
                parameters = own if FILEID in split_list(configuration.text(name, MODULES)) else None
                self._at[PurePosixPath(text)] = parameters
                self._below |= dict.fromkeys(PurePosixPath(text).parents, parameters)

    def choose(self, text: str, default: dict[str, str] | None) -> dict[str, str] | None:
        """The parameters of a share that overlaps this path, or else the default."""
        if self._is_global:
            return {}
        path = PurePosixPath(text)
        above = (self._at[each] for each in (path, *path.parents) if each in self._at)
        return next(above, self._below.get(path, default))
