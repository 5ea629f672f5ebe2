# SPDX-License-Identifier: GPL-3.0-or-later
"""The API's server on a node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.servers.api import api_database, api_server
else:
    api_database, api_server = lazy_import("ctdbpy.servers.api", "api_database", "api_server")

AUDIT_LOG: Final = "/var/log/ctdb/api-audit.log"
#: On a busy host, the server needs this long to load gRPC.
START_TIMEOUT_S: Final = 60.0

API_SERVICE: Final = Service("api", lambda: api_server.run, node_events=("monitor",), order=80)

#: It needs an interval, because a server that starts and dies between two health checks changes no input.
KEEP_API_RUNNING: Final = Job(
    "api-server",
    lambda: api_server.ensure_listening,
    timeout_s=3 * START_TIMEOUT_S,
    interval_s=60,
    inputs=lambda node: api_server.inputs(node),
    retry_s=10,
    retry_max_s=120,
)

EXPORT_LOGINS: Final = Action("api.grants", lambda: api_database.export_logins, needs_trust=False)
LIST_ENDPOINTS: Final = Action("api_server.endpoints", lambda: api_server.endpoints, needs_trust=False)
