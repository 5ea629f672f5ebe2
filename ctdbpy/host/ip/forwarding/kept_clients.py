# SPDX-License-Identifier: GPL-3.0-or-later
"""The SMB connections of a backend, by the pair of the server's and the client's address."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.host.ip import connections, socket_states
from ctdbpy.host.ip.netlink import Netlink
from ctdbpy.host.ip.socket_states import CLOSE_WAIT, ESTABLISHED, SYN_RECEIVED, SocketState
from ctdbpy.wire.forwarding import SMB_PORT

#: An address of this host, and that of a client.
Pair = tuple[bytes, bytes]
#: A client that is heard before and after so many retransmissions, and acknowledges none, does not hear us.
_UNHEARD_RETRANSMITS: Final = 2


class KeptConnections:
    """All methods raise HostError."""

    def __init__(self) -> None:
        self._netlink = Netlink(connections.FAMILY)
        #: By identity: the sockets that were retransmitting at the last call of `find_one_way`.
        self._retransmitting: dict[bytes, SocketState] = {}
        #: By identity: their state when the client was first heard during the retransmissions.
        self._heard: dict[bytes, SocketState] = {}

    def close(self) -> None:
        self._netlink.close()

    def by_pair(self) -> dict[Pair, list[SocketState]]:
        """The connections at which a client may have, or may still get, a session."""
        found = defaultdict(list)
        for each in socket_states.list_states(self._netlink, (ESTABLISHED, SYN_RECEIVED, CLOSE_WAIT)):
            if each.port == SMB_PORT:
                found[each.address, each.client[0]].append(each)
        return dict(found)

    def reset_if_idle(self, sockets: Collection[SocketState], idle_since_s: float | None) -> bool:
        """Reset all these connections, unless one has been used since then. Returns whether they have ended.

        A list of many connections is too old when its last ones are reached, so each is read again.
        """
        if idle_since_s is not None:
            current = [socket_states.refresh(self._netlink, each) for each in sockets]
            if not are_idle((each for each in current if each is not None), idle_since_s):
                return False
        if (failure := connections.destroy(self._netlink, sockets)) is not None:
            raise HostError(f"cannot end a connection: {failure.strerror}")
        return True

    def find_one_way(self, sockets: Mapping[Pair, list[SocketState]]) -> set[Pair]:
        """The clients whose packets arrive, while this host's answers do not. Call this every second.

        A client that is not heard either may have an outage, which its connection can outlast.
        """
        found, retransmitting, heard = set(), {}, {}
        for pair, each in ((pair, each) for pair, own in sockets.items() for each in own if each.retransmits):
            retransmitting[each.identity] = each
            before = self._retransmitting.get(each.identity)
            if before is None or before.acked_bytes != each.acked_bytes:
                continue
            is_heard = each.received_segments != before.received_segments
            if first := self._heard.get(each.identity, each if is_heard else None):
                heard[each.identity] = first
                if is_heard and each.retransmits - first.retransmits >= _UNHEARD_RETRANSMITS:
                    found.add(pair)
        self._retransmitting, self._heard = retransmitting, heard
        return found


def are_idle(sockets: Iterable[SocketState], since_s: float) -> bool:
    """True if every request has its answer, and no data has passed since then, by the monotonic clock."""
    time_ms = (time.monotonic() - since_s) * 1000
    return all(each.state == ESTABLISHED and each.is_idle_for(time_ms) for each in sockets)
