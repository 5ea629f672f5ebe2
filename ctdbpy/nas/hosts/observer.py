# SPDX-License-Identifier: GPL-3.0-or-later
"""Looks at the planning node's host. It writes only scratch directories, and removes them again."""

from __future__ import annotations

import grp
import os
import pwd
import secrets
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property

from ctdbpy.errors import ServiceError
from ctdbpy.nas.core.facts import DirectoryFacts, FileFacts
from ctdbpy.nas.core.value import NFS
from ctdbpy.nas.hosts import lun_files, share_storage
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.servers.facts.locations import DirectLocation, Location
from ctdbpy.servers.facts.nfs_servers import NfsState
from ctdbpy.servers.nfs import managed_exports, overlap
from ctdbpy.servers.nfs.servers import ganesha_acls
from ctdbpy.servers.smb import installation
from ctdbpy.servers.storage import (
    cephfs_sessions,
    direct_directory,
    expected_mounts,
    locations,
    shared_directory,
)
from ctdbpy.servers.storage.cephfs_sessions import Sessions
from ctdbpy.servers.storage.shared_directory import MountedDirectory


@dataclass
class HostObserver:
    """The `observation.Observer` of this node, for one survey."""

    node: Node
    sessions: Sessions
    probes: share_storage.Probes = field(default_factory=share_storage.Probes)

    def directory(self, path: str) -> DirectoryFacts:
        """Describe a directory. Of a missing one, the nearest parent tells the file system and the space."""
        for mount_point in expected_mounts.missing_mount_points(self.node, [path]).values():
            return DirectoryFacts(mount_point, missing_mount=mount_point)
        nearest = shared_directory.nearest_existing(path)
        space = os.statvfs(nearest)
        found = DirectoryFacts(
            shared_directory.mount_of(path).mount_point,
            is_read_only=bool(space.f_flag & os.ST_RDONLY),
            kind=locations.kind_of(path),
        )
        if space.f_blocks:  # Some file systems report no size. They are not full.
            found.free_bytes = space.f_bfree * space.f_frsize
        if str(nearest) == path:
            found.permissions = share_storage.read_permissions(MountedDirectory(path))
            found.has_files = shared_directory.has_files(path)
        return found

    def direct_directory(self, location: DirectLocation) -> DirectoryFacts:
        """Look as the share's own Ceph user, who may see less than the node's mount does."""
        found = DirectoryFacts(location.file_system, kind=location.kind, location=location)
        session = self.sessions.of(location)
        path = location.path
        with direct_directory.translating_errors(location):
            if session.nearest_existing(path) == path:
                with session.opened(path) as directory:
                    found.permissions = share_storage.read_permissions(directory)
                    found.has_files = directory.has_files()
                found.has_windows_acls = share_storage.has_windows_acls(session.walk(path), session.attribute)
        return found

    def lun_file(self, path: str) -> FileFacts | None:
        return lun_files.inspect(path)

    def why_unsupported(self, need: str, path: str) -> str:
        return self.probes.why_unsupported(need, path)

    def why_no_direct_quota(self, location: DirectLocation) -> str:
        """Try a quota on a scratch directory."""
        try:
            direct_directory.require_quotas(self.sessions, location, secrets.token_hex(16))
        except ServiceError as error:
            return str(error)
        return ""

    def has_open_snapshots(self, path: str) -> bool:
        return self.probes.has_open_snapshots(path)

    def has_windows_acls(self, path: str) -> bool:
        return share_storage.has_windows_acls(shared_directory.walk(path), shared_directory.attribute)

    def misread_acls(self, path: str) -> dict[str, str]:
        return ganesha_acls.preview(path)

    def acl_faults(self) -> dict[str, str]:
        return self._nfs["acl_faults"]

    def locate(self, path: str) -> Location | None:
        """Go by the mount's options, or by the command line of its FUSE client."""
        if locations.kind_of(path):
            with suppress(ServiceError):
                return locations.locate(path)
        return None

    def contents(self, path: str) -> list[Location]:
        return locations.all_within(path)

    def export_by_hand(self, place: str | Location) -> str:
        for export in self._nfs["by_hand"]:
            if overlap.common_directory(export, place):
                return export["path"]
        return ""

    def has_user(self, name: str) -> bool:
        with suppress(KeyError):
            return bool(pwd.getpwnam(name))
        return False

    def group_name(self, gid: int) -> str:
        with suppress(KeyError, OverflowError):
            return grp.getgrgid(gid).gr_name
        return ""

    def versions(self) -> tuple[tuple[int, ...], tuple[int, ...]]:
        return installation.version(), cephfs_sessions.library_version()

    @cached_property
    def _nfs(self) -> NfsState:
        """The NFS server that the options of 60.nfs name."""
        with script_options(self.node, NFS) as node:
            return managed_exports.inspect(node)
