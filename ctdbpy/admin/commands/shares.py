# SPDX-License-Identifier: GPL-3.0-or-later
"""SMB shares: list, add, change and remove them on all nodes."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Any, Final

from ctdbpy.admin.commands import clients
from ctdbpy.admin.commands.access import describe_dry_run
from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.clients import ConnectedClient
from ctdbpy.admin.commands.definition import Labels, Role, command
from ctdbpy.admin.commands.handles import continuous_question
from ctdbpy.admin.commands.serving import find_serving_node, stale_warnings
from ctdbpy.admin.commands.snapshots import list_ as list_snapshots
from ctdbpy.admin.nas import share_rename, walks
from ctdbpy.admin.nas.change import (
    Changes,
    Current,
    Outcome,
    change,
    describe_left_out,
    drop,
    put,
    require_ready,
    run_here,
    watch,
)
from ctdbpy.admin.nas.change import read as read_current
from ctdbpy.admin.nas.share_change import ShareChange
from ctdbpy.admin.nas.usage import Usage, measure, parse_quota
from ctdbpy.client.background import start_query
from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, absent, active
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.nas.access.model.clients import why_no_hosts
from ctdbpy.nas.access.model.user_lists import has_name
from ctdbpy.nas.audit.comparison import hide_secrets
from ctdbpy.nas.core.directories import KEPT
from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import (
    SAMBA,
    WINBIND,
    Continuous,
    LocalOpenIds,
    SambaSetup,
    Service,
    Share,
)
from ctdbpy.nas.kinds.share import lists
from ctdbpy.nas.kinds.share.model import DEFAULT, HOMES, canonical, inherit_options, option_name
from ctdbpy.nas.subject import (
    ADOPT_SHARES,
    LIST_DIRECTORIES,
    LIST_GROUPS,
    LIST_SHARE_PERMISSIONS,
    READ_DOCUMENT,
    REVIEW_REACH,
    TAKE_SNAPSHOT,
)
from ctdbpy.runtime.node_actions import require_all, run_on_node, run_on_nodes
from ctdbpy.servers.domain.subject import READ_MEMBERSHIP
from ctdbpy.servers.facts.directories import normalize
from ctdbpy.servers.facts.file_ids import ALGORITHMS, PARAMETER
from ctdbpy.servers.facts.locations import direct_module
from ctdbpy.servers.smb.smb_conf import DURABLE, SYNCED_WRITES, split_list
from ctdbpy.servers.smb.subject import INSPECT_SAMBA, LIST_SHARES
from ctdbpy.servers.storage import snapshot_schedule
from ctdbpy.servers.storage.acls import Access

if TYPE_CHECKING:
    from ctdbpy.servers.smb import share_list

_LABELS: Final[Labels] = {
    "share": "Name",
    "path": "Directory",
    "comment": "Description",
    "write": "Who may write",
    "read": "Who may read",
    "with_files": "Apply these lists to the existing files",
    "Purposes": {
        "homes": "Home directories",
        "macos": "For Macs",
        "time_machine": "For Time Machine",
        "audit": "Keep an audit log",
    },
    "Quota and snapshots": {"quota": "Quota", "snapshots": "Snapshots to keep"},
    "More about access": {
        "allow": "Who else may connect",
        "hosts_allow": "Only these clients",
        "read_only": "Read-only",
        "guest": "Admit guests",
        "browseable": "Listed for clients",
        "owner": "Owner",
        "group": "Group that can write",
    },
    "For experts": {
        "acls": "Windows ACLs",
        "write_through": "Write through",
        "option": "Samba options",
        "module": "VFS modules",
        "ceph_user": "Ceph user",
        "ceph_fs": "Ceph file system",
    },
}
#: Another directory disconnects all clients, so it is not the first thing that a form offers.
_SET_LABELS: Final[Labels] = {
    **{key: each for key, each in _LABELS.items() if key != "path"},
    "Move to another directory": {"path": "Directory"},
}
_GRANT_LABELS: Final[Labels] = {
    "account": "User or @group",
    "read_only": "Read-only",
    "include_closed": "Include closed folders",
    "include_others": "Accept effects on others",
}


@dataclass(frozen=True, slots=True)
class SmbShare(Answer):
    """An SMB share, and the space on its file system.

    Attributes:
        allow: The users and @groups who may connect; empty for all.
        is_managed: False if it was made by hand. Such a share is not changed until it is adopted.
        problem: What keeps clients from using it on the node that has answered.
        is_full: It is writable, and its file system is full.
        is_checked: The health checks look at its directory. They cannot for `[homes]`, for example.
        modules: All its VFS modules, in their order.
        read: The users and @groups who may only read.
        write: The users and @groups who may write.
        has_acls: It keeps Windows ACLs and streams. This and the next three are set only for managed shares.
        purposes: Some of `homes`, `macos`, `time machine` and `audit`.
        quota_bytes: The limit of its size.
        snapshots: The schedule of its snapshots.
        client: The VFS module with which smbd reaches it without a mount, such as `ceph`. The path is then
            one inside the file system.
        network_path: What a user of Windows types to open it.
        is_read_only: Its settings let nobody write.
        access: What its settings allow: `rw`, `ro`, or the exceptions. The files' permissions count, too.
        deny: The users and @groups who may not connect, even if another list has them.
        admits_all: Users who are in none of its lists may connect.
        writes_through: smbd acknowledges a write only when the file system has stored it.
        is_durable: Its durable handles can keep locks, and it has no persistent ones.
        revision: Of a managed share. It changes with each change of the share; see `--if-revision`.
        stored_allow: What `share set --allow` would replace. `allow` can have further names.
        stored_read: The same for `--read`.
        stored_write: The same for `--write`.
        group: The group that was named for its directory.
        owner: The same for the user.
        options: The further parameters of Samba, of a managed share. A value that may contain a secret, such
            as a command, is `(hidden)`; `share options` has it.
        stored_modules: What `share set --module` would replace.
        stored_read_only: What `share set --read-only` has set. `is_read_only` is the effect of all settings.
        stored_write_through: The same for `--write-through`. Not set if nobody has chosen.
    """

    share: str
    path: str
    comment: str
    is_read_only: bool
    is_browseable: bool
    allow: tuple[str, ...]
    is_continuous: bool
    is_managed: bool
    size_bytes: int | None
    free_bytes: int | None
    problem: str
    is_full: bool = False
    is_checked: bool = True
    modules: tuple[str, ...] = ()
    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()
    has_acls: bool = False
    purposes: tuple[str, ...] = ()
    quota_bytes: int | None = None
    snapshots: str = ""
    client: str = ""
    network_path: str = ""
    admits_guests: bool = False
    hosts_allow: tuple[str, ...] = ()
    access: str = ""
    deny: tuple[str, ...] = ()
    admits_all: bool = False
    writes_through: bool = False
    is_durable: bool = False
    revision: int | None = None
    stored_allow: tuple[str, ...] = ()
    stored_read: tuple[str, ...] = ()
    stored_write: tuple[str, ...] = ()
    group: str = ""
    owner: str = ""
    options: Mapping[str, str] = field(default_factory=dict)
    stored_modules: tuple[str, ...] = ()
    stored_read_only: bool = False
    stored_write_through: bool | None = None


@dataclass(frozen=True, slots=True)
class ShareDetails(Answer):
    """One share, and the first of the `client_count` connections to it. `warnings` say what is missing.

    Attributes:
        snapshot_count: Set only for a share with a schedule of snapshots.
    """

    share: SmbShare
    clients: tuple[ConnectedClient, ...]
    client_count: int
    warnings: tuple[str, ...] = ()
    snapshot_count: int | None = None


@dataclass(frozen=True, slots=True)
class ShareOptions(Answer):
    """The further parameters of Samba that a share has, with their secrets, at this `revision`."""

    options: Mapping[str, str]
    revision: int | None = None


@dataclass(frozen=True, slots=True)
class Choices(Answer):
    """Up to 200 names to choose from."""

    choices: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SmbShares(Answer):
    """The SMB shares, sorted by name."""

    shares: tuple[SmbShare, ...]
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class HandlesSet(Answer):
    """A share's continuous availability has changed.

    Attributes:
        handles: The kind that it grants: `persistent` or `durable`.
    """

    done: str
    handles: str | None = None
    warning: str | None = None


@command("Shares", Role.VIEW)
def list_(cluster: Cluster) -> SmbShares:
    """Show the SMB shares and their free space."""
    return _read_shares(cluster)


@command("Shares", Role.VIEW)
def show(cluster: Cluster, *, share: str) -> ShareDetails:
    """Show a share's settings, who may use it, its space, and its clients."""
    # The nodes need a second to measure the clients' traffic.
    of_clients = start_query(cluster.connection, lambda own: clients.list_(Cluster(own), share=share))
    found = _read_shares(cluster, only=share)
    if not found.shares:
        raise NotFound(f"cannot find the share {share!r}; see 'ctdbctl share list'")
    row, warnings, snapshot_count = found.shares[0], list(found.warnings), None
    # Without a size, its file system may hang.
    if row.snapshots and row.size_bytes is not None:
        try:
            snapshot_count = len(list_snapshots(cluster, share=row.share).snapshots)
        except ClientError as error:
            warnings.append(f"cannot count the snapshots: {error}")
    connected = of_clients.result()
    warnings += connected.warnings
    return ShareDetails(row, connected.clients, connected.total, tuple(warnings), snapshot_count)


