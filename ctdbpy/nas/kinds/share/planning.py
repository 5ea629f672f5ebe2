# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans the shares of a change: their file ids, the kind of their permissions, and their directories.

What happens to a directory depends on what is there:

    missing      it is created, for the named owners, or else for the default group
    empty        it gets the named owners and lists; without any, it stays as it is
    has files    it keeps its permissions; only `share grant` changes those of files
"""

from __future__ import annotations

import stat
from collections.abc import Collection
from dataclasses import replace

from ctdbpy.errors import InvalidArgument, ServiceError
from ctdbpy.nas.access.model.user_lists import has_name
from ctdbpy.nas.core import directories
from ctdbpy.nas.core.facts import DirectoryFacts
from ctdbpy.nas.core.plan import Plan
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.core.steps import Operation
from ctdbpy.nas.kinds.share import direct_shares, file_ids, identities, lists
from ctdbpy.nas.kinds.share.model import HOMES, Share, canonical
from ctdbpy.nas.kinds.share.served import ServedDirectories
from ctdbpy.servers.storage import acls


def plan_shares(plan: Plan) -> None:
    """Complete the shares of a change, and plan their directories. Raises Refused."""
    shares = plan.wanted(Share)
    for key, share in shares.items():
        inner_path = share.path if share.client else ""
        with blaming(key):
            directories.require_shared(
                plan, key, share.directory, is_read_only=share.read_only, inner_path=inner_path
            )
            directories.require_coherent(plan, share)
    direct_shares.require_separate(plan)

    configuration = plan.facts.configuration
    mounted = ServedDirectories(configuration)
    direct = ServedDirectories(configuration, configuration.direct_shares())
    sections: set[str] = set()
    for samba in plan.facts.sambas:
        sections.update(map(canonical, samba["sections"]))
    for key, share in shares.items():
        with blaming(key):
            _check_name(plan, share, sections)
            _plan_share(plan, share, direct if share.client else mounted)
    file_ids.require_changeable(plan)


def needs_grant(share: Share, new_names: Collection[str]) -> str:
    """The warning that these names are in a share's lists, but perhaps not in the ACLs of its files."""
    names = ", ".join(f"'{each}'" for each in sorted(new_names))
    return f"{share} is in use, so grant {names} access to its files with 'ctdbctl share grant'"


def _check_name(plan: Plan, share: Share, sections: Collection[str]) -> None:
    """Refuse the name of a share that was made by hand, and warn of that of a user's home."""
    # Samba merges [homes] of the registry into that of smb.conf.
    if share.key not in plan.document.entries and share.identity in sections and share.identity != HOMES:
        raise InvalidArgument(f"cannot add {share.name!r}: a share with this name exists")
    has_homes = HOMES in sections or plan.changes.get(Share.key_for(HOMES)) is not None
    if has_homes and share.name in plan.facts.user_names and plan.document.find(share) is None:
        plan.warn(f"the user {share.name!r} gets their home in place of {share}, or no share at all")


def _plan_share(plan: Plan, share: Share, served: ServedDirectories) -> None:
    """Complete one share, check it against the nodes, and plan its directory.

    served: the shares that reach their files in the same way, with a mount or without one.
    """
    old = plan.document.find(share)
    share = _complete(plan, share, old, served)
    plan.put(share)
    _require_modules(plan, share, old)
    if share.client and plan.has_new_path(share):
        direct_shares.require_possible(plan, share)
    _require_lists(plan, share, old)
    plan.put(_with_sids(plan, share, old))

    directory = plan.facts.directories.get(share.directory)
    if directory is None:
        return  # The change does not concern it.
    _require_storage(plan, share, old, directory)
    if old is None or plan.has_new_path(share):
        _plan_directory(plan, share, directory)
    elif share.access != old.access and not share.homes:
        _renew_permissions(plan, share, old, directory)
    _warn_of_existing_files(plan, share, old, directory)


