# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes the cluster file system: through this node's mount, or through a session of libcephfs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ctdbpy.errors import ServiceError
from ctdbpy.nas import store
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.steps import Operation, Step
from ctdbpy.nas.entries import Lun, Share, Target
from ctdbpy.nas.hosts import lun_files, share_storage
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.locations import DirectLocation
from ctdbpy.servers.nfs.servers import ganesha_acls
from ctdbpy.servers.storage import direct_directory, quotas, shared_directory
from ctdbpy.servers.storage.cephfs_sessions import Sessions
from ctdbpy.servers.storage.shared_directory import MountedDirectory, OpenDirectory


@dataclass(frozen=True, slots=True)
class SharedStorage:
    """The `ports.Storage` of this node."""

    node: Node
    sessions: Sessions

    def mount_point(self, path: str) -> str:
        shared_directory.require_servable(path)
        return shared_directory.mount_of(path).mount_point

    def carry_out(self, step: Step, key: str, document: DesiredState) -> None:
        """Do one step. It may be repeated after a crash, also by another node.

        A later release may have planned an operation that this one lacks. That refuses the entry.
        """
        path = step["path"]
        share = document.at(Share, key)
        # Only a path without a location was checked as one of the host.
        is_on_host = "location" not in step
        match step["operation"]:
            case Operation.CREATE:
                with self._opened(step):
                    pass
            case Operation.SET_OWNER:
                with self._opened(step) as directory:
                    shared_directory.set_owner(directory, *step["ids"])
            case Operation.GRANT if share:
                with self._opened(step) as directory:
                    share_storage.grant(directory, share, *step["ids"])
            case Operation.PREPARE_HOMES:
                with self._opened(step) as directory:
                    share_storage.prepare_homes(directory)
            case Operation.ADMIT_ADMINS:
                with self._opened(step, creates=False) as directory:
                    share_storage.admit_admins(directory)
            case Operation.RESTORE:
                with self._opened(step, creates=False) as directory:
                    share_storage.restore_permissions(directory, step["before"])
            case Operation.COMPLETE_ACL if is_on_host:
                ganesha_acls.complete(path)
            case Operation.CREATE_LUN if is_on_host:
                lun_files.create(_lun_at(path, document.at(Target, key)))
            case Operation.GROW_LUN if is_on_host:
                lun_files.grow(_lun_at(path, document.at(Target, key)))
            case operation:
                raise ServiceError(
                    f"cannot prepare {path!r}: this node's release does not know {operation!r}"
                )

    def store_quota(self, place: str | DirectLocation, quota: int) -> None:
        if isinstance(place, DirectLocation):
            direct_directory.store_quota(self.sessions, place, quota)
        else:
            with store.locked(self.node):  # glusterd takes one command at a time.
                quotas.store(place, quota)

    @contextmanager
    def _opened(self, step: Step, *, creates: bool = True) -> Iterator[OpenDirectory]:
        """Open a step's directory without following links, which a client could have put there."""
        if "location" in step:
            location = DirectLocation(**step["location"])
            with direct_directory.opened(self.sessions, location, creates=creates) as directory:
                yield directory
        else:
            with shared_directory.opened(step["path"], creates=creates) as file:
                yield MountedDirectory(file)


def _lun_at(path: str, target: Target | None) -> Lun:
    """The LUN whose file a step names. A step must not create any other file."""
    if target is None or path not in target.paths:
        raise ServiceError(f"cannot prepare {path!r}: it is no LUN of this entry")
    return target.luns[target.paths.index(path)]
