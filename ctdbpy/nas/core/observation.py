# SPDX-License-Identifier: GPL-3.0-or-later
"""How the kinds collect facts on the planning node.

By then all nodes have shown how they see the directories, so one node can look into them for all. A kind
observes only what its change concerns, because any look at the file system may hang.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Protocol

from ctdbpy.nas.core.facts import DirectoryFacts, Facts, FileFacts
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import Changes
from ctdbpy.servers.facts.locations import DirectLocation, Location


class Observer(Protocol):
    """The planning node's host. It changes nothing that lasts. Methods raise CtdbpyError and OSError."""

    def directory(self, path: str) -> DirectoryFacts:
        """The mount, the space and the permissions of a directory of the host, which may be missing."""

    def direct_directory(self, location: DirectLocation) -> DirectoryFacts:
        """The same for one that smbd reaches without a mount."""

    def lun_file(self, path: str) -> FileFacts | None:
        """What lies at this path, if anything."""

    def why_unsupported(self, need: str, path: str) -> str:
        """Why the file system of a path lacks one of `storage_needs`, or ""."""

    def why_no_direct_quota(self, location: DirectLocation) -> str:
        """Why the Ceph user of a location cannot set quotas, or ""."""

    def has_open_snapshots(self, path: str) -> bool:
        """See `snapshots.are_open_to_users`."""

    def has_windows_acls(self, path: str) -> bool:
        """Whether Samba has stored one for a directory, or for something near its top."""

    def misread_acls(self, path: str) -> dict[str, str]:
        """By each fault that NFS-Ganesha may have, a file that it would concern."""

    def acl_faults(self) -> dict[str, str]:
        """By FSAL, the fault that this node's NFS-Ganesha has."""

    def locate(self, path: str) -> Location | None:
        """Where a path of the host lies inside CephFS or GlusterFS, if that can be found."""

    def contents(self, path: str) -> list[Location]:
        """See `locations.all_within`."""

    def export_by_hand(self, place: str | Location) -> str:
        """The path of an export by hand that has files of a directory, or ""."""

    def has_user(self, name: str) -> bool:
        """Whether the host or its directory service knows this user."""

    def group_name(self, gid: int) -> str:
        """The name of a group; "" if it has none."""

    def versions(self) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """The releases of Samba and of libcephfs."""


@dataclass(frozen=True, slots=True)
class Observation:
    """A change, and the facts that are known about it so far."""

    document: DesiredState
    changes: Changes
    facts: Facts
    observer: Observer

    def directory(self, path: str) -> DirectoryFacts:
        """The facts of a directory of the host. It is observed once, however many entries have it."""
        if path not in self.facts.directories:
            self.facts.directories[path] = self.observer.directory(path)
        return self.facts.directories[path]

    def probe(self, path: str, needs: Collection[str]) -> None:
        """Try whether the file system of a directory has these `storage_needs`."""
        directory = self.directory(path)
        if directory.missing_mount:
            directory.unsupported.update(dict.fromkeys(needs, f"'{directory.missing_mount}' is not mounted"))
            return
        for need in needs:
            directory.unsupported[need] = self.observer.why_unsupported(need, path)
        if "snapshots" in needs and not directory.unsupported["snapshots"]:
            directory.has_open_snapshots = self.observer.has_open_snapshots(path)
