# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans which node serves which public address, with a reason for each.

`allocate(addresses, rules)` is a sliced calculation (see `failover.slices`). The algorithms are upstream's,
and without `Rules.owners` so are their results.

Source: docs/reference 7.17; docs/internals/allocation.md.
"""

from ctdbpy.core.failover.allocation.plans import AllocationPlan, PlannedAddress, allocate
from ctdbpy.core.failover.allocation.tables import AddressState, Algorithm, Rules

__all__ = [
    "AddressState",
    "Algorithm",
    "AllocationPlan",
    "PlannedAddress",
    "Rules",
    "allocate",
]
