# SPDX-License-Identifier: GPL-3.0-or-later
"""The service `statd`: calls of rpc.statd, and the background processes of NFS."""

from __future__ import annotations

import os
from contextlib import suppress

from ctdbpy.errors import ServiceError
from ctdbpy.services.nfs import grace_requests
from ctdbpy.services.nfs.grace import extension
from ctdbpy.services.nfs.locking import client_watch, lock_clients, nsm
from ctdbpy.services.nfs.servers.selection import configured_server
from ctdbpy.services.runtime.event import ScriptEvent


def run(event: ScriptEvent) -> None:
    """Handle a call of rpc.statd (`add-client`, `del-client`), or run a process of this package.

    `notify` keeps notifying clients after an event; `watch` records clients as they come; `reclaim` extends
    grace periods.
    """
    match event.name:
        case "add-client":
            lock_clients.record_client(event, event.arguments[0])
        case "del-client":
            # Ignored. A server that stops or starts sends this for all clients, just when they have to be
            # told. A client without locks ignores the notification. Its record is deleted after the next
            # grace period.
            pass
        case "watch":
            client_watch.run(event)
        case "reclaim":
            extension.run(event)
        case "notify":
            epoch, *words = event.arguments
            hold = f"notices-{os.getpid()}"
            with suppress(ServiceError):
                grace_requests.hold(
                    event, hold, grace_requests.HOLD_TIMEOUT_S - configured_server(event).grace_s
                )
            nsm.send(
                [nsm.SmNotify(*word.split("@")) for word in words],
                int(epoch),
                timeout_s=grace_requests.HOLD_TIMEOUT_S,
            )
            grace_requests.end_hold(event, hold)
        case _:
            raise ServiceError(
                f"cannot do '{event.name}': it must be add-client, del-client, notify, reclaim or watch"
            )