def _complete(plan: Plan, share: Share, old: Share | None, served: ServedDirectories) -> Share:
    """Fill in the fields that depend on the hosts."""
    if plan.has_new_path(share):
        share = replace(share, fileid=None if share.client else file_ids.choose(plan, share, served))
    if old is None:
        share = replace(share, options=share.options or {}, acls=_choose_acls(plan, share, served))
    if plan.facts.is_cluster:
        share = share.with_cluster_defaults()
    if old is None or plan.has_new_path(share) or share.access != old.access:
        share = replace(share, admins=_choose_admins(plan, share))
        share = replace(share, primary_group=direct_shares.choose_primary_group(plan, share))
    return share


def _with_sids(plan: Plan, share: Share, old: Share | None) -> Share:
    """The share with the SIDs of its names. An outdated name in a list that refuses would refuse nobody."""
    known = plan.facts.accounts
    if known is None:
        return replace(share, sids={})
    added = identities.new_entries(share, old)
    if known.error and old and added and identities.refused_sids(old) - identities.refused_sids(share):
        raise ServiceError(f"cannot look up '{added[0]}', which may replace a refused account: {known.error}")
    for name in added:
        if name in known.unknown and not share.sid_of(name):
            raise InvalidArgument(f"cannot use '{name}': the domain has no such user or @group")
    return identities.followed(share, known)


def _choose_acls(plan: Plan, share: Share, served: ServedDirectories) -> bool:
    """Whether a new share keeps Windows ACLs. By default it does, unless that changes existing rights."""
    if share.acls is not None:
        return share.acls
    if _is_posix_tree(share, plan.facts.directories[share.directory]) and not served.has_acls(share.path):
        plan.note("existing directories stay with POSIX permissions, without Windows ACLs and streams")
        return False
    return True


def _choose_admins(plan: Plan, share: Share) -> str:
    """The SID of Domain Admins, if they are to own the share's permissions; or ""."""
    if not share.acls or share.homes or not plan.facts.is_member:
        return ""
    if not plan.facts.domain_admins:
        raise ServiceError("cannot find the group Domain Admins: see 'ctdbctl domain status'")
    return plan.facts.domain_admins


def _is_posix_tree(share: Share, directory: DirectoryFacts) -> bool:
    """Whether acl_xattr would change who may do what: it gives a new file its creator's primary group."""
    permissions = directory.permissions
    if not permissions or directory.has_windows_acls:
        return False
    passes_on = bool(permissions["mode"] & stat.S_ISGID) or acls.DEFAULT_XATTR in permissions["acls"]
    return directory.has_files or (passes_on and not (share.owner or share.group or share.grantees))


def _require_modules(plan: Plan, share: Share, old: Share | None) -> None:
    """Raise ServiceError unless all nodes have the VFS modules that are new to a share."""
    for module in sorted(share.added("all_modules", old)):
        if all(module.partition(":")[0] in samba["modules"] for samba in plan.facts.sambas):
            continue
        where = "Debian 12 has most modules in samba-vfs-modules"
        if module == share.client:
            where = "Debian 13 has it in samba-vfs-ceph, and 12 in samba-vfs-modules"
        raise ServiceError(f"cannot use the module {module!r}: it is not installed on all nodes; {where}")


def _require_lists(plan: Plan, share: Share, old: Share | None) -> None:
    """Raise unless its readers and writers get just these rights, on all nodes."""
    listed = lists.of(share, {})
    for name in share.added("read", old).difference(share.write) if old else ():
        if has_name(listed.writers, name) or not has_name(listed.readers, name):
            option = "write list" if has_name(listed.writers, name) else "read list"
            raise InvalidArgument(
                f"cannot add readers to {share}: its option {option!r} would let them write"
            )
    for name in sorted(share.grantees):
        ids = {check["ids"].get(name) for check in plan.facts.nodes.values() if check["samba"]}
        if len(ids) > 1:
            raise ServiceError(f"cannot use '{name}': it has different ids on the nodes")


