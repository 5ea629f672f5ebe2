# SPDX-License-Identifier: GPL-3.0-or-later
"""Relay from rpc.statd to a lock manager that does not listen on UDP.

When a client has restarted, rpc.statd tells the lock manager, which then frees the client's locks. rpc.statd
does that by UDP only, at the port that the port mapper names for the lock manager. NFS-Ganesha with
`Enable_UDP = false` has no such port. The relay registers a port of its own and passes the call on by TCP.

Source: nfs-utils, utils/statd/rmtcall.c.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.servers.base import LOCALHOST, NLM_SM_NOTIFY
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.selection import configured_server
from ctdbpy.wire.xdr import XdrReader

#: Interval of checks that the port is registered: an NFS server that starts makes the port mapper forget it.
_REGISTER_INTERVAL_S: Final = 5.0
_TIMEOUT_S: Final = 2.0
_CALL_BYTES_MAX: Final = 4096
#: Message type, RPC version, program, version and procedure of the only call that is passed on.
_RELAYED_CALL: Final = (0, 2, oncrpc.LOCK_MANAGER, 4, NLM_SM_NOTIFY)


class StatusRelay:
    """Listens on one UDP port of the loopback interface, which no other host can reach."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((LOCALHOST, 0))
        self._socket.settimeout(_REGISTER_INTERVAL_S)
        self.port: int = self._socket.getsockname()[1]

    def close(self) -> None:
        """Close the port."""
        self._socket.close()

    def serve_forever(self) -> None:
        """Relay calls forever."""
        while True:
            with suppress(ServiceError, OSError):
                self.register()
            with suppress(ServiceError, OSError):
                self.relay_call()

    def register(self) -> None:
        """Register this port at the port mapper, if the lock manager runs and has no UDP port itself."""
        server = configured_server(self._node)
        if server.serves_udp:
            return
        service = RpcService("the lock manager", oncrpc.LOCK_MANAGER, 4)
        if oncrpc.port_of(LOCALHOST, service, "tcp", timeout_s=_TIMEOUT_S) == 0:
            return
        if oncrpc.port_of(LOCALHOST, service, "udp", timeout_s=_TIMEOUT_S) != self.port:
            oncrpc.register(service, "udp", LOCALHOST, self.port, timeout_s=_TIMEOUT_S)

    def relay_call(self) -> None:
        """Wait for a call, pass it on, and answer when the lock manager has answered.

        Raises OSError (also if no call comes in time) and ServiceError.
        """
        data, sender = self._socket.recvfrom(_CALL_BYTES_MAX)
        call = XdrReader(data)
        xid, *head = (call.uint() for _ in range(6))
        if tuple(head) != _RELAYED_CALL:
            return
        for _ in ("credential", "verifier"):
            call.uint()
            call.opaque()
        Ganesha(self._node).notify_lock_manager(call.rest())
        self._socket.sendto(oncrpc.encode_empty_reply(xid), sender)
