# SPDX-License-Identifier: GPL-3.0-or-later
"""The service `statd`: the background processes of NFS."""

from __future__ import annotations

from ctdbpy.errors import ServiceError
from ctdbpy.runtime import configured
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node


def run(node: Node, event: Event) -> None:
    """`handover` runs the hand-over. `evict PID...` ends the CephFS sessions of dead NFS-Ganeshas."""
    match event.name:
        case "handover":
            from ctdbpy.servers.nfs.handover import process

            process.run(node, event.arguments)
        case "evict":
            _evict(node, event.arguments)
        case _:
            raise ServiceError(f"cannot do '{event.name}': it must be handover or evict")


def _evict(node: Node, pids: tuple[str, ...]) -> None:
    from ctdbpy.config.schema.storage import options_of
    from ctdbpy.daemon.helpers.storage_drivers import cephfs

    driver = cephfs.create(options_of(configured.settings(node).storage_driver or ""), 0, lambda _ids: ())
    if summary := driver.release_servers(pids):
        node.output.append(summary)
