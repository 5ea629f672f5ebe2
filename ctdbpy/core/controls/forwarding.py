# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls about SMB clients that stay on a node whose address has moved."""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, refuse
from ctdbpy.wire.controls import Control
from ctdbpy.wire.forwarding import CutRequest, KeptClients
from ctdbpy.wire.text import reason_text


async def _forward_clients(
    components: Components, request: ControlRequest, kept: KeptClients
) -> ControlReply:
    if request.client is not None or request.control.client_id:
        return refuse("only a daemon can keep clients")
    return ControlReply(data=(await components.forwarder.on_list(request.pnn, kept)).pack())


def _get_kept_clients(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=components.backend.describe().pack())


def _cut_clients(components: Components, _request: ControlRequest, args: CutRequest) -> ControlReply:
    components.backend.cut(args.address.canonical().host, reason_text(args.reason))
    return OK


HANDLERS: dict[Control, Handler] = {
    Control.FORWARD_CLIENTS: _forward_clients,
    Control.GET_KEPT_CLIENTS: _get_kept_clients,
    Control.CUT_CLIENTS: _cut_clients,
}
