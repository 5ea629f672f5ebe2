# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans the shares of a change: their file ids, the kind of their permissions, and their directories."""

from __future__ import annotations

import stat
from collections.abc import Collection
from dataclasses import replace

from ctdbpy.conditions import codes
from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.services.nas import entries
from ctdbpy.services.nas.entries import Continuous, LocalOpenIds, Share
from ctdbpy.services.nas.planning import direct_shares, directories, file_ids
from ctdbpy.services.nas.planning.facts import DirectoryFacts
from ctdbpy.services.nas.planning.plan import Plan, blaming
from ctdbpy.services.nas.planning.served import ServedDirectories
from ctdbpy.services.nas.registry_shares import overriding_option
from ctdbpy.services.nas.steps import Operation
from ctdbpy.services.smb import open_ids
from ctdbpy.services.storage import acls
from ctdbpy.wire.script_reports import format_advice


def plan_shares(plan: Plan) -> None:
    """Raises Refused and ServiceError."""
    direct_shares.require_separate(plan)
    mounted = ServedDirectories(plan.facts.configuration)
    direct = ServedDirectories(plan.facts.configuration, plan.facts.configuration.direct_shares())
    # Samba merges [homes] of the registry into that of smb.conf.
    names = {entries.canonical(name) for each in plan.facts.sambas for name in each["sections"]}
    has_homes = entries.HOMES in names or any(
        e.identity == entries.HOMES for e in plan.wanted(Share).values()
    )
    names.discard(entries.HOMES)
    for key, share in plan.wanted(Share).items():
        old = plan.document.find(share)
        with blaming(key):
            if key not in plan.document.entries and share.identity in names:
                raise InvalidArgument(f"cannot add {share.name!r}: a share with this name exists")
            plan.changes[key] = share = _complete(plan, share, old, direct if share.client else mounted)
            _require_possible(plan, share, old)
            if old is None or plan.has_new_path(share):
                _plan_directory(plan, share)
            elif share.access != old.access and not share.homes:
                _renew_permissions(plan, share, old)
            _warn_of_existing_files(plan, share, old)
            if old is None and has_homes and share.name in plan.facts.user_names:
                plan.warn(f"the user {share.name!r} gets their home in place of {share}, or no share at all")
    file_ids.require_changeable(plan)
    _plan_handles(plan)


def _complete(plan: Plan, share: Share, old: Share | None, served: ServedDirectories) -> Share:
    """Fill in the fields that depend on the hosts."""
    facts = plan.facts
    if plan.has_new_path(share):
        share = replace(share, fileid=None if share.client else file_ids.choose(plan, share, served))
    if old is None:
        share = replace(share, options=share.options or {})
    if old is None and share.acls is None:
        is_posix = _is_posix_tree(share, facts.directories[share.directory]) and not served.has_acls(
            share.path
        )
        share = replace(share, acls=not is_posix)
        if is_posix:
            plan.note("existing directories stay with POSIX permissions, without Windows ACLs and streams")
    if old is None or plan.has_new_path(share) or share.access != old.access:
        has_admins = share.acls and not share.homes and any(each["is_member"] for each in facts.sambas)
        if has_admins and not facts.domain_admins:
            raise ServiceError("cannot find the group Domain Admins: see 'ctdbctl domain status'")
        share = replace(share, admins=facts.domain_admins if has_admins else "")
        share = replace(share, primary_group=direct_shares.choose_primary_group(plan, share))
    return share


def _is_posix_tree(share: Share, directory: DirectoryFacts) -> bool:
    """Whether acl_xattr would change who may do what: it gives a new file its creator's primary group."""
    if not (permissions := directory.permissions) or directory.has_windows_acls:
        return False
    passes_on = bool(permissions["mode"] & stat.S_ISGID) or acls.DEFAULT_XATTR in permissions["acls"]
    return directory.has_files or (passes_on and not (share.owner or share.group or share.grantees))


def _require_possible(plan: Plan, share: Share, old: Share | None) -> None:
    for module in set(share.all_modules).difference(old.all_modules if old else ()):
        if any(module.partition(":")[0] not in each["modules"] for each in plan.facts.sambas):
            package = (
                "Debian 13 has it in samba-vfs-ceph, and 12"
                if module == share.client
                else "Debian 12 has most modules"
            )
            raise ServiceError(
                f"cannot use the module {module!r}: it is not installed on all nodes; "
                f"{package} in samba-vfs-modules"
            )
    if share.client and plan.has_new_path(share):
        direct_shares.require_possible(plan, share)
    if option := overriding_option(share, old):
        raise InvalidArgument(f"cannot add readers to {share}: its option {option!r} would let them write")
    for name in sorted(share.grantees):
        if len({each["ids"].get(name) for each in plan.facts.nodes.values() if each["samba"]}) > 1:
            raise ServiceError(f"cannot use '{name}': it has different ids on the nodes")
    if (directory := plan.facts.directories.get(share.directory)) is None:
        return
    if share.grantees and not (share.acls or directory.has_files or (old and old.access == share.access)):
        raise InvalidArgument(f"cannot use {share}: for an empty directory, --read and --write need --acls")
    for need in share.storage_needs:
        if reason := directory.unsupported.get(need):
            raise ServiceError(f"cannot share {share.path!r} in this way: {reason}")
    if share.time_machine and directory.exported_as:
        raise ServiceError(
            f"cannot use {share.path!r} for Time Machine: it overlaps the export {directory.exported_as!r}, "
            "so NFS and SMB clients could lock the same range"
        )