@command("Shares", Role.ADMINISTER, read_only=True)
def options(cluster: Cluster, *, share: str) -> ShareOptions:
    """Show a share's further parameters of Samba, also those that may contain a secret."""
    current = read_current(cluster, with_shares=True)
    found = current.managed_share(share)
    return ShareOptions(found.options or {}, current.document.revision_of(found.key))


def _read_shares(cluster: Cluster, only: str | None = None) -> SmbShares:
    pnn, outage = find_serving_node(cluster.connection)
    stored = None if outage else start_query(cluster.connection, lambda own: _read_stored(own, pnn))
    entries = run_on_node(cluster.connection, pnn, LIST_SHARES, cached=bool(outage))
    if only is not None:
        entries = [each for each in entries if canonical(each["share"]) == canonical(only)]
    usages = measure(cluster, pnn, filter(None, map(_directory, entries)))
    document, permissions = stored.result() if stored and entries else (Document(), {})
    rows = []
    for each in sorted(entries, key=lambda each: each["share"].casefold()):
        usage = usages.get(_directory(each)) or _last_usage(each)
        # A share that was made by hand has only what Samba says of it.
        wanted = document.get(Share, each["share"]) or Share(each["share"], each["path"])
        access = _describe_access(each, permissions.get(each["share"].lower()))
        is_read_only = access == "ro"
        stored_hosts = (wanted.options or {}).get("hosts allow", "").replace(DEFAULT, "")
        purposes = ("homes", "macos", "time_machine", "audit")
        rows.append(
            SmbShare(
                share=each["share"],
                path=wanted.path if wanted.samba_path == each["path"] else each["path"],
                comment=each["comment"],
                is_read_only=is_read_only,
                access=access,
                admits_all=not each["allow"],
                deny=tuple(each.get("invalid_users", ())),
                is_browseable=each["is_browseable"],
                allow=tuple(wanted.allow if set(wanted.valid_users) == set(each["allow"]) else each["allow"]),
                is_continuous=each["is_continuous"],
                is_durable=each.get("is_durable", False) and not each["is_continuous"],
                writes_through=each.get("writes_through", False),
                is_managed=each["is_managed"],
                size_bytes=usage.size_bytes,
                free_bytes=usage.free_bytes,
                is_full=usage.is_full and not is_read_only,
                is_checked=each.get("is_checked", True),
                modules=tuple(each.get("modules", ())),
                problem=usage.problem(is_read_only=is_read_only) or each["problem"],
                read=tuple(dict.fromkeys([*wanted.read, *each.get("read_list", ())])),
                write=tuple(wanted.write if wanted.grantees else each.get("write_list", ())),
                has_acls=bool(wanted.acls),
                purposes=tuple(name.replace("_", " ") for name in purposes if getattr(wanted, name)),
                quota_bytes=wanted.quota or None,
                snapshots=wanted.snapshots,
                client=each.get("client", ""),
                admits_guests=each.get("admits_guests", False),
                hosts_allow=tuple(split_list(stored_hosts) or each.get("hosts_allow", ())),
                revision=document.revision_of(wanted.key),
                stored_allow=tuple(wanted.allow),
                stored_read=tuple(wanted.read),
                stored_write=tuple(wanted.write),
                group=wanted.group,
                owner=wanted.owner,
                options=hide_secrets(wanted.options or {}),
                stored_modules=tuple(wanted.modules),
                stored_read_only=wanted.read_only,
                stored_write_through=wanted.write_through,
                network_path=rf"\\{each['server']}\{each['share']}" if "server" in each else "",
            )
        )
    return SmbShares(tuple(rows), stale_warnings(outage))


