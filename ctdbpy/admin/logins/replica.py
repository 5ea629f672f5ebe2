# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's replica of the logins, and whether it is current.

A node that is inactive or cut off misses commits, and so revocations. An inactive node fetches the logins
from the leader. A node without a quorum cannot know what it has missed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.client.connection import Connection, answer_of
from ctdbpy.client.nodes import Cluster, active, connected
from ctdbpy.client.presence import Unreadable
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.servers.api.api_database import DATABASE, LOGIN_PREFIX, read_local_copy
from ctdbpy.servers.api.subject import EXPORT_LOGINS
from ctdbpy.wire.codecs import U64
from ctdbpy.wire.constants import NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import SEQNUM_KEY, db_id_of

_PEER_TIMEOUT_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Replica:
    """The records of the API's database. is_current: they include every revocation."""

    records: Mapping[bytes, bytes] = field(default_factory=dict, repr=False)
    is_current: bool = False
    #: They are current, and all from this node's own copy.
    is_local: bool = False

    @property
    def seqnum(self) -> int:
        value = self.records.get(SEQNUM_KEY, b"")
        return int(U64.unpack(value)) if len(value) == U64.size else 0


def update_replica(connection: Connection, previous: Replica) -> Replica:
    """Read the newest logins that this node can get. Never waits for a recovery. Raises ClientError."""
    sources = _current_nodes(connection)
    control, db_id = Control.GET_DB_SEQNUM, db_id_of(DATABASE)
    if sources == [connection.pnn]:
        if previous.is_local and connection.try_ask(control, db_id) == previous.seqnum:
            return previous
        return Replica(read_local_copy(connection), is_current=True, is_local=True)
    try:
        local = Replica(read_local_copy(connection))
    except Unreadable:
        local = Replica()  # It is older than any other, so the logins are fetched.
    newest = local if local.seqnum >= previous.seqnum else Replica(previous.records)
    replies = connection.controls(control, db_id, nodes=sources, timeout_s=_PEER_TIMEOUT_S)
    if not sources or len(replies) < len(sources):
        return newest
    seqnums = [answer_of(control, reply) for reply in replies.values() if reply.status == 0]
    # Nodes refuse the control while the database is frozen, and then nothing can be revoked.
    is_unchanged = max(seqnums) == newest.seqnum if seqnums else previous.is_current
    if is_unchanged:
        return replace(newest, is_current=True)
    results, errors = run_on_nodes(connection, sources, EXPORT_LOGINS)
    if errors:
        return newest
    cas = {key: value for key, value in local.records.items() if not key.startswith(LOGIN_PREFIX)}
    fetched = (
        Replica(
            cas | {bytes.fromhex(key): bytes.fromhex(value) for key, value in each.items()}, is_current=True
        )
        for each in results.values()
    )
    return max(fetched, key=lambda each: each.seqnum)


def _current_nodes(connection: Connection) -> list[int]:
    """Nodes of which at least one has the last commit. Empty if that may be on an unreachable node."""
    nodes = [node for node in Cluster(connection).nodes() if not node.flags & NodeFlag.DELETED]
    reachable = connected(nodes)
    # None from upstream's daemon, for which the recovery mode has to be enough.
    leader: int | None = connection.try_ask(Control.GET_LEADER)
    is_normal = connection.control(Control.GET_RECMODE).status == RecoveryMode.NORMAL
    if is_normal and connection.pnn in active(nodes) and leader in (None, *reachable):
        return [connection.pnn]
    if leader is not None and leader in reachable:
        return [leader]
    return reachable if len(reachable) == len(nodes) else []
