# SPDX-License-Identifier: GPL-3.0-or-later
"""What the nodes and the file system have, as far as a change depends on it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from ctdbpy.services.facts.file_ids import FileSystems
from ctdbpy.services.facts.locations import Location
from ctdbpy.services.nas.inspection import NodeCheck
from ctdbpy.services.nas.steps import Permissions
from ctdbpy.services.smb.setup import SambaState
from ctdbpy.services.smb.smb_conf import SambaConfiguration
from ctdbpy.services.storage.shared_directory import DirectoryView


@dataclass(slots=True)
class DirectoryFacts:
    """A directory on the planning node.

    mount: the mount point above it, or its file system's name. permissions: None if it does not exist.
    kind, location: see `storage.locations`. has_windows_acls: it has one, or something near its top has.
    unsupported: by each of `Share.storage_needs` that its file system lacks, the reason.
    misread: by `AclFault`, an example. exported_as: an export by hand that has files of it.
    has_open_snapshots: see `snapshots.are_open_to_users`. contents: see `locations.all_within`.
    mounted_path: for a missing directory without a mount, what its path would mean on this node's mount.
    group: without a mount, the name of the group that the share gives it, or that it passes on to new files.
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


@dataclass(frozen=True, slots=True)
class FileFacts:
    """What lies at the path of a LUN. identifier: the one that the file was created with, if known."""

    size_bytes: int
    is_plain: bool = True
    identifier: str = ""


@dataclass(slots=True)
class Facts:
    """pnn: the planning node. nodes: the active ones. absent: the others. seed: random, for new identities.

    views: by key and `entries.directory_key`, how each node sees a directory that is new to an entry.
    files: those of LUNs that exist. domain_admins: their SID, if it is needed and known.
    why_not_forward: why lock traffic cannot be forwarded between the nodes' addresses.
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
    why_not_forward: str = ""
    file_systems: FileSystems = field(default_factory=FileSystems)
    #: See `direct_shares.locate_mounted`.
    mounted: dict[str, list[Location]] = field(default_factory=dict)
    #: The releases on the planning node, if a share gets vfs_ceph_new.
    samba_version: tuple[int, ...] = ()
    ceph_version: tuple[int, ...] = ()
    #: The names of new shares that are those of users, too.
    user_names: set[str] = field(default_factory=set)

    @property
    def sambas(self) -> list[SambaState]:
        return [each["samba"] for each in self.nodes.values() if each["samba"]]