@command("Shares", Role.ADMINISTER, labels=_LABELS)
def add(
    cluster: Cluster,
    *,
    share: str,
    path: str,
    owner: str = "",
    group: str = "",
    comment: str = "",
    read_only: bool = False,
    browseable: bool = True,
    allow: tuple[str, ...] = (),
    module: tuple[str, ...] = (),
    read: tuple[str, ...] = (),
    write: tuple[str, ...] = (),
    acls: bool | None = None,
    homes: bool = False,
    macos: bool = False,
    time_machine: bool = False,
    audit: bool = False,
    write_through: bool = False,
    no_write_through: bool = False,
    quota: str = "",
    snapshots: str = "",
    option: tuple[str, ...] = (),
    ceph_user: str = "",
    ceph_fs: str = "",
    guest: bool = False,
    hosts_allow: tuple[str, ...] = (),
    with_files: bool = False,
) -> Done:
    """Share a directory by SMB on all nodes.

    The first share also sets up Samba for the cluster, and restarts an smbd that was not clustered.

    Args:
        path: A directory on the cluster file system. It is created if needed. With --module ceph, it
            is the path inside CephFS.
        owner: The user who owns a new or empty directory.
        group: The group that can write to a new or empty directory. Default for a new one without --owner,
            --read and --write: 'users', or the domain's users.
        comment: The description that clients see.
        read_only: Clients cannot write.
        browseable: Clients see it in the list of shares.
        allow: A user or @group who may connect. With --allow, --read or --write, other users may not.
        module: A VFS module, beside those of [global] and fileid. With 'ceph' or 'ceph_new', smbd reaches
            CephFS itself, and the nodes need no mount.
        read: A user or @group who may read. With --read or --write, Domain Admins may connect, too.
        write: A user or @group who may write.
        acls: Keep Windows ACLs and streams. Default: yes, except for an existing tree without Windows ACLs.
        homes: Give each user a private directory below the path. Name the share 'homes' for that.
        macos: Keep what Macs store beside a file, and list directories faster for them.
        time_machine: Macs can back up to it. Includes --macos.
        audit: Log who opens, creates, renames and deletes files, to each node's syslog.
        write_through: Store each write before it is acknowledged, so that none is lost with a node. A cluster
            does that anyway, a single server only with this option.
        no_write_through: Do not, also in a cluster. A power loss can then leave a hole in a file unnoticed.
        quota: The most that it may hold, as 500G. Needs CephFS or GlusterFS.
        snapshots: How many snapshots to keep as Previous Versions, as 'hourly=24,daily=7'. Needs CephFS.
        option: A further parameter of Samba, as 'hosts allow=192.0.2.0/24'.
        ceph_user: With --module ceph, the Ceph user of smbd. Default: that of [global], or 'admin'.
        ceph_fs: With --module ceph, the file system. Default: that of [global], or Ceph's default one.
        guest: Clients without a password may read, and write unless it is read-only.
        hosts_allow: An address or a network, as 192.0.2.0/24. Other clients may not connect.
        with_files: If the directory has files, also grant them to the names of --read and --write.
    """
    if write_through and no_write_through:
        raise InvalidArgument(f"cannot add {share!r}: give --write-through or --no-write-through, not both")
    client, options = direct_module(module), _parse_options(option, hosts_allow)
    for name, text in (("user_id", ceph_user.removeprefix("client.")), ("filesystem", ceph_fs)):
        if text and not client:
            raise InvalidArgument(f"cannot add {share!r}: --ceph-user and --ceph-fs need --module ceph")
        if text and options.setdefault(f"{client}:{name}", text) != text:
            raise InvalidArgument(f"cannot add {share!r}: '{client}:{name}' is given twice")
    new = Share(
        share,
        normalize(path, is_on_host=not client),
        comment.strip(" "),
        read_only,
        browseable,
        [*allow],
        [*module],
        owner,
        group,
        acls=acls,
        read=[*read],
        write=[*write],
        homes=homes,
        macos=macos,
        time_machine=time_machine,
        audit=audit,
        write_through=write_through if write_through or no_write_through else None,
        quota=parse_quota(quota),
        snapshots=snapshot_schedule.normalize(snapshots),
        options=options,
    )
    new.check()
    if guest and homes:
        raise InvalidArgument(f"cannot add {share!r}: guests have no home")

    def create(current: Current) -> Share:
        if current.document.find(new) or (new.identity != HOMES and current.is_made_by_hand(share)):
            raise InvalidArgument(f"cannot add {share!r}: a share with this name exists")
        return new

    outcome = ShareChange(cluster, share, with_files=with_files).add(create, guest=guest)
    if with_files or any(each.startswith(KEPT) for each in outcome.directory_notes):
        _name_audience(cluster, share, outcome)
    return Done(
        outcome.describe(f"{new.path!r}{' of CephFS' * bool(client)} is shared as {share!r}"),
        warning=outcome.warning,
    )


