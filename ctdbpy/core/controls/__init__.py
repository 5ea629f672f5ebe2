# SPDX-License-Identifier: GPL-3.0-or-later
"""The handler of every control, in one table: `TABLE`.

A handler gets the core's `Components`, the request, and the request's decoded value. It returns
the reply, or a procedure that returns it later.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ctdbpy.core.controls import (
    addresses,
    clients,
    cluster,
    databases,
    diagnostics,
    directories,
    extensions,
    forwarding,
    freezes,
    histories,
    nodes,
    sites,
    traverses,
    tunables,
)
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.wire.controls import Control

TABLE: Final[Mapping[Control, Handler]] = MappingProxyType(
    {
        **addresses.HANDLERS,
        **clients.HANDLERS,
        **cluster.HANDLERS,
        **databases.HANDLERS,
        **diagnostics.HANDLERS,
        **directories.HANDLERS,
        **forwarding.HANDLERS,
        **freezes.HANDLERS,
        **histories.HANDLERS,
        **nodes.HANDLERS,
        **sites.HANDLERS,
        **extensions.HANDLERS,
        **traverses.HANDLERS,
        **tunables.HANDLERS,
    }
)

#: Controls whose data is not decoded. It may be megabytes of records, which only a worker reads.
UNDECODED: Final = frozenset(
    {Control.TRANS3_COMMIT, Control.COMMIT_HERE, Control.UPDATE_RECORD, Control.TRAVERSE_DATA}
)

#: Frequent controls that change nothing that other components depend on. The node skips `reconcile` after
#: them.
QUIET: Final = frozenset(
    {
        Control.CHECK_PID_SRVID,
        Control.DEREGISTER_SRVID,
        Control.GETDBPATH,
        Control.GETVNNMAP,
        Control.GET_CAPABILITIES,
        Control.GET_DBMAP,
        Control.GET_DBNAME,
        Control.GET_NODEMAP,
        Control.GET_PID,
        Control.GET_PNN,
        Control.GET_RECMODE,
        Control.GET_RUNSTATE,
        Control.GET_TUNABLE,
        Control.PING,
        Control.REGISTER_SRVID,
        Control.SCHEDULE_FOR_DELETION,
        Control.UPTIME,
    }
)
#: The further controls of a login. They are quiet while the node serves, except for the lists of connections.
LOGIN: Final = frozenset(
    {Control.GET_PUBLIC_IPS, Control.TCP_ADD, Control.TCP_CLIENT, Control.TCP_CLIENT_DISCONNECTED}
)
