# SPDX-License-Identifier: GPL-3.0-or-later
"""SMB shares: list, add, change and remove them on all nodes."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any

from ctdbpy.admin.commands.answers import Answer, Done
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.serving import find_serving_node, stale_warnings
from ctdbpy.admin.nas.change import Changes, Current, change, drop, put, read, require_ready
from ctdbpy.admin.nas.usage import Usage, measure
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.services.nas.entries import SAMBA, Continuous, SambaSetup, Service, Share, canonical, key_of
from ctdbpy.services.runtime.node_actions import require_all, run_on_node, run_on_nodes
from ctdbpy.services.smb import setup as samba
from ctdbpy.services.smb import share_list
from ctdbpy.services.storage.shared_directory import normalize


@dataclass(frozen=True, slots=True)
class SmbShare(Answer):
    """An SMB share, and the space on its file system.

    Attributes:
        allow: The users and @groups who may connect; empty for all.
        is_managed: False if it was made by hand. Such a share is never changed or removed.
        problem: What keeps clients from using it on the node that has answered.
        is_full: It is writable, and its file system is full.
        is_checked: The health checks look at its directory. They cannot for `[homes]`, for example.
        modules: All its VFS modules, in their order.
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
    pnn, outage = find_serving_node(cluster.connection)
    entries = run_on_node(cluster.connection, pnn, share_list.list_, cached=bool(outage))
    usages = measure(cluster, pnn, (each["path"] for each in entries if each["is_mounted"]))
    rows = []
    for each in sorted(entries, key=lambda each: each["share"].casefold()):
        usage = usages[each["path"]] if each["is_mounted"] else Usage()
        rows.append(
            SmbShare(
                share=each["share"],
                path=each["path"],
                comment=each["comment"],
                is_read_only=each["is_read_only"],
                is_browseable=each["is_browseable"],
                allow=tuple(each["allow"]),
                is_continuous=each["is_continuous"],
                is_managed=each["is_managed"],
                size_bytes=usage.size_bytes,
                free_bytes=usage.free_bytes,
                is_full=usage.is_full and not each["is_read_only"],
                is_checked=each.get("is_checked", True),
                modules=tuple(each.get("modules", ())),
                problem=usage.problem(is_read_only=each["is_read_only"]) or each["problem"],
            )
        )
    return SmbShares(tuple(rows), stale_warnings(outage))


@command("Shares", Role.ADMINISTER)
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
) -> Done:
    """Share a directory by SMB on all nodes.

    The first share also sets up Samba for the cluster, and restarts an smbd that was not clustered.

    Args:
        path: A directory on the cluster file system. It is created if needed.
        owner: The user who owns a new or empty directory.
        group: The group that can write to a new or empty directory. Default for a new one without an owner:
            'users', or the domain's users.
        comment: The description that clients see.
        read_only: Clients cannot write.
        browseable: Clients see it in the list of shares.
        allow: Only these users or @groups may connect.
        module: A VFS module, beside those of [global] and fileid.
    """
    new = Share(
        share, normalize(path), comment.strip(" "), read_only, browseable, [*allow], [*module], owner, group
    )
    new.check()

    def edit(current: Current) -> Changes:
        if current.document.find(new) or new.identity in map(canonical, _sections(current, new)):
            raise InvalidArgument(f"cannot add {share!r}: a share with this name exists")
        return put(new)

    outcome = change(cluster, edit, scripts=[SAMBA], with_shares=True)
    outcome.require_success(f"cannot add {share!r}")
    return Done(outcome.describe(f"{new.path!r} is shared as {share!r}"), warning=outcome.warning)