@command("Shares", Role.ADMINISTER, labels=_SET_LABELS)
def set_(
    cluster: Cluster,
    *,
    share: str,
    comment: str | None = None,
    read_only: bool | None = None,
    browseable: bool | None = None,
    allow: tuple[str, ...] = (),
    allow_all: bool = False,
    module: tuple[str, ...] = (),
    no_modules: bool = False,
    read: tuple[str, ...] = (),
    no_readers: bool = False,
    write: tuple[str, ...] = (),
    no_writers: bool = False,
    acls: bool | None = None,
    macos: bool | None = None,
    time_machine: bool | None = None,
    audit: bool | None = None,
    write_through: bool | None = None,
    quota: str | None = None,
    snapshots: str | None = None,
    option: tuple[str, ...] = (),
    remove_option: tuple[str, ...] = (),
    guest: bool | None = None,
    hosts_allow: tuple[str, ...] = (),
    path: str | None = None,
    dry_run: bool = False,
    with_files: bool = False,
    if_revision: int | None = None,
) -> Done:
    """Change a share on all nodes. A client that loses a right to connect or to write is disconnected.

    What was changed by hand in this share becomes a part of the desired state.

    Args:
        comment: The description that clients see.
        read_only: Clients cannot write. This empties a 'write list'.
        browseable: Clients see it in the list of shares.
        allow: A user or @group who may connect. Replaces the list.
        allow_all: All users may connect.
        module: A VFS module, beside those of [global] and fileid. Replaces the list.
        no_modules: It has no VFS modules of its own.
        read: A user or @group who may read. Replaces the list.
        no_readers: Empty the list of --read.
        write: A user or @group who may write. Replaces the list.
        no_writers: Empty the list of --write.
        acls: Keep Windows ACLs and streams. Without them, only the POSIX ACLs count.
        macos: Keep what Macs store beside a file, and list directories faster for them.
        time_machine: Macs can back up to it. Includes --macos.
        audit: Log who opens, creates, renames and deletes files, to each node's syslog.
        write_through: Store each write before it is acknowledged, so that none is lost with a node.
        quota: The most that it may hold, as 500G, or 'off'.
        snapshots: How many snapshots to keep, as 'hourly=24,daily=7', or 'off'. A lower count deletes some.
        option: A further parameter of Samba, as 'hosts allow=192.0.2.0/24'. The other options stay.
        remove_option: The name of an option to remove.
        guest: Clients without a password may read, and write unless it is read-only.
        hosts_allow: An address or a network that may connect, or ALL. Replaces the list.
        path: Another directory. Copy the files there first. All clients are disconnected.
        dry_run: Change nothing, and show who would gain and who would lose.
        with_files: Also grant and revoke the files, for the names that --read and --write add or drop.
        if_revision: Refuse if the share no longer has this revision, which its list shows with --json.
    """
    if dry_run and with_files:
        raise InvalidArgument("cannot preview --with-files; use 'share grant --dry-run' for each name")

    def names(items: tuple[str, ...], is_emptied: bool, options: str) -> list[str] | None:
        if items and is_emptied:
            raise InvalidArgument(f"cannot change {share!r}: give {options}, not both")
        return [*items] if items or is_emptied else None

    settings: dict[str, Any] = {
        "comment": comment and comment.strip(" "),
        "read_only": read_only,
        "path": None if path is None else normalize(path, is_on_host=False),
        "browseable": browseable,
        "allow": names(allow, allow_all, "--allow or --allow-all"),
        "modules": names(module, no_modules, "--module or --no-modules"),
        "read": names(read, no_readers, "--read or --no-readers"),
        "write": names(write, no_writers, "--write or --no-writers"),
        "acls": acls,
        "macos": macos,
        "time_machine": time_machine,
        "audit": audit,
        "write_through": write_through,
        "quota": None if quota is None else parse_quota(quota),
        "snapshots": snapshots and snapshot_schedule.normalize(snapshots),
    }
    settings = {name: value for name, value in settings.items() if value is not None}
    key = Share.key_for(share)
    added, removed = _parse_options(option, hosts_allow), set(map(option_name, remove_option))
    if (
        not (settings or added or removed or guest is not None)
        and key not in read_current(cluster, with_shares=True).changed_by_hand
    ):
        raise InvalidArgument(f"cannot change {share!r}: no setting is given")

    def update(current: Current) -> Share:
        old = current.managed_share(share)
        if settings.get("path", old.path) != old.path:
            walks.require_finished(cluster, old.name)
        if unknown := removed.difference(old.options or ()):
            raise NotFound(f"cannot find the option {min(unknown)!r} of {old}; see 'ctdbctl dump'")
        new = inherit_options(replace(old, **settings), old, sets_readers=bool(read))
        new = lists.with_new_writers(new, old, current.defaults)
        if read_only:
            new = lists.without_writers(new, current.defaults)
        if new.options is None:
            if added:
                raise ClientError(
                    f"cannot set options of {old} yet: it is being taken over from an older release"
                )
            return new
        dropped = set(removed)
        if write_through is not None:
            dropped.update(SYNCED_WRITES)  # An adopted share has them as options.
        return replace(new, options={n: text for n, text in new.options.items() if n not in dropped} | added)

    request = ShareChange(cluster, share, dry_run, if_revision, with_files)
    outcome = request.set_settings(update, guest=guest)
    if dry_run:
        return describe_dry_run(outcome, request.preview)
    old = Current(outcome.before).managed_share(share)
    keeps_files = any(each.startswith(KEPT) for each in outcome.directory_notes)
    if old.snapshots and settings.get("snapshots") == "":
        outcome.notes.append(f"its snapshots stay in '{old.path}/{snapshot_schedule.DIRECTORY}'")
    new = replace(old, **settings)
    if read_only and "write list" not in added and (writers := (old.options or {}).get("write list")):
        outcome.notes.append(f"its 'write list' is removed, which had {writers}")
    if new.valid_users and (gone := [each for each in old.valid_users if each not in new.valid_users]):
        outcome.notes.append(f"no longer in its lists: {', '.join(gone)}")
        if keeps_files and not with_files:
            outcome.notes.append(
                "'ctdbctl share revoke' also takes a name out of the permissions of the files"
            )
    if (old.read or old.write) and not new.valid_users:
        outcome.notes.append("all users may connect now, and the permissions of its files decide")
    return Done(outcome.describe(f"{old.name!r} is changed for new connections"), warning=outcome.warning)


