# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's daemons, its configuration, and its clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.servers.smb import configuration_cache, dcerpcd, nmbd, setup, share_list, smbd
    from ctdbpy.servers.smb.clients import actions
else:
    (actions,) = lazy_import("ctdbpy.servers.smb.clients", "actions")
    configuration_cache, dcerpcd, nmbd, setup, share_list, smbd = lazy_import(
        "ctdbpy.servers.smb", "configuration_cache", "dcerpcd", "nmbd", "setup", "share_list", "smbd"
    )


SAMBA_SERVICE: Final = Service("samba", lambda: smbd.run, tolerates_check_errors=True)
DCERPCD_SERVICE: Final = Service("dcerpcd", lambda: dcerpcd.run, tolerates_check_errors=True)
NETBIOS_SERVICE: Final = Service("netbios", lambda: nmbd.run, tolerates_check_errors=True)

CACHE_CONFIGURATION: Final = Job(
    "smb-conf",
    lambda: configuration_cache.refresh,
    timeout_s=60,
    inputs=lambda node: configuration_cache.job_inputs(node),
)

LIST_CONNECTIONS: Final = Action("clients.connections", lambda: actions.list_connections, needs_trust=False)
LIST_SESSIONS: Final = Action(
    "clients.sessions", lambda: actions.list_sessions, script="50.samba", needs_trust=False
)
LIST_FILES: Final = Action("clients.files", lambda: actions.list_files, script="50.samba", needs_trust=False)
LIST_HOLDING_PROCESSES: Final = Action(
    "clients.holding_processes", lambda: actions.list_holding_processes, script="50.samba", needs_trust=False
)
LIST_BUSY_PROCESSES: Final = Action(
    "clients.busy_processes", lambda: actions.list_busy_processes, script="50.samba", needs_trust=False
)
LIST_OPEN_FILES: Final = Action(
    "clients.open_files", lambda: actions.list_open_files, script="50.samba", needs_trust=False
)
LIST_HOLDERS: Final = Action(
    "clients.holders", lambda: actions.list_holders, script="50.samba", needs_trust=False
)
CLOSE_HANDLES: Final = Action("clients.close", lambda: actions.close_handles, script="50.samba")
READ_PATHS: Final = Action("clients.paths", lambda: actions.read_paths, needs_trust=False)
READ_HOT_RECORDS: Final = Action("clients.hot", lambda: actions.read_hot_records, needs_trust=False)

INSPECT_SAMBA: Final = Action("samba.inspect", lambda: setup.inspect, script="50.samba", needs_trust=False)
LIST_SHARES: Final = Action("shares.list", lambda: share_list.list_, script="50.samba", needs_trust=False)
RELEASE_FILE_IDS: Final = Action(
    "smbd.release", lambda: smbd.release_file_ids, script="50.samba", needs_trust=False
)
