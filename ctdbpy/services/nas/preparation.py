# SPDX-License-Identifier: GPL-3.0-or-later
"""Carries out the steps of committed changes in the file system. Until then, no server gets their entries."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.facts.locations import DirectLocation
from ctdbpy.services.nas import accounts, lun_files, share_storage, store
from ctdbpy.services.nas.entries import Share, Target, Value
from ctdbpy.services.nas.run import Run
from ctdbpy.services.nas.steps import Operation, Step
from ctdbpy.services.nfs.servers import ganesha_acls
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.storage import direct_directory, shared_directory
from ctdbpy.services.storage.cephfs_sessions import Sessions
from ctdbpy.services.storage.shared_directory import MountedDirectory, OpenDirectory


def run(event: ScriptEvent, *, has_started: bool) -> None:
    """Do the steps that this node has planned. The first active node does those of nodes that are gone.

    has_started: its servers run, so that it knows a domain's users. Raises CtdbpyError.
    """
    document = store.read(event)
    if not (steps := [(key, step) for key, entry in document.entries.items() for step in entry.steps]):
        return
    with store.connect(event) as connection:
        pnn, nodes = connection.pnn, active(Cluster(connection).nodes())
    accounts.follow(Run(event, document))
    stands_in = has_started and pnn == min(nodes, default=None)
    tried: dict[str, int] = {}
    errors: dict[str, str] = {}
    # Parents come first, because a directory that is not empty keeps its permissions.
    with Sessions() as sessions:
        for key, step in sorted(steps, key=lambda each: each[1]["path"]):
            if key not in errors and (step["node"] == pnn or (stands_in and step["node"] not in nodes)):
                tried[key] = document.entries[key].revision
                try:
                    _carry_out(step, document.value(key), sessions)
                except CtdbpyError as error:
                    errors[key] = str(error)
                except OSError as error:
                    errors[key] = f"cannot prepare {step['path']!r}: {error.strerror}"
    if tried:
        with store.transaction(event) as latest:
            latest.report_steps(pnn, tried, errors)


def _carry_out(step: Step, value: Value | None, sessions: Sessions) -> None:
    path = step["path"]
    if "location" not in step:
        shared_directory.require_servable(path)
        if shared_directory.mount_of(path).mount_point != step["mount"]:
            raise ServiceError(f"cannot prepare {path!r}: '{step['mount']}' is no longer its mount point")
    match step["operation"], value:
        case Operation.SET_OWNER, _:
            with _opened(step, sessions) as directory:
                shared_directory.set_owner(directory, *step["ids"])
        case Operation.GRANT, Share() as share:
            with _opened(step, sessions) as directory:
                share_storage.grant(directory, share, *step["ids"])
        case Operation.PREPARE_HOMES, _:
            with _opened(step, sessions) as directory:
                share_storage.prepare_homes(directory)
        case Operation.ADMIT_ADMINS, _:
            with _opened(step, sessions, creates=False) as directory:
                share_storage.admit_admins(directory)
        case Operation.COMPLETE_ACL, _ if "location" not in step:
            ganesha_acls.complete(path)
        case Operation.CREATE_LUN, Target() as target if "location" not in step:
            lun_files.create(next(each for each in target.luns if each.file == path))
        case Operation.GROW_LUN, Target() as target if "location" not in step:
            lun_files.grow(next(each for each in target.luns if each.file == path))
        case Operation.RESTORE, _:
            with _opened(step, sessions, creates=False) as directory:
                share_storage.restore_permissions(directory, step["before"])
        case operation, _:
            raise ServiceError(f"cannot prepare {path!r}: this node's release does not know {operation!r}")


@contextmanager
def _opened(step: Step, sessions: Sessions, *, creates: bool = True) -> Iterator[OpenDirectory]:
    if "location" in step:
        with direct_directory.opened(sessions, DirectLocation(**step["location"]), creates=creates) as found:
            yield found
    else:
        with shared_directory.opened(step["path"], creates=creates) as file:
            yield MountedDirectory(file)
