# SPDX-License-Identifier: GPL-3.0-or-later
"""Restarts NFS-Ganesha after a crash, and has its clients reclaim their locks as after a failover."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.services.nfs.servers.ganesha import Ganesha
from ctdbpy.services.runtime import addresses, commands, configured
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.supervisor import SupervisedService
from ctdbpy.services.storage import shares
from ctdbpy.services.storage.shares import FileServer

#: The event of the process that runs `begin_reclaim`. No daemon sends it.
RECLAIM_EVENT: Final = "begin-reclaim"
#: The default of EventScriptTimeout.
_EVENT_TIMEOUT_S: Final = 30.0


def supervised(event: ScriptEvent, server: Ganesha, file_server: FileServer) -> SupervisedService:
    """What the supervisor needs to know about NFS-Ganesha."""

    def start() -> None:
        shares.start_if_mounted(event, file_server, server.start_nfs)

    def check_ready() -> None:
        if not addresses.listeners(server.profile().port):
            raise ServiceError("cannot reach NFS-Ganesha: it does not listen")
        server.check_grace()

    def on_new_process() -> None:
        # In a process of its own, because the events that it causes cancel a `monitor` event.
        commands.spawn_event(file_server.service, RECLAIM_EVENT)

    return SupervisedService(file_server.script, server.daemon, start, check_ready, on_new_process)


def begin_reclaim(event: ScriptEvent, hosted_file: Path) -> None:
    """Have all nodes run `startipreallocate` for a grace period, and then `ipreallocated` for SM_NOTIFY.

    hosted_file: lists the addresses whose clients have been notified. Raises ClientError.
    """
    from ctdbpy.client.connection import Connection
    from ctdbpy.wire.constants import BROADCAST_CONNECTED
    from ctdbpy.wire.controls import Control
    from ctdbpy.wire.nodes import SrvidMessage
    from ctdbpy.wire.srvids import SRVID_IPREALLOCATED, SRVID_START_IPREALLOCATE, SRVID_TAKEOVER_RUN

    with Connection(configured.paths(event).socket) as daemon:
        daemon.listen(SRVID_START_IPREALLOCATE)
        daemon.listen(SRVID_IPREALLOCATED)
        # The leader sends this control only if addresses move.
        daemon.tell(Control.START_IPREALLOCATE, destnode=BROADCAST_CONNECTED)
        # If this is the lock node, its event begins the epoch that the other nodes tell their clients about.
        daemon.message_to(SRVID_START_IPREALLOCATE, timeout_s=_EVENT_TIMEOUT_S)
        hosted_file.unlink(missing_ok=True)
        daemon.message(BROADCAST_CONNECTED, SRVID_TAKEOVER_RUN, SrvidMessage(daemon.pnn, 0).pack())
        daemon.message_to(SRVID_IPREALLOCATED, timeout_s=_EVENT_TIMEOUT_S)
