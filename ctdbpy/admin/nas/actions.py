# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions of the commands for shares and users, without the code that carries them out.

A command sends only an action's name. Importing the action would load most of `services`, and so double the
CPU time of `ctdbctl`. The type checker still sees the real actions, and a test compares the two lists.
"""

from __future__ import annotations

from types import SimpleNamespace
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ctdbpy.nas import accounts, commit, previous_versions, store
    from ctdbpy.nas.adoption import share_adoption
    from ctdbpy.nas.grants import grants, preview, query, reach, walks
    from ctdbpy.nas.planning import inspection, survey
    from ctdbpy.servers.domain import steps as domain_steps
    from ctdbpy.servers.smb import setup as samba
    from ctdbpy.servers.smb import share_list

    READ = commit.read
    COMMIT = commit.commit
    WAIT = commit.wait
    PLAN = survey.plan
    IS_READABLE = store.is_readable
    SALVAGE = store.salvage
    READ_SHARES = inspection.read_shares
    READ_DOCUMENT = inspection.read_document
    LIST_DIRECTORIES = inspection.list_directories
    LIST_GROUPS = inspection.list_groups
    LIST_REVISIONS = inspection.list_revisions
    LIST_ACCOUNTS = accounts.list_
    SET_PASSWORD = accounts.set_password
    RESOLVE_GRANTEE = grants.resolve
    FIND_GUEST = grants.guest
    FOLLOW_WALK = walks.follow
    LIST_UNFINISHED_WALKS = walks.list_unfinished
    COPY_SHARE_PERMISSIONS = grants.copy_share_permissions
    DISCONNECT = grants.disconnect
    PREVIEW = preview.compare
    LIST_SHARE_PERMISSIONS = query.list_share_permissions
    QUERY_ACCESS = query.query
    DESCRIBE_REACH = reach.describe
    REVIEW_REACH = reach.review
    LIST_SHARES = share_list.list_
    ADOPT_SHARES = share_adoption.commit
    TAKE_SNAPSHOT = previous_versions.take
    INSPECT_SAMBA = samba.inspect
    READ_MEMBERSHIP = domain_steps.read_record
else:
    READ = SimpleNamespace(name="nas.read")
    COMMIT = SimpleNamespace(name="nas.commit")
    WAIT = SimpleNamespace(name="nas.wait")
    PLAN = SimpleNamespace(name="survey.plan")
    IS_READABLE = SimpleNamespace(name="document.is_readable")
    SALVAGE = SimpleNamespace(name="document.salvage")
    READ_SHARES = SimpleNamespace(name="inspection.shares")
    READ_DOCUMENT = SimpleNamespace(name="inspection.document")
    LIST_DIRECTORIES = SimpleNamespace(name="inspection.directories")
    LIST_GROUPS = SimpleNamespace(name="inspection.groups")
    LIST_REVISIONS = SimpleNamespace(name="inspection.revisions")
    LIST_ACCOUNTS = SimpleNamespace(name="accounts.list")
    SET_PASSWORD = SimpleNamespace(name="accounts.set_password")
    RESOLVE_GRANTEE = SimpleNamespace(name="grants.resolve")
    FIND_GUEST = SimpleNamespace(name="grants.guest")
    FOLLOW_WALK = SimpleNamespace(name="walks.follow")
    LIST_UNFINISHED_WALKS = SimpleNamespace(name="walks.unfinished")
    COPY_SHARE_PERMISSIONS = SimpleNamespace(name="grants.copy_share_permissions")
    DISCONNECT = SimpleNamespace(name="grants.disconnect")
    PREVIEW = SimpleNamespace(name="preview.compare")
    LIST_SHARE_PERMISSIONS = SimpleNamespace(name="access.share_permissions")
    QUERY_ACCESS = SimpleNamespace(name="access.query")
    DESCRIBE_REACH = SimpleNamespace(name="reach.describe")
    REVIEW_REACH = SimpleNamespace(name="reach.review")
    LIST_SHARES = SimpleNamespace(name="shares.list")
    ADOPT_SHARES = SimpleNamespace(name="adoption.commit")
    TAKE_SNAPSHOT = SimpleNamespace(name="snapshots.take")
    INSPECT_SAMBA = SimpleNamespace(name="samba.inspect")
    READ_MEMBERSHIP = SimpleNamespace(name="domain.read")