def _plan_directory(plan: Plan, share: Share) -> None:
    directory = plan.facts.directories[share.directory]
    if share.homes:
        if directory.has_files and directory.permissions and not directory.permissions["mode"] & stat.S_IXOTH:
            raise ServiceError(
                f"cannot use {share.path!r} for homes: it is closed to other users, and all could then reach "
                "its files; if that is intended, open it with 'chmod o+x' first"
            )
        plan.add_step(share, Operation.PREPARE_HOMES, share.path)
        plan.directory_notes.append("each user gets a home there at the first login")
    elif not directories.plan_owners(plan, share):
        _keep_permissions(plan, share, share.grantees)


def _renew_permissions(plan: Plan, share: Share, old: Share) -> None:
    """An empty directory follows the share's lists, unless a client has changed its ACL."""
    directory = plan.facts.directories[share.directory]
    if (now := directory.permissions) is None:
        raise ServiceError(f"cannot change the permissions of {share.path!r}: the directory is missing")
    is_edited = acls.is_set_by_samba(bytes.fromhex(now["acls"].get(acls.WINDOWS_XATTR, "")))
    if share.acls and share.grantees and not (directory.has_files or is_edited):
        gid = now["gid"] if now["mode"] & stat.S_ISGID else -1
        plan.add_step(share, Operation.GRANT, share.path, now["uid"], gid)
    else:
        _keep_permissions(plan, share, {*share.write} - {*old.write} | {*share.read} - old.grantees)


def _keep_permissions(plan: Plan, share: Share, new_names: Collection[str]) -> None:
    directory, note = plan.facts.directories[share.directory], directories.KEPT
    now = directory.permissions
    is_plain = now and not now["acls"].keys() & {acls.ACCESS_XATTR, acls.WINDOWS_XATTR}
    if share.admins and is_plain and not directory.is_read_only:
        plan.add_step(share, Operation.ADMIT_ADMINS, share.path)
        note += ", and Domain Admins can change them"
    if new_names:
        plan.warn(needs_grant(share, new_names))
    plan.directory_notes.append(note)


def needs_grant(share: Share, new_names: Collection[str]) -> str:
    """The warning that these names are in a share's lists, but perhaps not in the ACLs of its files."""
    names = ", ".join(f"'{each}'" for each in sorted(new_names))
    return f"{share} is in use, so grant {names} access to its files with 'ctdbctl share grant'"


def _warn_of_existing_files(plan: Plan, share: Share, old: Share | None) -> None:
    """Say where an option changes the meaning of what is stored, or does not protect it."""
    if (directory := plan.facts.directories.get(share.directory)) is None:
        return
    if share.snapshots and directory.has_open_snapshots:
        plan.warn(format_advice(codes.SNAPSHOTS_UNPROTECTED(mount_point=directory.mount)))
    has_new_acls = share.acls and (old is None or not old.acls or plan.has_new_path(share))
    if has_new_acls and _is_posix_tree(share, directory):
        plan.warn(
            f"with Windows ACLs, new files of {share} get their creator's primary group, and that "
            "gets the rights of the folder's group; --no-acls avoids that"
        )
    had_streams = old and directory.has_files and "streams_xattr" in old.all_modules
    if old and had_streams and ("fruit" in old.all_modules) != ("fruit" in share.all_modules):
        plan.warn(f"the resource forks that Macs have stored in {share} are hidden until you undo this")


def _plan_handles(plan: Plan) -> None:
    if len(kinds := {each["handles"] for each in plan.facts.nodes.values()} - {""}) > 1:
        raise ServiceError("cannot make a share continuous: only some nodes have Samba 4.25; upgrade all")
    plan.handles = min(kinds, default="")
    # The nodes have checked the shares that they serve already.
    durable = [key for key, each in plan.wanted(Share).items() if each.time_machine]
    durable += [key for key, each in plan.wanted(Continuous).items() if each.is_on]
    if durable and plan.will_have(LocalOpenIds()):
        with blaming(durable[0]):
            raise ServiceError(open_ids.EXCLUDES_DURABLE_HANDLES)
