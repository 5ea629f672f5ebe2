# SPDX-License-Identifier: GPL-3.0-or-later
"""Plans which node serves which public address, with a reason for each.

Call `allocate(addresses, rules)`. The algorithms are upstream's, and without `Rules.owners` so are their
results.

Source: docs/reference 7.17; docs/allocation.md.
"""

from ctdbpy.core.failover.allocation.plans import AllocationPlan, PlannedAddress, allocate, allocate_in_slices
from ctdbpy.core.failover.allocation.tables import AddressState, Algorithm, Rules

__all__ = [
    "AddressState",
    "Algorithm",
    "AllocationPlan",
    "PlannedAddress",
    "Rules",
    "allocate",
    "allocate_in_slices",
]
