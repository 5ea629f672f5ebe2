# SPDX-License-Identifier: GPL-3.0-or-later
"""Predicts what GlusterFS loses if the hosts of some nodes go down, and their bricks with them."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.servers.storage import bricks
from ctdbpy.servers.storage.bricks import Report
from ctdbpy.servers.storage.subject import INSPECT_BRICKS
from ctdbpy.wire.controls import Control

_TIMEOUT_S: Final = bricks.TIMEOUT_S + 5


def collect(connection: Connection, pnns: Collection[int]) -> dict[int, Report]:
    """Ask these nodes. Older releases refuse, and are left out. Raises ClientError."""
    request = json.dumps({"action": INSPECT_BRICKS.name, "arguments": {}})
    replies = connection.controls(Control.RUN_ACTION, request, nodes=pnns, timeout_s=_TIMEOUT_S)
    reports = {pnn: Report(subvolumes=[], error="it does not answer") for pnn in pnns if pnn not in replies}
    return reports | {pnn: json.loads(reply.data) for pnn, reply in replies.items() if reply.status == 0}


def dangers(reports: Mapping[int, Report]) -> list[tuple[str, str]]:
    """What is lost without the hosts of these reports, as (cause, text)."""
    return [("storage", text) for text in dict.fromkeys(_losses(reports))]


def _losses(reports: Mapping[int, Report]) -> Iterator[str]:
    for pnn, report in sorted(reports.items()):
        if report["error"]:
            yield f"the effect on bricks of node {pnn} is unknown: {report['error']}"
    subvolumes = [each for report in reports.values() for each in report["subvolumes"]]
    leaving = {brick for each in subvolumes for brick in each["own"]}
    for each in subvolumes:
        if leaving.isdisjoint(each["online"]):
            continue
        left, name = set(each["online"]) - leaving, f"GlusterFS volume '{each['volume']}'"
        if len(left) < each["needed"] - (each["tie_breaker"] in left):
            counts = f"{len(left)} of {len(each['bricks'])} bricks left, {each['needed']} needed"
            offline = "".join(
                f", {brick} is offline" for brick in each["bricks"] if brick not in each["online"]
            )
            yield f"{name} fails if the host goes down ({counts}{offline})"
        elif each["unhealed"]:
            yield f"{name} has files to heal, and the host may have their only good copy"