def _require_storage(plan: Plan, share: Share, old: Share | None, directory: DirectoryFacts) -> None:
    """Raise unless its directory can have what the share asks for."""
    has_new_access = old is None or old.access != share.access
    if (
        share.grantees
        and has_new_access
        and not (share.acls or directory.has_files or directory.missing_mount)
    ):
        raise InvalidArgument(f"cannot use {share}: for an empty directory, --read and --write need --acls")
    directories.require_supported(plan, share, "share")
    if share.time_machine and directory.exported_as:
        raise ServiceError(
            f"cannot use {share.path!r} for Time Machine: it overlaps the export {directory.exported_as!r}, "
            "so NFS and SMB clients could lock the same range"
        )


def _plan_directory(plan: Plan, share: Share, directory: DirectoryFacts) -> None:
    """Plan the permissions of a directory that is new to a share."""
    directories.require_mounted(plan, share.directory)
    if share.homes:
        if directory.has_files and directory.permissions and not directory.permissions["mode"] & stat.S_IXOTH:
            raise ServiceError(
                f"cannot use {share.path!r} for homes: it is closed to other users, and all could then reach "
                "its files; if that is intended, open it with 'chmod o+x' first"
            )
        plan.add_directory_step(share, Operation.PREPARE_HOMES)
        plan.directory_notes.append("each user gets a home there at the first login")
        return
    operation = Operation.GRANT if share.acls else Operation.SET_OWNER
    if not directories.plan_owners(plan, share, operation, has_grantees=bool(share.grantees)):
        _keep_permissions(plan, share, share.grantees, directory)


def _renew_permissions(plan: Plan, share: Share, old: Share, directory: DirectoryFacts) -> None:
    """Have an empty directory follow the share's lists, unless a client has changed its ACL."""
    now = directory.permissions
    if directory.missing_mount:
        _keep_permissions(plan, share, share.added("write", old) | share.added("grantees", old), directory)
        return
    if now is None:
        raise ServiceError(f"cannot change the permissions of {share.path!r}: the directory is missing")
    is_edited = acls.is_set_by_samba(bytes.fromhex(now["acls"].get(acls.WINDOWS_XATTR, "")))
    if share.acls and share.grantees and not (directory.has_files or is_edited):
        gid = now["gid"] if now["mode"] & stat.S_ISGID else -1
        plan.add_directory_step(share, Operation.GRANT, now["uid"], gid)
    else:
        _keep_permissions(plan, share, share.added("write", old) | share.added("grantees", old), directory)


def _keep_permissions(
    plan: Plan, share: Share, new_names: Collection[str], directory: DirectoryFacts
) -> None:
    """Leave a directory that is in use as it is, except that Domain Admins get to manage it."""
    note = directories.KEPT
    now = directory.permissions
    is_plain = now and not now["acls"].keys() & {acls.ACCESS_XATTR, acls.WINDOWS_XATTR}
    if share.admins and is_plain and not directory.is_read_only:
        plan.add_directory_step(share, Operation.ADMIT_ADMINS)
        note += ", and Domain Admins can change them"
    if new_names:
        plan.warn(needs_grant(share, new_names))
    plan.directory_notes.append(note)


def _warn_of_existing_files(plan: Plan, share: Share, old: Share | None, directory: DirectoryFacts) -> None:
    """Say where an option changes the meaning of what is stored."""
    has_new_acls = share.acls and (old is None or not old.acls or plan.has_new_path(share))
    if has_new_acls and _is_posix_tree(share, directory):
        plan.warn(
            f"with Windows ACLs, new files of {share} get their creator's primary group, and that "
            "gets the rights of the folder's group; --no-acls avoids that"
        )
    if old is None or not directory.has_files or "streams_xattr" not in old.all_modules:
        return
    if ("fruit" in old.all_modules) != ("fruit" in share.all_modules):
        plan.warn(f"the resource forks that Macs have stored in {share} are hidden until you undo this")
