# SPDX-License-Identifier: GPL-3.0-or-later
"""The first part of a survey: gives new users and groups their ids, and has all nodes check them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ServiceError
from ctdbpy.services.accounts.model import Group, NextId, User, free_ids
from ctdbpy.services.nas import accounts, entries
from ctdbpy.services.nas.document import Document
from ctdbpy.services.nas.entries import Value
from ctdbpy.services.nas.planning.plan import blaming
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.runtime.node_actions import require_all, run_on_nodes


def plan(
    event: ScriptEvent, connection: Connection, document: Document, changes: Mapping[str, Value | None]
) -> dict[str, Value]:
    """The new accounts with their ids, and the next id. Raises Refused and CtdbpyError."""
    new = {key: e for key, e in changes.items() if isinstance(e, User | Group) and not document.value(key)}
    if not new:
        return {}
    nodes, next_key = active(Cluster(connection).nodes()), entries.key_of(NextId())
    counter = changes.get(next_key) or document.value(next_key) or NextId()
    assert isinstance(counter, NextId)
    unnumbered = [key for key, each in new.items() if not each.id]
    if unnumbered:
        used = require_all(run_on_nodes(connection, nodes, accounts.used_ids)).values()
        ids = free_ids(counter.id, [*(e for own in used for e in own), *((e.id, e.id) for e in new.values())])
        new |= {key: replace(new[key], id=next(ids)) for key in unnumbered}
    answers = run_on_nodes(
        connection, nodes, accounts.check, accounts={key: entries.encode(each) for key, each in new.items()}
    )
    for pnn, found in require_all(answers).items():
        if found:
            account = new[found[0]]
            hint = "" if account.adopted else f"; see 'ctdbctl {account.KIND} adopt --help'"
            with blaming(found[0]):
                raise ServiceError(f"cannot add {account}: node {pnn}: {found[1]}{hint}")
    for key in {entries.key_of(User(name)) for name in accounts.smb_users(event)}.intersection(unnumbered):
        with blaming(key):
            raise ServiceError(
                f"cannot add {new[key]}: Samba still has the password and the SID of an earlier user with "
                "this name; to bring that user back, give the old uid"
            )
    return {**new, next_key: NextId(max(counter.id, *(each.id + 1 for each in new.values())))}