@command("Shares", Role.ADMINISTER)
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
) -> Done:
    """Change a share on all nodes. Connected clients keep their access until they reconnect.

    What was changed by hand in this share becomes a part of the desired state.

    Args:
        comment: The description that clients see.
        read_only: Clients cannot write.
        browseable: Clients see it in the list of shares.
        allow: Only these users or @groups may connect. Replaces the list.
        allow_all: All users may connect.
        module: A VFS module, beside those of [global] and fileid. Replaces the list.
        no_modules: It has no VFS modules of its own.
    """
    if allow and allow_all:
        raise InvalidArgument(f"cannot change {share!r}: give --allow or --allow-all, not both")
    if module and no_modules:
        raise InvalidArgument(f"cannot change {share!r}: give --module or --no-modules, not both")
    settings: dict[str, Any] = {
        "comment": comment and comment.strip(" "),
        "read_only": read_only,
        "browseable": browseable,
        "allow": [*allow] if allow or allow_all else None,
        "modules": [*module] if module or no_modules else None,
    }
    settings = {name: value for name, value in settings.items() if value is not None}
    key = key_of(Share(share, ""))
    if not settings and key not in read(cluster, with_shares=True).changed_by_hand:
        raise InvalidArgument(f"cannot change {share!r}: no setting is given")

    def edit(current: Current) -> Changes:
        return put(replace(_find_managed(current, share), **settings))

    outcome = change(cluster, edit, with_shares=True, keep=[key])
    name = _find_managed(Current(outcome.before), share).name
    outcome.require_success(f"cannot change {name!r}, it keeps its settings")
    return Done(f"{name!r} is changed for new connections", warning=outcome.warning)


@command("Shares", Role.ADMINISTER, confirm="the clients of '{share}' will be disconnected; its files stay")
def remove(cluster: Cluster, *, share: str) -> Done:
    """Remove a share from all nodes, and disconnect its clients. No file is deleted."""

    def edit(current: Current) -> Changes:
        continuous = current.document.find(Continuous(share))
        return drop(_find_managed(current, share), *filter(None, [continuous]))

    outcome = change(cluster, edit, with_shares=True)
    old = _find_managed(Current(outcome.before), share)
    return Done(f"{old.name!r} is removed; its files stay in {old.path!r}", warning=outcome.warning)


@command("Shares", Role.ADMINISTER)
def continuous(cluster: Cluster, *, share: str, off: bool = False) -> HandlesSet:
    """Make a share continuously available: its open files and locks survive the loss of a node.

    That needs Samba 4.25, and restarts smbd for the first such share. With an older Samba the share gets
    durable handles, which survive a drain.

    Args:
        off: Grant no persistent handles on it any more, and stop syncing.
    """

    def edit(current: Current) -> Changes:
        names = [each for each in current.sections if each.casefold() == share.casefold()]
        return put(Continuous(names[0] if names else share, is_on=not off))

    outcome = change(cluster, edit, with_shares=True)
    outcome.require_success(f"cannot change {share!r}")
    if off:
        text = f"new connections to {share!r} get no persistent handles"
    elif outcome.handles == "persistent":
        text = f"{share!r} is continuously available for new connections"
    else:
        text = f"{share!r} has durable handles, which survive a drain; the loss of a node needs Samba 4.25"
    return HandlesSet(text, None if off else outcome.handles, outcome.warning)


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
    """
    require_ready(cluster)
    states = require_all(run_on_nodes(cluster.connection, active(cluster.nodes()), samba.inspect)).values()
    if any(each["is_member"] and each["has_registry_globals"] for each in states):
        raise ClientError("cannot undo the set-up: the cluster is a member of a domain; leave it first")
    outcome = change(cluster, lambda _current: put(SambaSetup(is_on=False)) | drop(Service(SAMBA)))
    outcome.require_success("cannot undo the set-up")
    if not any(each["has_block"] for each in states):
        return Done("nothing to undo: smb.conf has no lines of ctdbctl")
    text = "ctdbctl's lines are removed from smb.conf; 'ctdbctl share setup' adds them again"
    return Done(text, warning=outcome.warning)


def _sections(current: Current, share: Share) -> Collection[str]:
    """Samba's sections. That of a share that is being removed is not in the way of a new one."""
    return () if key_of(share) in current.document.entries else current.sections


def _find_managed(current: Current, name: str) -> Share:
    if share := current.document.find(Share(name, "")):
        return share
    if canonical(name) in map(canonical, _sections(current, Share(name, ""))):
        raise ClientError(f"cannot change {name!r}: it was made by hand; use smb.conf or 'net conf'")
    raise NotFound(f"cannot find the share {name!r}; see 'ctdbctl share list'")
