# SPDX-License-Identifier: GPL-3.0-or-later
"""The NFS server, its lock manager, and the hand-over of its clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Preload, Resident, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.runtime import run_event
    from ctdbpy.servers.nfs import address_events, events, holders, kerberos, managed_exports, statd
    from ctdbpy.servers.nfs.locking import nlm
else:
    (run_event,) = lazy_import("ctdbpy.runtime", "run_event")
    address_events, events, holders, kerberos, managed_exports, statd = lazy_import(
        "ctdbpy.servers.nfs", "address_events", "events", "holders", "kerberos", "managed_exports", "statd"
    )
    (nlm,) = lazy_import("ctdbpy.servers.nfs.locking", "nlm")


NFS_SERVICE: Final = Service("nfs", lambda: events.run, tolerates_check_errors=True)
NFS_ADDRESSES_SERVICE: Final = Service("nfs_addresses", lambda: address_events.run)
NLM_SERVICE: Final = Service("nlm", lambda: nlm.run)
STATD_SERVICE: Final = Service("statd", lambda: statd.run)

HANDOVER: Final = Resident(("ctdbpy.services", "statd", "handover"), lambda: run_event.main)
LATE_IMPORTS: Final = Preload(("ctdbpy.servers.nfs.handover.process",))

WATCH_NFS_KEYTAB: Final = Job("nfs-keytab", lambda: kerberos.watch, timeout_s=None, is_essential=True)

LIST_LOCK_HOLDERS: Final = Action("holders.list", lambda: holders.list_, script="60.nfs", needs_trust=False)
FREE_LOCKS: Final = Action("holders.free", lambda: holders.free, script="60.nfs")
INSPECT_NFS: Final = Action(
    "exports.inspect", lambda: managed_exports.inspect, script="60.nfs", needs_trust=False
)
