# SPDX-License-Identifier: GPL-3.0-or-later
"""What a change asks of the nodes, and what they and the file system have.

`Directory` and `NodeCheck` travel as JSON between nodes that may run different releases. Add fields as
NotRequired, and never rename one. The dataclasses stay on the planning node.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NotRequired, TypedDict

from ctdbpy.nas.core.refusal import Refusal, Refused
from ctdbpy.nas.core.steps import Permissions
from ctdbpy.nas.core.value import Fields
from ctdbpy.servers.facts.directories import DirectoryView
from ctdbpy.servers.facts.domain_accounts import KnownAccounts
from ctdbpy.servers.facts.file_ids import FileSystems
from ctdbpy.servers.facts.locations import Location
from ctdbpy.servers.facts.nfs_servers import NfsState
from ctdbpy.servers.facts.samba import SambaState
from ctdbpy.servers.smb.smb_conf import SambaConfiguration


class Directory(TypedDict):
    """A directory that is new to an entry.

    Attributes:
        is_strict: If it has files, it must have its owner and group already.
        share: The entry, if smbd reaches its directory without a mount. `path` is then `Share.directory`.
    """

    key: str
    path: str
    owner: str
    group: str
    is_strict: bool
    share: NotRequired[Fields]


@dataclass(slots=True)
class Questions:
    """What each node has to check. These are the arguments of the node action `inspection.check`.

    Attributes:
        servers: The event scripts whose servers it describes.
        is_strict: See `Directory`.
        coming: The ids of users and @groups that the hosts get only with this change.
        names: By key, the users and groups that have to exist.
        grantees: By key, those that get permissions in the file system.
        options: By key, the new parameters of shares.
        others: By key, the values for `Kind.answer`.
        identified: The directories whose file ids are to change.
    """

    servers: list[str]
    is_strict: bool
    coming: dict[str, int] = field(default_factory=dict)
    directories: list[Directory] = field(default_factory=list)
    names: dict[str, list[str]] = field(default_factory=dict)
    grantees: dict[str, list[str]] = field(default_factory=dict)
    options: dict[str, dict[str, str]] = field(default_factory=dict)
    others: dict[str, Fields | None] = field(default_factory=dict)
    identified: list[str] = field(default_factory=list)

    def add_directory(self, key: str, path: str, owner: str = "", group: str = "") -> Directory:
        """Ask how each node sees a directory. An owner that the hosts do not know yet goes by its id."""
        directory = Directory(
            key=key,
            path=path,
            owner=str(self.coming.get(owner, owner)),
            group=str(self.coming.get(f"@{group}", group)),
            is_strict=self.is_strict,
        )
        self.directories.append(directory)
        return directory


class NodeCheck(TypedDict):
    """One node's answer to the `Questions`.

    Attributes:
        samba, nfs: None if not asked for, or if the node need not run that server.
        enabled: By each script that it has to run, whether it does.
        views: One for each directory, in their order.
        default_groups: By kind, the group of a new directory for which the administrator names none.
        addresses: The public ones.
        host_addresses: See `portal_addresses.of_host`.
        handles: The kind of handles that its Samba can grant.
        ids: By name, the uids and gids of those who get permissions.
        file_ids: By path and algorithm.
    """

    samba: SambaState | None
    nfs: NfsState | None
    enabled: dict[str, bool]
    views: list[DirectoryView]
    default_groups: dict[str, str]
    addresses: list[str]
    host_addresses: NotRequired[list[str]]
    handles: str
    ids: dict[str, int]
    file_ids: dict[str, dict[str, str]]
    refusal: Refusal | None


@dataclass(slots=True)
class DirectoryFacts:
    """A directory on the planning node.

    Attributes:
        mount: The mount point above it, or its file system's name.
        missing_mount: The mount point on which it belongs, if nothing is mounted there. The rest is then
            unknown.
        permissions: None if it does not exist.
        has_windows_acls: It has one, or something near its top has.
        kind, location: See `facts.locations`.
        unsupported: By each of `storage_needs` that its file system lacks, the reason.
        misread: By `AclFault`, an example.
        exported_as: An export by hand that has files of it.
        has_open_snapshots: See `snapshots.are_open_to_users`.
        contents: See `locations.all_within`.
        mounted_path: For a missing directory without a mount, what its path would mean on this node's mount.
        group: Without a mount, the group that the share gives it, or that it passes on to new files.
    """

    mount: str
    permissions: Permissions | None = None
    is_read_only: bool = False
    free_bytes: int | None = None
    has_files: bool = False
    has_windows_acls: bool = False
    kind: str = ""
    location: Location | None = None
    unsupported: dict[str, str] = field(default_factory=dict)
    misread: dict[str, str] = field(default_factory=dict)
    exported_as: str = ""
    has_open_snapshots: bool = False
    contents: list[Location] = field(default_factory=list)
    mounted_path: str = ""
    group: str = ""
    missing_mount: str = ""


@dataclass(frozen=True, slots=True)
class FileFacts:
    """What lies at the path of a LUN. identifier: the one that the file was created with, if known."""

    size_bytes: int
    is_plain: bool = True
    identifier: str = ""


@dataclass(slots=True)
class Facts:
    """All that a plan depends on.

    Attributes:
        pnn: The planning node.
        nodes: The answers of the active nodes.
        seed: Random, for new identities.
        absent: The nodes that are out of service.
        views: By key and directory, how each node sees a directory that is new to an entry.
        files: Those of LUNs that exist.
        domain_admins: Their SID, if it is needed and known.
        accounts: Those that the changed shares name; None if they are to have no SIDs.
        why_not_forward: Why lock traffic cannot be forwarded between the nodes' addresses.
        forwarding_limit: Which clients get no locks once lock traffic is forwarded.
        mounted: See `direct_shares.locate_mounted`.
        samba_version, ceph_version: The releases on the planning node, if a share gets vfs_ceph_new.
        acl_faults: Those of the planning node's NFS server, if an exported directory is to get ACLs.
        user_names: The names of new shares that are those of users, too.
    """

    pnn: int
    nodes: Mapping[int, NodeCheck]
    seed: str
    absent: Sequence[int] = ()
    views: dict[tuple[str, str], dict[int, DirectoryView]] = field(default_factory=dict)
    directories: dict[str, DirectoryFacts] = field(default_factory=dict)
    files: dict[str, FileFacts] = field(default_factory=dict)
    configuration: SambaConfiguration = field(default_factory=lambda: SambaConfiguration.parse(""))
    domain_admins: str = ""
    accounts: KnownAccounts | None = None
    why_not_forward: str = ""
    forwarding_limit: str = ""
    file_systems: FileSystems = field(default_factory=FileSystems)
    mounted: dict[str, list[Location]] = field(default_factory=dict)
    samba_version: tuple[int, ...] = ()
    ceph_version: tuple[int, ...] = ()
    acl_faults: dict[str, str] = field(default_factory=dict)
    user_names: set[str] = field(default_factory=set)

    @property
    def sambas(self) -> list[SambaState]:
        """The Samba of each node that has to run one."""
        return [each["samba"] for each in self.nodes.values() if each["samba"]]

    @property
    def is_cluster(self) -> bool:
        """Whether there is more than one node."""
        return len(self.nodes) + len(self.absent) > 1

    @property
    def is_member(self) -> bool:
        """Whether Samba is a member of a domain."""
        return any(each["is_member"] for each in self.sambas)

    def add_views(self, directories: list[Directory]) -> None:
        """Sort the nodes' answers into `views`. Raises Refused if a node has refused the change."""
        for pnn, check in self.nodes.items():
            refusal = check["refusal"]
            if refusal:
                raise Refused({**refusal, "text": f"node {pnn}: {refusal['text']}"})
            for directory, view in zip(directories, check["views"], strict=True):
                self.views.setdefault((directory["key"], directory["path"]), {})[pnn] = view
