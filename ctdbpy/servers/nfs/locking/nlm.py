# SPDX-License-Identifier: GPL-3.0-or-later
"""61.nlm-forward: one lock manager for all nodes.

The lock managers of two nodes see each other's NFSv3 locks only if the file system passes them on. Therefore
one node, the lock node, grants all locks, and the others forward lock traffic to it. While this script is
enabled, the hand-over elects that node and loads the rules. The script's own events cover the time before and
after the hand-over's process, and check the forwarding.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.runtime.checks import tolerate_check_errors
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs import address_events, handover_client
from ctdbpy.servers.nfs.locking import nlm_forwarding
from ctdbpy.servers.nfs.locking.nlm_forwarding import LockRouting
from ctdbpy.servers.nfs.servers.base import LOCALHOST, NfsServer
from ctdbpy.servers.nfs.servers.selection import configured_server

_PORT_TIMEOUT_S: Final = 2.0


def run(node: Node, event: Event) -> None:
    """Handle one event of 61.nlm-forward. Raises ServiceError."""
    server = configured_server(node)
    ports = (server.lock_port, server.status_port)
    match event.name:
        case "init":
            nlm_forwarding.apply(LockRouting(0, {}, None, (), ports))
        case "startup":
            handover_client.announce(node, handover_client.BEGIN_ROUTING)
        case "ipreallocated":  # from a site's copy of an older 61.nlm-forward
            address_events.run(node, event)
        case "shutdown":
            handover_client.announce(node, handover_client.END_ROUTING)
            nlm_forwarding.shut_down(ports)
        case "monitor":
            _check_ports(server)
            with tolerate_check_errors(node):
                _check_routing(node, ports)
        case _:
            pass  # other events are ignored


def _check_routing(node: Node, ports: tuple[int, int]) -> None:
    if found := handover_client.ask(node, handover_client.CHECK_ROUTING):
        nodes = {int(pnn): address for pnn, address in found["nodes"].items()}
        public, routed = tuple(found["public"]), tuple(found.get("routed", ()))
        routing = LockRouting(found["pnn"], nodes, found["lock_node"], public, ports, routed)
        node.conditions.extend(nlm_forwarding.check_path(routing))


def _check_ports(server: NfsServer) -> None:
    """Raise ServiceError if the lock manager or the status monitor uses a port that is not forwarded."""
    for service, port, option in (
        (RpcService("the lock manager", oncrpc.LOCK_MANAGER, 4), server.lock_port, "CTDB_NFS_LOCK_PORT"),
        (RpcService("the status monitor", oncrpc.STATUS, 1), server.status_port, "CTDB_NFS_STATUS_PORT"),
    ):
        # If the lock manager does not listen on UDP, that port is status_relay's, for this host only.
        is_tcp_alone = service.program == oncrpc.LOCK_MANAGER and not server.serves_udp
        for transport in ("tcp",) if is_tcp_alone else ("tcp", "udp"):
            try:
                found = oncrpc.port_of(LOCALHOST, service, transport, timeout_s=_PORT_TIMEOUT_S)
            except ServiceError:
                return  # 60.nfs reports that the port mapper does not answer, and counts the failures.
            if found not in (0, port):
                raise ServiceError(
                    f"cannot forward lock traffic: {service.name} listens at {transport} port {found}, "
                    f"and not at {option}={port}: two clients could get the same lock"
                )
