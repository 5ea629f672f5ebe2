# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects the facts that the plan of a share needs: first from all nodes, then on the planning node."""

from __future__ import annotations

import stat
from dataclasses import replace

from ctdbpy.nas.core.facts import DirectoryFacts, Questions
from ctdbpy.nas.core.observation import Observation, Observer
from ctdbpy.nas.core.refusal import blaming
from ctdbpy.nas.core.state import DesiredState
from ctdbpy.nas.core.value import select
from ctdbpy.nas.kinds.export.model import Export
from ctdbpy.nas.kinds.share.model import Share
from ctdbpy.servers.facts.locations import CEPH_NEW


def ask(questions: Questions, document: DesiredState, share: Share) -> None:
    """Have all nodes check what is new in a share: its directory, its names, and its options."""
    key = share.key
    old = document.find(share)
    if old is None or old.directory != share.directory:
        directory = questions.add_directory(key, share.directory, share.owner, share.group)
        if share.client:
            directory["share"] = document.encode(share)
        if old is not None and old.path == share.path:
            directory["is_strict"] = False  # Only its Ceph user or its file system is another one.
    if share.has_other_file_ids(old):
        questions.identified.append(share.path)

    allowed = share.added("allow", old).difference(questions.coming)
    allowed = {name for name in allowed if "%" not in name}
    if allowed:
        questions.names[key] = sorted(allowed)
    granted = share.added("grantees", old).difference(questions.coming)
    if granted:
        questions.grantees[key] = sorted(granted)
    options = share.new_options(old)
    if options:
        questions.options[key] = options


def observe(observation: Observation) -> None:
    """Look at the directories of a change's shares, as far as it concerns them. Raises Refused."""
    for key, share in select(Share, observation.changes).items():
        old = observation.document.find(share)
        with blaming(key):
            if old is None or old.directory != share.directory:
                _observe_new(observation, share)
            elif _concerns_directory(share, old):
                _observe_directory(observation, share, old)


def _concerns_directory(share: Share, old: Share) -> bool:
    """False for most changes, so that these work while the file system does not."""
    if (old.access, old.macos) != (share.access, share.macos):
        return True
    return bool(share.added("storage_needs", old)) or (share.time_machine and not old.time_machine)


def _observe_new(observation: Observation, share: Share) -> None:
    """Look at a directory that is new to a share."""
    if observation.observer.has_user(share.name.lower()):
        observation.facts.user_names.add(share.name)
    if share.acls is None:
        share = replace(share, acls=True)  # The plan may choose that.
    _observe_directory(observation, share, None)
    if share.client:
        _observe_neighbours(observation, share)


def _observe_directory(observation: Observation, share: Share, old: Share | None) -> None:
    """Find the permissions of a share's directory, and try what the share newly needs of its file system.

    old: None if the directory is new to the share.
    """
    facts = observation.facts
    observer = observation.observer
    needs = share.added("storage_needs", old)
    location = share.location(facts.configuration.sections["global"])
    if location is not None:
        directory = facts.directories.setdefault(share.directory, observer.direct_directory(location))
        directory.group = _group_of(observer, share, directory) or directory.group
        # libcephfs stores streams and ACLs with any configuration, so only a quota has to be tried.
        if "quota" in needs:
            directory.unsupported["quota"] = observer.why_no_direct_quota(location)
        return

    observation.probe(share.path, needs)
    directory = observation.directory(share.path)
    if directory.permissions:
        directory.has_windows_acls = observer.has_windows_acls(share.path)
    if share.time_machine and not (old and old.time_machine):
        directory.exported_as = observer.export_by_hand(share.path)


def _group_of(observer: Observer, share: Share, directory: DirectoryFacts) -> str:
    """The group that a share gives its directory, or that the directory passes on to new files; or ""."""
    if share.group.isdecimal():
        return observer.group_name(int(share.group))
    now = directory.permissions
    if not share.group and now and now["mode"] & stat.S_ISGID and now["gid"]:
        return observer.group_name(now["gid"])
    return share.group


def _observe_neighbours(observation: Observation, share: Share) -> None:
    """Find what else on this node matters to a share without a mount whose location is new."""
    facts = observation.facts
    observer = observation.observer
    directory = facts.directories[share.directory]
    location = directory.location
    assert location is not None
    if not directory.permissions:
        # The administrator may have given the path of the node's mount.
        mounted = observer.locate(share.path)
        if mounted and mounted.kind == location.kind and mounted.path != share.path:
            directory.mounted_path = mounted.path

    directory.exported_as = observer.export_by_hand(location)
    for export in (*observation.document.values(Export), *select(Export, observation.changes).values()):
        if not directory.exported_as and any(map(location.overlaps, observer.contents(export.path))):
            directory.exported_as = export.path
    if share.client == CEPH_NEW and facts.sambas and not facts.samba_version:
        facts.samba_version, facts.ceph_version = observer.versions()
