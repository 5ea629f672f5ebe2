# SPDX-License-Identifier: GPL-3.0-or-later
"""The desired state on a node: its reconciler, and the commands' part there."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.nas import accounts, commit, move_journal, overview, previous_versions, store
    from ctdbpy.nas.adoption import export_adoption, share_adoption
    from ctdbpy.nas.audit import trail
    from ctdbpy.nas.domain import completion, domain_names
    from ctdbpy.nas.grants import grants, opened_folders, preview, query, reach, walker, walks
    from ctdbpy.nas.hosts import continuous
    from ctdbpy.nas.planning import inspection, survey
    from ctdbpy.nas.reconciling import triggers
    from ctdbpy.runtime.event import Event
    from ctdbpy.runtime.node import Node
else:
    accounts, commit, move_journal, overview, previous_versions, store = lazy_import(
        "ctdbpy.nas", "accounts", "commit", "move_journal", "overview", "previous_versions", "store"
    )
    export_adoption, share_adoption = lazy_import("ctdbpy.nas.adoption", "export_adoption", "share_adoption")
    (trail,) = lazy_import("ctdbpy.nas.audit", "trail")
    completion, domain_names = lazy_import("ctdbpy.nas.domain", "completion", "domain_names")
    grants, opened_folders, preview, query, reach, walker, walks = lazy_import(
        "ctdbpy.nas.grants", "grants", "opened_folders", "preview", "query", "reach", "walker", "walks"
    )
    (continuous,) = lazy_import("ctdbpy.nas.hosts", "continuous")
    inspection, survey = lazy_import("ctdbpy.nas.planning", "inspection", "survey")
    (triggers,) = lazy_import("ctdbpy.nas.reconciling", "triggers")


def _has_desired_state(node: Node, _event: Event) -> bool:
    return node.has_database("ctdbpy_shares.tdb") or node.has_database("ctdbpy_domain.tdb")


NAS_SERVICE: Final = Service(
    "nas",
    lambda: triggers.run,
    node_events=("startup", "catchup", "monitor"),
    order=50,
    is_needed=_has_desired_state,
)
MOVE_SERVICE: Final = Service(
    "move",
    lambda: move_journal.report,
    tolerates_check_errors=True,
    node_events=("monitor",),
    order=55,
    is_needed=lambda node, _event: move_journal.JOURNAL.exists(node),
)
CONTINUOUS_SERVICE: Final = Service("continuous", lambda: continuous.run)

RECONCILE: Final = Job(
    "reconcile",
    lambda: triggers.reconcile,
    timeout_s=1200,
    inputs=lambda node: triggers.inputs(node),
    is_essential=True,
)
HAND_OVER_EXPORTS: Final = Job("exports", lambda: triggers.hand_over_exports, timeout_s=120)
SUPERVISE_WALKS: Final = Job(
    "grants", lambda: walks.supervise, timeout_s=120, inputs=lambda node: walks.seqnum(node)
)
#: Its argument names a directory's queue.
WALK: Final = Job("grant", lambda: walker.run, timeout_s=None, is_essential=True)
FOLLOW_SNAPSHOT_SCHEDULES: Final = Job(
    "snapshots", lambda: previous_versions.follow_schedules, timeout_s=1200, interval_s=60
)
RENEW_DOMAIN_NAMES: Final = Job(
    "domain-names",
    lambda: domain_names.run,
    timeout_s=600,
    interval_s=60,
    inputs=lambda node: domain_names.role(node),
)

LIST_USED_IDS: Final = Action(
    "accounts.used_ids", lambda: accounts.used_ids, script="50.samba", needs_trust=False
)
CHECK_ACCOUNTS: Final = Action("accounts.check", lambda: accounts.check, script="50.samba", needs_trust=False)
LIST_ACCOUNTS: Final = Action("accounts.list", lambda: accounts.list_, script="50.samba")
SET_PASSWORD: Final = Action("accounts.set_password", lambda: accounts.set_password, script="50.samba")

READ_EXPORT_SURROUNDINGS: Final = Action(
    "export_adoption.surroundings", lambda: export_adoption.surroundings, script="60.nfs"
)
DESCRIBE_EXPORTS: Final = Action(
    "export_adoption.describe", lambda: export_adoption.describe, script="60.nfs", needs_trust=False
)
FIND_EXPORT_OBSTACLES: Final = Action(
    "export_adoption.obstacles", lambda: export_adoption.obstacles, script="60.nfs", needs_trust=False
)
ADOPT_EXPORTS: Final = Action("export_adoption.commit", lambda: export_adoption.commit, script="60.nfs")
DESCRIBE_SHARES: Final = Action(
    "adoption.describe", lambda: share_adoption.describe, script="50.samba", needs_trust=False
)
ADOPT_SHARES: Final = Action("adoption.commit", lambda: share_adoption.commit, script="50.samba")

READ_STORED: Final = Action("nas.read", lambda: commit.read)
COMMIT: Final = Action("nas.commit", lambda: commit.commit)
WAIT_FOR_NODES: Final = Action("nas.wait", lambda: commit.wait)

FINISH_MEMBERSHIP: Final = Action("membership.finish", lambda: completion.finish, script="49.winbind")

RESOLVE_GRANTEE: Final = Action("grants.resolve", lambda: grants.resolve, script="50.samba")
FIND_GUEST: Final = Action("grants.guest", lambda: grants.guest, script="50.samba")
COPY_SHARE_PERMISSIONS: Final = Action(
    "grants.copy_share_permissions", lambda: grants.copy_share_permissions, script="50.samba"
)
DISCONNECT_USERS: Final = Action("grants.disconnect", lambda: grants.disconnect, script="50.samba")
FIND_OPENED_FOLDERS: Final = Action("opened_folders.find", lambda: opened_folders.find, script="50.samba")
PREVIEW_ACCESS: Final = Action("preview.compare", lambda: preview.compare, script="50.samba")
QUERY_ACCESS: Final = Action("access.query", lambda: query.query, script="50.samba")
LIST_SHARE_PERMISSIONS: Final = Action(
    "access.share_permissions", lambda: query.list_share_permissions, script="50.samba", needs_trust=False
)
DESCRIBE_REACH: Final = Action("reach.describe", lambda: reach.describe, script="50.samba")
REVIEW_REACH: Final = Action("reach.review", lambda: reach.review, script="50.samba")
WAKE_WALKS: Final = Action("walks.wake", lambda: walks.wake, needs_trust=False)
FOLLOW_WALK: Final = Action("walks.follow", lambda: walks.follow)
LIST_UNFINISHED_WALKS: Final = Action("walks.unfinished", lambda: walks.list_unfinished)

READ_OVERVIEW: Final = Action("overview.read", lambda: overview.read, needs_trust=False)
READ_CLIENTS: Final = Action("overview.clients", lambda: overview.read_clients, needs_trust=False)

READ_SHARES: Final = Action("inspection.shares", lambda: inspection.read_shares, script="50.samba")
READ_DOCUMENT: Final = Action("inspection.document", lambda: inspection.read_document, needs_trust=False)
LIST_REVISIONS: Final = Action("inspection.revisions", lambda: inspection.list_revisions, needs_trust=False)
LIST_LUNS: Final = Action(
    "inspection.luns", lambda: inspection.list_luns, script="70.iscsi", needs_trust=False
)
KNOWS_PERSISTENT_HANDLES: Final = Action(
    "continuous.knows_persistent", lambda: continuous.knows_persistent, script="50.samba", needs_trust=False
)
CHECK_NODE: Final = Action("inspection.check", lambda: inspection.check, script="50.samba", needs_trust=False)
LIST_DIRECTORIES: Final = Action("inspection.directories", lambda: inspection.list_directories)
LIST_GROUPS: Final = Action("inspection.groups", lambda: inspection.list_groups, script="50.samba")
PLAN_CHANGE: Final = Action("survey.plan", lambda: survey.plan, script="50.samba")

TAKE_SNAPSHOT: Final = Action("snapshots.take", lambda: previous_versions.take)
LIST_SNAPSHOTS: Final = Action("snapshots.list", lambda: previous_versions.list_, needs_trust=False)

WAKE_RECONCILER: Final = Action("document.wake", lambda: triggers.wake, needs_trust=False)

IS_READABLE: Final = Action("document.is_readable", lambda: store.is_readable)
SALVAGE: Final = Action("document.salvage", lambda: store.salvage)
# It needs no trust: a peer on a link without TLS can commit records anyway.
RECORD_CHANGES: Final = Action("audit.record", lambda: trail.record_submitted, needs_trust=False)
