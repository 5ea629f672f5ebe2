# SPDX-License-Identifier: GPL-3.0-or-later
"""iSCSI targets by STGT."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Preload, Resident, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.servers.iscsi import events, supervisor
else:
    events, supervisor = lazy_import("ctdbpy.servers.iscsi", "events", "supervisor")


ISCSI_SERVICE: Final = Service("iscsi", lambda: events.run)

LATE_IMPORTS: Final = Preload(("ctdbpy.servers.iscsi.lun_storage",))
SUPERVISOR: Final = Resident(("ctdbpy.services.iscsi.supervisor",), lambda: supervisor.main)
