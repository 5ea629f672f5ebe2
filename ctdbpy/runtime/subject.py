# SPDX-License-Identifier: GPL-3.0-or-later
"""What the runtime itself offers: 00.ctdb's events, shell functions, restarts, and enabling a script."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.runtime import functions, node_events, script_setup, supervisor
else:
    functions, node_events, script_setup, supervisor = lazy_import(
        "ctdbpy.runtime", "functions", "node_events", "script_setup", "supervisor"
    )


NODE_SERVICE: Final = Service("node", lambda: node_events.run)
FUNCTIONS_SERVICE: Final = Service("functions", lambda: functions.run)
UNITS_SERVICE: Final = Service(
    "units",
    lambda: script_setup.keep_units_disabled,
    tolerates_check_errors=True,
    node_events=("monitor",),
    order=90,
)

#: Its argument is the server's script.
RESTART_SERVER: Final = Job("service-ended", lambda: supervisor.run_exit_event, timeout_s=300)

ENABLE_SCRIPT: Final = Action("script.enable", lambda: script_setup.enable)
DISABLE_SCRIPT: Final = Action("script.disable", lambda: script_setup.disable)