@command("Shares", Role.ADMINISTER)
def adopt(cluster: Cluster, *, shares: tuple[str, ...] = (), all: bool = False) -> Done:
    """Take over shares that were made in smb.conf or with 'net conf', so that ctdbctl can change them.

    Their settings, permissions and clients stay as they are. Their sections in smb.conf become comments.

    Args:
        all: Each share that can be adopted. The answer names the others.
    """
    if bool(shares) == all:
        raise InvalidArgument("cannot adopt: give shares, or --all")
    outcome = change(cluster, lambda _current: {}, scripts=[SAMBA], with_shares=True)
    outcome.require_success("cannot set up Samba")
    found = run_here(cluster, ADOPT_SHARES, names=list(shares) or None)
    if found["refused"]:
        outcome.warnings.insert(
            0, describe_left_out({repr(name): why for name, why in found["refused"].items()})
        )
    if shares and found["refused"]:
        raise ClientError(str(outcome.warning))
    if found["revision"] is not None:
        watch(cluster, found["revision"], outcome)
    count = len(found["names"])
    return Done(outcome.describe(f"adopted {count} share{'s' * (count != 1)}"), warning=outcome.warning)


@command("Shares", Role.ADMINISTER, labels=_GRANT_LABELS)
def grant(
    cluster: Cluster,
    *,
    share: str,
    account: str,
    read_only: bool = False,
    include_closed: bool = False,
    include_others: bool = False,
    dry_run: bool = False,
    if_revision: int | None = None,
) -> Done:
    """Let a user or a group write to a share and to the files that it has. All others keep their access.

    Folders that are closed to some users of the share stay closed. The lists change first. The nodes then
    change the files, also if the command is interrupted.

    Args:
        account: A user, or a group as @GROUP.
        read_only: Only let them read. For a writer, this gives no new right anywhere.
        include_closed: Also let them into the closed folders and files.
        include_others: Go on even if other users, or those of a second share, would gain or lose.
        dry_run: Change nothing, and show who would gain and who would lose.
        if_revision: Refuse if the share no longer has this revision, which its list shows with --json.
    """
    request = ShareChange(cluster, share, dry_run, if_revision)
    access = Access.READ if read_only else Access.MODIFY
    outcome = request.set_access(
        account, access, includes_closed=include_closed, includes_others=include_others
    )
    if dry_run:
        return describe_dry_run(outcome, request.preview)
    outcome.notes.append(request.preview.audience)
    verb = "read" if read_only else "write to"
    text = f"'{account}' may {verb} {share!r}"
    if request.preview.report.misses:
        text = f"the grant for '{account}' to {verb} {share!r} is stored, but see the warning"
    return Done(outcome.describe(text), warning=outcome.warning)


