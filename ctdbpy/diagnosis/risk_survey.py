# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs `config check` for this node, and reports the findings that are standing risks to its daemon."""

from __future__ import annotations

import os
import time
from collections.abc import Collection
from datetime import UTC, datetime
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.presence import Unreadable
from ctdbpy.client.quorum import profiles_of
from ctdbpy.client.risks import encode_for_older, nodes_with_reports, read_risks, report_risks
from ctdbpy.conditions import codes, encoding
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.paths import Paths
from ctdbpy.diagnosis import risks
from ctdbpy.diagnosis.configuration.check import check_configuration
from ctdbpy.diagnosis.configuration.comparison import find_pending_restart
from ctdbpy.diagnosis.subject import EXCHANGE_RISKS, FIND_RISKS
from ctdbpy.errors import CtdbpyError
from ctdbpy.nas import store
from ctdbpy.nas.entries import Export
from ctdbpy.runtime.declarations import Outcome
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers import stored_needs
from ctdbpy.servers.api.api_database import read_local_copy
from ctdbpy.servers.nfs import default_acls, file_handles
from ctdbpy.servers.smb import agreement, configuration_cache
from ctdbpy.servers.storage import location_agreement
from ctdbpy.wire.constants import NodeFlag

_NICE: Final = 10
#: A code names at most so many subjects.
_SUBJECTS_MAX: Final = 20
#: These appear during each change that goes from node to node. So they count only if they last.
_BETWEEN_NODES: Final = (codes.SCRIPT_NOT_EVERYWHERE, codes.SETTINGS_DIFFER)
#: By the words of each such finding, when a survey first had it.
_DIFFERENT_SINCE_S: Final = StateFile("risks/differences", dict[str, float])


def select_risks(found: Collection[Condition], earlier: Collection[Condition]) -> list[Condition]:
    """The risks among findings. A check that has failed proves no repair, so the earlier ones then stay."""
    selected = [each for each in found if each.code.risk]
    if failures := [each for each in found if each.code == codes.CHECK_FAILED]:
        selected += [codes.RISKS_NOT_CHECKED(error=failures[0]), *earlier]
    by_code: dict[str, dict[str, Condition]] = {}
    for each in selected:
        by_code.setdefault(each.code.name, {}).setdefault(each.subject, each)
    return [each for subjects in by_code.values() for each in list(subjects.values())[:_SUBJECTS_MAX]]


def survey(node: Node) -> Outcome:
    """Find this node's risks, and report them."""
    os.nice(_NICE)
    with risks.connect(node) as connection:
        found = select_risks(_find(node, connection), read_risks(connection).get(connection.pnn, ()))
        lasting = _without_new_differences(node, found)
        report_risks(connection, connection.pnn, lasting)
        is_told = _exchange_with_older_nodes(connection, lasting)
    may_pass = any(each.code in (*_BETWEEN_NODES, codes.RISKS_NOT_CHECKED) for each in found)
    return Outcome(needs_retry=may_pass or not is_told)


def _without_new_differences(node: Node, found: list[Condition]) -> list[Condition]:
    now_s = time.monotonic()
    known = _DIFFERENT_SINCE_S.read(node) or {}
    since_s = {each.text: known.get(each.text, now_s) for each in found if each.code in _BETWEEN_NODES}
    if since_s != known:
        _DIFFERENT_SINCE_S.write(node, since_s)
    new = [text for text, at_s in since_s.items() if now_s - at_s < FIND_RISKS.retry_s]
    return [each for each in found if each.text not in new]


def _find(node: Node, connection: Connection) -> list[Condition]:
    try:
        risks.copy_mutes(node)
        if not node.is_enabled("50.samba"):
            agreement.withdraw(node)  # A disabled script gets no event in which it could do that.
        findings = check_configuration(
            Paths.from_environment(node.environ), None, lambda: risks.connect(node)
        )
        # The status has what the nodes' health checks report.
        found = [each.condition for each in findings if not each.reporters]
        found += location_agreement.check(connection, _served_directories(node))
        exports = store.last_applied(node).values(Export)
        found += default_acls.find_risks(node, [each.path for each in exports])
        found += file_handles.find_risks(node, connection)
        found += _find_expiring(connection)
        found += find_pending_restart(connection)
    except CtdbpyError as error:
        return [codes.CHECK_FAILED(error=error)]
    return found


def _find_expiring(connection: Connection) -> list[Condition]:
    try:
        records = read_local_copy(connection)
    except Unreadable as error:
        return [codes.CHECK_FAILED(error=error)]
    if not records:
        return []
    from ctdbpy.servers.api import expiry

    return list(expiry.find_expiring(records, expiry.site_certificates(), datetime.now(UTC)))


def _served_directories(node: Node) -> set[str]:
    directories: set[str] = set()
    if any(map(node.is_enabled, ("50.samba", "60.nfs", "70.iscsi"))):
        directories.update(stored_needs.read(node).directories)
    samba = configuration_cache.load(node) if node.is_enabled("50.samba") else None
    if samba is not None:
        directories.update(each.directory for each in samba.shares())
    return directories


def _exchange_with_older_nodes(connection: Connection, found: list[Condition]) -> bool:
    """Exchange risks by a node action where a daemon of 0.5 or 0.4 is at either end.

    Returns whether all such nodes have them.
    """
    nodes = Cluster(connection).nodes()
    others = {each.pnn for each in nodes if not each.flags & NodeFlag.DELETED} - {connection.pnn}
    with_reports = nodes_with_reports(profiles_of(connection))
    if connection.pnn in with_reports:
        others -= with_reports
    if not others:
        return True
    before = read_risks(connection)
    replies, _errors = run_on_nodes(
        connection,
        sorted(others.intersection(connected(nodes))),
        EXCHANGE_RISKS,
        pnn=connection.pnn,
        risks=encode_for_older(found),
    )
    after = read_risks(connection)
    for pnn, theirs in replies.items():
        if after.get(pnn) == before.get(pnn):  # Otherwise that node has sent newer ones meanwhile.
            report_risks(connection, pnn, map(encoding.decode, theirs))
    return replies.keys() == others
