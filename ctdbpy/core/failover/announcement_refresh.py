# SPDX-License-Identifier: GPL-3.0-or-later
"""Repeats the announcements of this node's addresses.

The first ones are lost if a port or a switch passes nothing for three seconds. A router then sends to the
previous node for hours, and a Linux client for as long as it keeps retransmitting.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.failover.addresses import LocalAddresses
from ctdbpy.core.procedures import Runner
from ctdbpy.policy import rules

INTERVAL_S: Final = rules.RESTORE_NETWORK.limits["interval_s"]
#: An address is announced in each of its first rounds here, and then in one of so many.
FIRST_ROUNDS: Final = 12
LATER_ROUNDS: Final = rules.RESTORE_NETWORK.limits["later_interval_s"] // INTERVAL_S


async def refresh_announcements(runner: Runner, addresses: LocalAddresses) -> None:
    table = addresses.table
    rounds: dict[str, int] = {}
    while True:
        await runner.sleep(INTERVAL_S)
        served = [each for each in table.local.values() if each.is_assigned and not each.is_releasing]
        rounds = {each.address: rounds.get(each.address, -1) + 1 for each in served}
        for entry in () if table.is_silent else served:
            # In round 0, a new announcement could replace the first one, which has the tickles.
            if (count := rounds[entry.address]) and (count <= FIRST_ROUNDS or count % LATER_ROUNDS == 0):
                addresses.operations.announce(entry, ())
