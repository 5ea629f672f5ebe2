# SPDX-License-Identifier: GPL-3.0-or-later
"""Carries out `effects.Notify`: tells NFSv3 clients to reclaim their locks."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable
from contextlib import closing, suppress
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.host.ip import raw_packets
from ctdbpy.host.ip.announcements import pack_address
from ctdbpy.host.ip.connections import RawSender
from ctdbpy.runtime import addresses, log
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs import nsm
from ctdbpy.servers.nfs.handover.core.effects import Notify
from ctdbpy.servers.smb.domain_state import member_name

TIMEOUT_S: Final = 60.0

_log = logging.getLogger(__name__)


def send(node: Node, job: Notify, lock_port: int, connections: Iterable[tuple[str, int]]) -> None:
    """Raises ServiceError if the address is not on this host. connections: of the last lock manager."""
    _check_local(job.address)
    tickle(job.address, lock_port, connections)
    notifications = nsm.build_notifications(sorted(job.hosts), [job.address], server_names(node))
    unanswered = nsm.send(notifications, job.epoch or int(time.time()), timeout_s=TIMEOUT_S)
    _check_local(job.address)
    if notifications:
        answered = f"{len(notifications) - len(unanswered)} of {len(notifications)} notifications answered"
        _log.log(log.NOTICE, "notified clients of %s to reclaim their locks: %s", job.address, answered)


def server_names(node: Node) -> list[str]:
    """The names by which clients may have mounted: those of the option, and the cluster's in its domain."""
    names = list(node.option_list("CTDB_NFS_SERVER_NAMES"))
    if name := member_name(node):
        names += [name, name.partition(".")[0]]
    return list(dict.fromkeys(names))


def _check_local(address: str) -> None:
    if address not in addresses.local():
        raise ServiceError(f"NFSv3 clients are notified when this node has {address}")


def tickle(address: str, port: int, connections: Iterable[tuple[str, int]]) -> None:
    """End old connections. A reclaim would wait behind a call that TCP repeats ever more slowly."""
    server = pack_address(address)
    with suppress(OSError), closing(RawSender()) as sender:
        for host, client_port in connections:
            if len(client := pack_address(host)) == len(server):
                sender.send(raw_packets.tickle(server, port, client, client_port), client)