@command("Shares", Role.ADMINISTER, labels=_GRANT_LABELS)
def revoke(
    cluster: Cluster,
    *,
    share: str,
    account: str,
    include_others: bool = False,
    dry_run: bool = False,
    if_revision: int | None = None,
) -> Done:
    """Take a user or a group out of a share's lists, and out of the permissions of its files.

    Clients that lose a right are disconnected. The lists change first. The nodes then change the files, also
    if the command is interrupted.

    Args:
        account: A user, or a group as @GROUP. For one that was removed, give its id.
        include_others: Go on even if other users, or those of a second share, would gain or lose.
        dry_run: Change nothing, and show who would gain and who would lose.
        if_revision: Refuse if the share no longer has this revision, which its list shows with --json.
    """
    request = ShareChange(cluster, share, dry_run, if_revision)
    outcome = request.set_access(account, None, includes_others=include_others)
    if dry_run:
        return describe_dry_run(outcome, request.preview)
    text = f"'{account}' is taken out of {share!r}"
    if request.preview.report.misses:
        text = f"'{account}' has no grant on {share!r} any more, but see the warning"
    return Done(outcome.describe(text), warning=outcome.warning)


@command("Shares", Role.ADMINISTER, confirm="the clients of '{share}' will be disconnected; its files stay")
def remove(cluster: Cluster, *, share: str, if_revision: int | None = None) -> Done:
    """Remove a share from all nodes, and disconnect its clients. No file is deleted.

    Args:
        if_revision: Refuse if the share no longer has this revision, which its list shows with --json.
    """

    def edit(current: Current) -> Changes:
        current.require_revision(current.managed_share(share), if_revision)
        continuous = current.document.get(Continuous, share)
        return drop(current.managed_share(share), *filter(None, [continuous]))

    def review(planned: Outcome) -> None:
        if unfinished := walks.describe_unfinished(cluster, share):
            planned.warnings.append(f"{unfinished}, and may end unfinished")

    outcome = change(cluster, edit, with_shares=True, review=review)
    old = Current(outcome.before).managed_share(share)
    kept = " and ".join(["files", *["snapshots"] * bool(old.snapshots), *["quota"] * bool(old.quota)])
    return Done(f"{old.name!r} is removed; its {kept} stay in {old.path!r}", warning=outcome.warning)


@command(
    "Shares",
    Role.ADMINISTER,
    confirm="the clients of '{share}' will be disconnected, and need the name '{name}'",
    labels={"name": "New name"},
)
def rename(cluster: Cluster, *, share: str, name: str, if_revision: int | None = None) -> Done:
    """Give a share another name. Its lists, options, permissions and files stay as they are.

    After an interruption, the share may have both names. Repeat the command then.

    Args:
        name: The new name.
        if_revision: Refuse if the share no longer has this revision, which its list shows with --json.
    """
    outcome = share_rename.rename(cluster, share, name, if_revision)
    return Done(f"{share!r} is called {name!r} now", warning=outcome.warning)


@command("Shares", Role.OPERATE, audit=("snapshot/{share}", "added"))
def snapshot(cluster: Cluster, *, share: str) -> Done:
    """Take a snapshot of a share now, beside those of its schedule."""
    name = read_current(cluster, with_shares=True).managed_share(share).name
    return Done(f"{name!r} has a snapshot of {run_here(cluster, TAKE_SNAPSHOT, share=name)}")


@command("Shares", Role.ADMINISTER, read_only=True)
def directories(cluster: Cluster, *, prefix: str = "") -> Choices:
    """List directories that could be shared.

    Args:
        prefix: How their paths begin. Without it, the mount points of shared file systems are listed.
    """
    found = run_here(cluster, LIST_DIRECTORIES, prefix=prefix)
    return Choices(tuple(found))


