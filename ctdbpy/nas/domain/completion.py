# SPDX-License-Identifier: GPL-3.0-or-later
"""Ends a join or a leave, also if its command has died.

While a command changes the membership, the record is incomplete, and names that command's process. A join
has succeeded if the nodes have accepted its change of the document, which starts winbindd. A leave always
goes on to its end.
"""

from __future__ import annotations

from ctdbpy.client.nodes import Cluster, active, process_exists
from ctdbpy.nas import store
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.comparison import compare_entries
from ctdbpy.nas.entries import WINBIND, Service
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.servers.domain import membership, settings
from ctdbpy.servers.domain.membership import Membership
from ctdbpy.servers.domain.subject import FOLLOW_MEMBERSHIP

_KEY = Service(WINBIND).key


def finish(node: Node, *, own: list[int] | None = None) -> Membership | None:
    """Complete or delete an incomplete record, unless its command or the nodes are still at work.

    own: the caller's node and pid, if it is that command. Returns the record as it is afterwards.
    """
    record = membership.read(node)
    if record is None or record["is_complete"] or "process" not in record:
        return record
    with store.connect(node) as connection:
        if record["process"] != own and process_exists(connection, *record["process"]):
            return record
        document = store.read(node)
        entry = document.entries.get(_KEY)
        if "after_revision" in record and entry and entry.revision > record["after_revision"]:
            if not entry.is_settled:
                return record
            if not any(
                _KEY in each.keys and each.revision > record["after_revision"] for each in document.failures
            ):
                complete = membership.completed(record)
                membership.replace(node, record, complete)
                trail.record(node, compare_entries({}, as_entries(complete)))
                return complete
        settings.store(record, is_member=False)
        if "after_revision" not in record and entry:
            with store.transaction(node) as document:
                document.propose({_KEY: None})
        membership.replace(node, record, None)
        if "after_revision" not in record:  # A join that has failed has changed nothing.
            trail.record(node, compare_entries(as_entries(record), {}))
        run_on_nodes(connection, active(Cluster(connection).nodes()), FOLLOW_MEMBERSHIP)
    return None


def as_entries(record: Membership) -> dict[str, dict[str, object]]:
    """The membership as the audit trail shows it."""
    fields: dict[str, object] = {
        "name": record["name"],
        "workgroup": record["workgroup"],
        "dns_servers": record["dns_servers"] or None,
        "registers_dns": record["registers_dns"],
    }
    return {f"domain/{record['realm']}": fields}
