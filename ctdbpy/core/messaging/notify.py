# SPDX-License-Identifier: GPL-3.0-or-later
"""Messages that a client registers in advance, to be sent when its connection ends.

Source: docs/reference 7.18.
"""

from __future__ import annotations

from ctdbpy.core.state import Client, State
from ctdbpy.wire.constants import BROADCAST_CONNECTED
from ctdbpy.wire.structures import NotifyData


def register(client: Client, notification: NotifyData) -> bool:
    """Register a message for this srvid. Returns False if the client has one for it already."""
    if notification.srvid in client.notifications:
        return False
    client.notifications[notification.srvid] = notification.data
    return True


def deregister(client: Client, srvid: int) -> bool:
    """Remove the message for this srvid. Returns False if there is none."""
    return client.notifications.pop(srvid, None) is not None


def send_all(state: State, client: Client) -> None:
    """The client's connection has ended: send its messages to all connected nodes."""
    for srvid, data in client.notifications.items():
        state.send_message(BROADCAST_CONNECTED, srvid, data)