@command("Shares", Role.ADMINISTER, read_only=True)
def groups(cluster: Cluster, *, part: str = "") -> Choices:
    """List the groups of this node and of the domain.

    Args:
        part: A part of their names.
    """
    found = run_here(cluster, LIST_GROUPS, part=part)
    return Choices(tuple(found))


@command(
    "Shares",
    Role.ADMINISTER,
    confirm="'{share}' gets or loses durable handles, which hide its locks from programs on the nodes. With "
    "Samba 4.25, smbd restarts for the first continuous share, which ends all SMB connections",
    question=continuous_question,
    labels={"durable": "Only for planned moves"},
)
def continuous(cluster: Cluster, *, share: str, off: bool = False, durable: bool = False) -> HandlesSet:
    """Make a share continuously available: its open files and locks survive the loss of a node.

    That needs Samba 4.25, and restarts smbd for the first such share. With an older Samba the share gets
    durable handles, which survive a drain.

    Args:
        off: Grant no persistent or durable handles on it any more, and stop syncing.
        durable: Only durable handles, with any Samba. They carry locks through a planned move, but not
            through the loss of a node. smbd is not restarted, and writes are not synced.
    """
    if off and durable:
        raise InvalidArgument(f"cannot change {share!r}: give --durable or --off, not both")

    def edit(current: Current) -> Changes:
        names = [each for each in current.sections if each.casefold() == share.casefold()]
        changes = put(Continuous(names[0] if names else share, is_on=not off, durable=durable))
        managed = current.document.get(Share, share)
        if off and managed and managed.options and DURABLE in managed.options:
            # The option would say the opposite, and the share would count as changed by hand.
            options = {name: value for name, value in managed.options.items() if name != DURABLE}
            if managed.key not in current.changed_by_hand:
                changes |= put(replace(managed, options=options))
        return changes

    outcome = change(cluster, edit, with_shares=True)
    outcome.require_success(f"cannot change {share!r}")
    if off:
        kinds = "persistent or durable" if outcome.handles == "persistent" else "durable"
        text = f"new connections to {share!r} get no {kinds} handles"
        if (managed := outcome.before.get(Share, share)) and managed.time_machine:
            outcome.warnings.append("Samba still grants durable handles on a share for Time Machine")
    elif outcome.handles == "persistent":
        text = f"{share!r} is continuously available for new connections"
    elif durable:
        text = f"{share!r} has durable handles for new connections, which survive a drain or a move"
    else:
        text = f"{share!r} has durable handles, which survive a drain; the loss of a node needs Samba 4.25"
    return HandlesSet(text, None if off else outcome.handles, outcome.warning)


@command("Shares", Role.ADMINISTER, confirm="smbd restarts on all nodes, which ends all SMB connections")
def local_open_ids(cluster: Cluster, *, off: bool = False) -> Done:
    """Speed up each open: smbd keeps the ids of open files on its own node.

    Then no share can have durable or persistent handles, so it excludes 'share continuous' and Time Machine.

    Args:
        off: Share the ids between the nodes again.
    """
    outcome = change(cluster, lambda _current: put(LocalOpenIds(is_on=not off)), scripts=[SAMBA])
    outcome.require_success("cannot change the open ids")
    return Done(f"open ids are {'shared' if off else 'local'} on all nodes", warning=outcome.warning)


@command("Shares", Role.ADMINISTER, confirm="smbd restarts on all nodes, which ends all SMB connections")
def file_ids(cluster: Cluster, *, path: str = "/", algorithm: str = "fsid") -> Done:
    """Change how smbd identifies the files of shares, on all nodes together.

    The shares are closed until every node has restarted its smbd. Their durable and persistent handles end.

    Args:
        path: Only the shares below this mount point.
        algorithm: 'fsid' survives a change of the mount's source. 'fsname' tells FUSE mounts apart.
    """
    if algorithm not in ALGORITHMS:
        raise InvalidArgument(f"cannot use the algorithm {algorithm!r}: give {' or '.join(ALGORITHMS)}")

    def edit(current: Current) -> Changes:
        below = [
            each
            for each in current.document.values(Share)
            if not each.client and PurePosixPath(each.path).is_relative_to(path)
        ]
        if not below:
            raise NotFound(
                f"cannot find a managed share below {path!r} that uses a mount; see 'ctdbctl share list'"
            )
        due = [each for each in below if each.fileid is not None and each.fileid.get(PARAMETER) != algorithm]
        for each in due:
            if each.key in current.changed_by_hand or PARAMETER in (each.options or ()):
                raise ClientError(f"cannot change the file ids of {each}: it was changed by hand")
        return put(*(replace(each, fileid=(each.fileid or {}) | {PARAMETER: algorithm}) for each in due))

    outcome = change(cluster, edit, with_shares=True)
    outcome.require_success("cannot change the file ids")
    count = len(outcome.changes)
    return Done(
        f"changed {count} share{'s' * (count != 1)} to the algorithm {algorithm}; "
        "shares by hand, and those without fileid, stay as they are",
        warning=outcome.warning,
    )


