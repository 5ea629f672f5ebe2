# SPDX-License-Identifier: GPL-3.0-or-later
"""The samples of a node: the jobs that take them, and the node action that reads them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ctdbpy.runtime.declarations import Action, Job, Service, lazy_import

if TYPE_CHECKING:
    from ctdbpy.usage import file_systems, sampler, store
else:
    file_systems, sampler, store = lazy_import("ctdbpy.usage", "file_systems", "sampler", "store")

USAGE_SERVICE: Final = Service(
    "usage", lambda: sampler.run, tolerates_check_errors=True, node_events=("monitor",), order=90
)

TAKE_SAMPLES: Final = Job("usage", lambda: sampler.watch, timeout_s=None)
MEASURE_FILE_SYSTEMS: Final = Job("usage-space", lambda: file_systems.measure, timeout_s=300, interval_s=50)

READ_SAMPLES: Final = Action("usage.read", lambda: store.read_recent, needs_trust=False)
