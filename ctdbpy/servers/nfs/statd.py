# SPDX-License-Identifier: GPL-3.0-or-later
"""The service `statd`: the background processes of NFS."""

from __future__ import annotations

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import configured
from ctdbpy.runtime.event import ScriptEvent


def run(event: ScriptEvent) -> None:
    """`handover` runs the hand-over. `evict PID...` ends the CephFS sessions of dead NFS-Ganeshas."""
    match event.name:
        case "handover":
            from ctdbpy.servers.nfs.handover import process

            process.run(event)
        case "evict":
            _evict(event)
        case "add-client" | "del-client" | "notify" | "reclaim" | "watch":
            pass  # Callouts and helpers of earlier releases send these. The hand-over does their work.
        case _:
            raise ServiceError(f"cannot do '{event.name}': it must be handover or evict")


def _evict(event: ScriptEvent) -> None:
    from ctdbpy.config.schema.storage import options_of
    from ctdbpy.daemon.helpers.storage_drivers import cephfs

    driver = cephfs.create(options_of(configured.settings(event).storage_driver or ""), 0, lambda _ids: ())
    if summary := driver.release_servers(event.arguments):
        event.output.append(summary)
