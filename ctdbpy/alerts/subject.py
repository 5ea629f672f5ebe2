# SPDX-License-Identifier: GPL-3.0-or-later
"""Alerts: the watcher that sends them, and the commands' part on a node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.alerts import node_files, receivers, watcher
else:
    node_files, receivers, watcher = lazy_import("ctdbpy.alerts", "node_files", "receivers", "watcher")


#: Without a quorum there is no `startup`, and that is worth an alert.
ALERTS_SERVICE: Final = Service(
    "alerts", lambda: node_files.run, tolerates_check_errors=True, node_events=("setup", "monitor"), order=60
)

SEND_ALERTS: Final = Job("alerts", lambda: watcher.watch, timeout_s=None, is_essential=True)

CHECK_RECEIVER: Final = Action("alerts.check", lambda: receivers.check)
STORE_URLS: Final = Action("alerts.store", lambda: receivers.store)
LIST_RECEIVERS: Final = Action("alerts.list", lambda: receivers.list_, needs_trust=False)
DESCRIBE_RECEIVERS: Final = Action("alerts.describe", lambda: receivers.describe, needs_trust=False)
TEST_RECEIVER: Final = Action("alerts.test", lambda: receivers.test)
NOTE_TEST: Final = Action("alerts.note_test", lambda: receivers.note_test)