@command("Shares", Role.ADMINISTER)
def setup(cluster: Cluster) -> Done:
    """Set up Samba on all nodes, as the first share does."""
    outcome = change(cluster, lambda _current: {}, scripts=[SAMBA])
    outcome.require_success("cannot set up Samba")
    return Done(outcome.describe("Samba is set up on all nodes"), warning=outcome.warning)


@command("Shares", Role.ADMINISTER, confirm="no node will serve the shares in the registry any more")
def undo_setup(cluster: Cluster) -> Done:
    """Remove ctdbctl's lines from smb.conf on all nodes.

    Where they made Samba clustered, smbd is stopped and 50.samba is disabled. Files and the registry stay.
    A single node whose Samba was taken over gets the present users and shares for its own Samba.
    """
    require_ready(cluster)
    states = require_all(run_on_nodes(cluster.connection, active(cluster.nodes()), INSPECT_SAMBA)).values()
    is_alone = len(states) == 1 and not absent(cluster.nodes())
    imports = is_alone and (read_current(cluster).document.find(SambaSetup()) or SambaSetup()).imports
    is_hosts_own = imports and run_here(cluster, READ_MEMBERSHIP) is None
    if not is_hosts_own and any(each["is_member"] and each["has_registry_globals"] for each in states):
        raise ClientError("cannot undo the set-up: the cluster is a member of a domain; leave it first")
    outcome = change(cluster, lambda _current: put(SambaSetup(is_on=False, imports=imports)))
    outcome.require_success("cannot undo the set-up")
    # Only now, because a removal is not rolled back.
    change(cluster, lambda _current: drop(Service(SAMBA), *[Service(WINBIND)] * imports))
    if not any(each["has_block"] for each in states):
        return Done("nothing to undo: smb.conf has no lines of ctdbctl")
    text = "ctdbctl's lines are removed from smb.conf; 'ctdbctl share setup' adds them again"
    return Done(text, warning=outcome.warning)


def _read_stored(connection: Connection, pnn: int) -> tuple[Document, dict[str, bool]]:
    """The managed shares, and the shares' own permissions. A node of an older release tells neither."""
    document, permissions = Document(), {}
    with suppress(ClientError):
        document = Document.from_data(run_on_node(connection, pnn, READ_DOCUMENT))
    with suppress(ClientError):
        permissions = run_on_node(connection, pnn, LIST_SHARE_PERMISSIONS)
    return document, permissions


def _name_audience(cluster: Cluster, share: str, outcome: Outcome) -> None:
    """Say who gets the files that a new share's directory has already."""
    try:
        audience, warnings = run_here(cluster, REVIEW_REACH, share=share)
    except ClientError as error:
        outcome.warnings.append(f"it is not known who has access, see 'ctdbctl share access': {error}")
        return
    outcome.notes.append(audience)
    outcome.warnings[:0] = warnings


def _describe_access(entry: share_list.ShareEntry, has_writers: bool | None) -> str:
    """has_writers: by the share's own permissions; None if these limit nobody."""
    refused = entry.get("invalid_users", ())
    writers = [each for each in entry.get("write_list", ()) if not has_name(refused, each)]
    if has_writers is False or (entry["is_read_only"] and not writers):
        return "ro"
    readers = [each for each in entry.get("read_list", ()) if not has_name(writers, each)]
    if entry["allow"] and all(has_name(readers, each) for each in entry["allow"]):
        return "ro by its lists"
    text = f"rw only for {', '.join(writers)}" if entry["is_read_only"] else "rw"
    return f"{text}, by share permissions" if has_writers else text


def _directory(entry: share_list.ShareEntry) -> str:
    """The directory whose space a share uses, or ""."""
    return entry["path"] if entry["is_mounted"] else entry.get("parent", "") if entry["is_managed"] else ""


def _last_usage(entry: share_list.ShareEntry) -> Usage:
    """Of a share without a mount, as its last health check has found it."""
    finding = entry.get("finding", {})
    error = f"cannot reach its directory: {finding['error']}" if "error" in finding else ""
    size_bytes, free_bytes = finding.get("size_bytes"), finding.get("free_bytes")
    return Usage(size_bytes, free_bytes, error, is_full=bool(size_bytes) and not free_bytes)


def _parse_options(texts: tuple[str, ...], hosts_allow: tuple[str, ...]) -> dict[str, str]:
    if not all(each.strip(" ,") for each in hosts_allow):
        raise InvalidArgument("cannot use an empty --hosts-allow, which would admit all clients; give ALL")
    for each in split_list(" ".join(hosts_allow)):
        if reason := why_no_hosts(each):
            raise InvalidArgument(f"cannot allow the hosts {each!r}: {reason}")
    texts += (f"hosts allow={' '.join(hosts_allow)}",) * bool(hosts_allow)
    if wrong := [each for each in texts if "=" not in each]:
        # The rest may be a secret, and each role can read a refusal in the log.
        raise InvalidArgument(f"cannot use the option {wrong[0].partition(' ')[0]!r}: give NAME=VALUE")
    return {option_name(name): value.strip(" ") for name, _, value in (each.partition("=") for each in texts)}
