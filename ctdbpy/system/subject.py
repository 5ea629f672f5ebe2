# SPDX-License-Identifier: GPL-3.0-or-later
"""The host: the checks of its resources and database files, its names, and its settings."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.system import database, host, resources, settings
else:
    database, host, resources, settings = lazy_import(
        "ctdbpy.system", "database", "host", "resources", "settings"
    )


DATABASE_SERVICE: Final = Service("database", lambda: database.run, node_events=("init",), order=10)
RESOURCES_SERVICE: Final = Service("system", lambda: resources.run, tolerates_check_errors=True)

READ_NAMES: Final = Action("host.names", lambda: host.names_and_addresses, needs_trust=False)
LIST_INTERFACES: Final = Action("host.interfaces", lambda: host.interfaces, needs_trust=False)
READ_CLUSTER_FILE: Final = Action("host.cluster-file", lambda: host.read_cluster_file)
RETIRE_HOST: Final = Action("host.retire", lambda: host.retire)
SET_VALUE: Final = Action("settings.set", lambda: settings.set_value)
SET_UNPRIVILEGED_VALUE: Final = Action(
    "settings.set-unprivileged", lambda: settings.set_unprivileged_value, needs_trust=False
)
UNSET_VALUE: Final = Action("settings.unset", lambda: settings.unset_value)
UNSET_UNPRIVILEGED_VALUE: Final = Action(
    "settings.unset-unprivileged", lambda: settings.unset_unprivileged_value, needs_trust=False
)
