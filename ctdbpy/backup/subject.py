# SPDX-License-Identifier: GPL-3.0-or-later
"""Backups of the persistent databases by 95.database, those of the whole cluster, and restores."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import
from ctdbpy.runtime.state import Lifetime, Marker

if TYPE_CHECKING:
    from ctdbpy.backup import (
        catalogue,
        database_backup,
        link_transfer,
        nightly,
        nightly_backup,
        noted_counters,
        requested,
    )
else:
    database_backup, link_transfer, nightly, nightly_backup, noted_counters = lazy_import(
        "ctdbpy.backup", "database_backup", "link_transfer", "nightly", "nightly_backup", "noted_counters"
    )
    catalogue, requested = lazy_import("ctdbpy.backup", "catalogue", "requested")

#: A nightly backup that takes longer is killed.
NIGHTLY_TIMEOUT_S: Final = 50 * 60
#: So often each node asks whether one is due.
NIGHTLY_INTERVAL_S: Final = 5 * 60

#: Exists from a restore until the node has noted the counters of ids.
RESTORED: Final = Marker("restored", Lifetime.LASTING)

DATABASE_BACKUP_SERVICE: Final = Service("backup", lambda: database_backup.run)
NIGHTLY_BACKUP_SERVICE: Final = Service(
    "nightly_backup",
    lambda: nightly_backup.run,
    tolerates_check_errors=True,
    node_events=("monitor",),
    order=40,
    is_needed=lambda node, _event: bool(node.option("CTDB_BACKUP_DIR")),
)
RESTORE_SERVICE: Final = Service(
    "restore",
    lambda: noted_counters.run,
    tolerates_check_errors=True,
    node_events=("monitor",),
    order=45,
    is_needed=lambda node, _event: RESTORED.exists(node),
)

#: Its request proves that the caller has the cluster key, and its answer is encrypted.
SEND_FILES: Final = Action("backup.files", lambda: link_transfer.send, needs_trust=False, is_rare=True)
LIST_BACKUPS: Final = Action("backup.list", lambda: catalogue.read, needs_trust=False, is_rare=True)
REMEMBER_DIRECTORY: Final = Action("backup.remember", lambda: catalogue.remember, is_rare=True)
PREPARE_DIRECTORY: Final = Action("backup.prepare", lambda: requested.prepare, is_rare=True)
HAS_KEY: Final = Action("backup.has_key", lambda: catalogue.has_key, is_rare=True)
STORE_KEY: Final = Action("backup.store_key", lambda: requested.store_key, is_rare=True)
BEGIN_BACKUP: Final = Action("backup.begin", lambda: requested.begin, is_rare=True)
FOLLOW_BACKUP: Final = Action("backup.follow", lambda: requested.follow, is_rare=True)

NOTE_COUNTERS: Final = Job(
    "note-counters", lambda: noted_counters.note_after_restore, timeout_s=600, interval_s=60
)
#: Most runs find that no backup is due.
BACK_UP_DATABASES: Final = Job(
    "backup",
    lambda: database_backup.back_up_if_due,
    timeout_s=6 * 3600,
    interval_s=600,
    inputs=lambda node: node.option("CTDB_PERSISTENT_DB_BACKUP_DIR"),
)
BACK_UP_CLUSTER: Final = Job(
    "nightly-backup",
    lambda: nightly.back_up_if_due,
    timeout_s=NIGHTLY_TIMEOUT_S,
    interval_s=NIGHTLY_INTERVAL_S,
    inputs=lambda node: nightly_backup.inputs(node),
    retry_s=10,
    retry_max_s=NIGHTLY_INTERVAL_S,
    is_rare=True,
)
BACK_UP_NOW: Final = Job(
    "requested-backup", lambda: requested.back_up, timeout_s=NIGHTLY_TIMEOUT_S, is_rare=True
)
