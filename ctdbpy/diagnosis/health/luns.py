# SPDX-License-Identifier: GPL-3.0-or-later
"""Why a LUN is not served, according to the node that has its address."""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Cause, Level
from ctdbpy.diagnosis.health.services import ISCSI, services_of
from ctdbpy.diagnosis.health.verdict import HealthVerdict, Snapshot, why_unserved
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.extensions import TROUBLE

_OF_ALL_LUNS: Final = (codes.DIRECTORY_HANGS, codes.SERVICE_DISABLED)


def server_of(snapshot: Snapshot, address: str) -> int | None:
    """The node that serves the targets at an address. A single server also has its own addresses."""
    return snapshot.addresses.get(address, snapshot.pnn)


def why_not_served(snapshot: Snapshot, verdict: HealthVerdict, target: str, file: str, address: str) -> str:
    """What keeps initiators from using a LUN; "" if nothing is known."""
    if verdict.outage and verdict.outage.cause is Cause.NO_SERVICE:
        return verdict.outage.text
    pnn = server_of(snapshot, address)
    if pnn is None:
        return f"no node serves {address}: {why_unserved(snapshot, address)[0]}"
    reported = snapshot.reported(pnn, TROUBLE)
    for each in reported:
        if each.code == codes.LUN_NOT_SERVED and each.fact("file") == file:
            return each.fact("error")
        if each.code == codes.TARGET_ADDRESS_UNKNOWN and each.fact("target") == target:
            return each.text
    # These stop the check of all LUNs.
    faults = [each for each in reported if each.level is Level.ERROR and each.code in _OF_ALL_LUNS]
    if snapshot.flags(pnn) & NodeFlag.UNHEALTHY and (reason := snapshot.reason(pnn, NodeFlag.UNHEALTHY)):
        faults.append(reason)
    return next((f"node {pnn}: {each}" for each in faults if services_of(each) == (ISCSI,)), "")
