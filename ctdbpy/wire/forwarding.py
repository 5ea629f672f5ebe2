# SPDX-License-Identifier: GPL-3.0-or-later
"""What nodes tell each other about SMB clients that stay on a node whose address has moved.

Source: docs/decisions/042.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from ctdbpy.wire.addresses import SockAddr
from ctdbpy.wire.fields import Bool32, CountedText, Fields

#: Only connections to this port are forwarded.
SMB_PORT: Final = 445


@dataclass(frozen=True, slots=True)
class KeptAddress(Fields):
    """The clients that a backend serves at an address which it no longer has.

    Attributes:
        via: The backend's fixed address in that network. The clients' packets are forwarded to it.
        has_link: The backend's interface in that network is up.
        has_strays: The network still sends other clients to the backend.
    """

    SIZE_MIN: ClassVar[int] = 2 * SockAddr.SIZE + 12

    address: SockAddr
    via: SockAddr
    clients: tuple[SockAddr, ...] = ()
    has_link: Bool32 = True
    has_strays: Bool32 = False


@dataclass(frozen=True, slots=True)
class KeptClients(Fields):
    """All that one node keeps. It replaces what that node has said before.

    Attributes:
        is_draining: The node is disabled by DRAIN_NODE.
        problem: Why a planned move has last cut SMB clients off, since the last drain began; or "".
    """

    addresses: tuple[KeptAddress, ...] = ()
    is_draining: Bool32 = False
    problem: CountedText = ""


@dataclass(frozen=True, slots=True)
class Forwarding(Fields):
    """What a node does with the clients of one `KeptAddress`.

    Attributes:
        via: This node's fixed address in that network.
        is_holder: This node has the public address.
        error: Why it cannot forward; "" if its rules are loaded.
        local_clients: Clients on this host. Their packets pass no interface, so no rule sees them.
        has_link: This node's interface in that network is up.
    """

    SIZE_MIN: ClassVar[int] = 2 * SockAddr.SIZE + 16

    address: SockAddr
    via: SockAddr
    is_holder: Bool32 = False
    error: CountedText = ""
    local_clients: tuple[SockAddr, ...] = ()
    has_link: Bool32 = True


@dataclass(frozen=True, slots=True)
class Forwardings(Fields):
    """The reply to FORWARD_CLIENTS. It leaves out addresses that the node does not know."""

    entries: tuple[Forwarding, ...] = ()


@dataclass(frozen=True, slots=True)
class CutRequest(Fields):
    """End the connections that a node keeps at an address.

    With an empty address it ends all. A draining node then also ends the clients of its own addresses.
    """

    address: SockAddr
    reason: CountedText
