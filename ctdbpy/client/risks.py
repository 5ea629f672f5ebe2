# SPDX-License-Identifier: GPL-3.0-or-later
"""Reports standing risks to this node's daemon, and reads those of all nodes from it.

The functions raise ClientError. Between an upgrade of the package and the restart, the daemon may be of 0.5
or 0.4, and keep no risks. They then use the files of those releases.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace

from ctdbpy.client import mutes
from ctdbpy.client.connection import Connection
from ctdbpy.client.quorum import profiles_of
from ctdbpy.conditions import encoding
from ctdbpy.conditions.condition import Condition, Level, Risk
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.constants import UNKNOWN_PNN
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import NodeRisks, ReasonReport
from ctdbpy.wire.profiles import RISK_REPORTS, Profile
from ctdbpy.wire.srvids import SRVID_RISKS


def report_risks(connection: Connection, pnn: int, risks: Iterable[Condition]) -> None:
    """Replace a node's risks. The daemon tells the other nodes those of its own node."""
    if connection.pnn not in nodes_with_reports(profiles_of(connection)):
        mutes.store_list(connection, f"node.{pnn:d}", encode_for_older(risks))
        return
    connection.message(connection.pnn, SRVID_RISKS, NodeRisks.of(pnn, risks).pack())
    # The daemon has sent them on when it answers this.
    connection.control(Control.PING)


def read_risks(connection: Connection) -> dict[int, list[Condition]]:
    """By pnn, the risks of the nodes that have any."""
    report = connection.try_ask(Control.GET_REASONS, UNKNOWN_PNN) or ReasonReport()
    return risks_in(connection, report, profiles_of(connection))


def risks_in(
    connection: Connection, report: ReasonReport, profiles: Mapping[int, Profile]
) -> dict[int, list[Condition]]:
    """As `read_risks`, for a caller that has asked the daemon already."""
    if connection.pnn not in nodes_with_reports(profiles):
        return {pnn: found for pnn in profiles if (found := _read_older_file(connection, pnn))}
    # A node that has gone back to ctdbd has no profile, and no longer updates its risks.
    return {each.pnn: each.conditions() for each in report.risks if each.pnn in profiles}


def nodes_with_reports(profiles: Mapping[int, Profile]) -> set[int]:
    """The nodes whose daemons keep risks, and send them to each other."""
    return {pnn for pnn, each in profiles.items() if RISK_REPORTS in each.features}


def encode_for_older(risks: Iterable[Condition]) -> list[str]:
    """Risks for 0.5 and 0.4. They go by the level of an unknown code, and a possible risk must not count."""
    return [
        encoding.encode(replace(each, level=Level.OK) if each.code.risk is Risk.POSSIBLE else each)
        for each in risks
    ]


def _read_older_file(connection: Connection, pnn: int) -> list[Condition]:
    with suppress(ProtocolError):
        return list(map(encoding.decode, mutes.read_list(connection, f"node.{pnn:d}")))
    return []
