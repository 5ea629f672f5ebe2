# SPDX-License-Identifier: GPL-3.0-or-later
"""The record engine, as the core sees it. All calls are synchronous.

The engine handles databases, ownership of records, srvids and counters. It decides nothing about the cluster.
The simulator uses the same compiled engine, so `Node.step` still depends on its inputs alone. No method here
waits for a lock or for the disk, except `attach`, which opens one file.
"""

from __future__ import annotations

from typing import Protocol


class RecordLocked(Exception):
    """The chain lock of the record is held. Retry soon."""


class RecordEngine(Protocol):
    """What the core tells the record engine, and asks it."""

    # -- the cluster, as the core has decided ----------------------------------

    def set_map(self, generation: int, lmasters: tuple[int, ...], has_ranges: bool) -> None:
        """Use this vnnmap from now on. Drop calls of other generations, and repeat clients' waiting calls.

        has_ranges: the lmaster of a range of keys is the node that uses it first (docs/decisions/033).
        """

    def assign_ranges(self, numbers: bytes, pnn: int) -> bytes:
        """Give those ranges that have no lmaster to node `pnn`, or to this one if that is not in the map.

        Returns pairs of a range and its lmaster. All numbers are u32. Raises ProtocolError.
        """

    def learn_ranges(self, pairs: bytes) -> None:
        """Note what `assign_ranges` has returned on other nodes. Raises ProtocolError."""

    def set_nodes(self, flags: tuple[int, ...]) -> None:
        """Flags of each configured node, by pnn: for broadcasts, and to refuse calls while inactive."""

    def set_remote_peers(self, pnns: tuple[int, ...]) -> None:
        """These nodes are at another site. Only the lmaster of a record asks them for it."""

    def set_process_known(self, pnn: int, question: bytes, is_known: bool) -> None:
        """Whether CHECK_PID_SRVID with this data is answered with "exists" in place of this remote node."""

    def commit_arrived(self, key: bytes) -> None:
        """Call this once for each `CommitNotice`. Until then the record with this key does not move here."""

    def shut_out(self, pnns: tuple[int, ...]) -> None:
        """Stop moving records to and from these nodes. This replaces the previous list."""

    def pop_remote_keys(self, db_id: int) -> list[bytes] | None:
        """Return and forget the keys of this lmaster's records that remote nodes have.

        None if the file has to be searched: they are too many, it was restored, or it has read-only copies.
        """

    def reclaim(self, db_id: int, key: bytes) -> bool:
        """As lmaster, become the dmaster of a record that a shut-out node has. False: try again."""

    def repeat_calls(self) -> None:
        """Start all calls again that wait for other nodes."""

    def reset_peer_state(self) -> None:
        """Forget all packets of other nodes and all delegations, as in a new generation."""

    def set_tunables(self, values: tuple[tuple[str, int], ...]) -> None:
        """Tunables by name. The engine ignores those that it does not know."""

    def set_recovery(self, active: bool) -> None:
        """While this is active, no call is executed and clients' calls wait.

        It ends before the node's recovery mode does, when the first database is thawed (`records.serving`).
        """

    # -- databases ---------------------------------------------------------------

    def attach(self, db_id: int, name: str, flags: int) -> bool:
        """Open the file of a database. Returns whether it is empty. flags: `DbFlag`. Raises StoreError."""

    def detach(self, db_id: int) -> None:
        """Close a database and drop the calls that wait for it."""

    def path(self, db_id: int) -> str:
        """The path at which clients open the file."""

    def open_flags(self, db_id: int) -> int:
        """The flags with which clients have to open the file with libtdb (DB_OPEN_FLAGS)."""

    def set_db_flags(self, db_id: int, flags: int) -> None:
        """Enable sticky records or read-only copies (`DbFlag`).

        Raises StoreError if a file cannot be opened.
        """

    def set_db_generation(self, db_id: int, generation: int) -> None:
        """The database has taken part in the recovery of this generation."""

    def set_frozen(self, db_id: int, frozen: bool) -> None:
        """While a database is frozen, no call reads or changes it.

        After the thaw, waiting calls are repeated.
        """

    def fetch(self, db_id: int, key: bytes) -> bytes | None:
        """The stored record with its header, or None. Raises RecordLocked if its chain is locked."""

    def set_push_targets(self, pnns: tuple[int, ...], older: tuple[int, ...]) -> None:
        """Set the other nodes that a push waits for. `older`: those that do not know PUSH_RECORD_STORE."""

    def has_pushes(self, db_id: int) -> bool:
        """True if this node has sent or stored a pushed record of this database since it started."""

    def tdb_seqnum(self, db_id: int) -> int:
        """The number of changes to the file, as counted by libtdb."""

    def enable_seqnum(self, db_id: int) -> None:
        """Make libtdb count changes (ENABLE_SEQNUM)."""

    def bump_seqnum(self, db_id: int) -> None:
        """Add one to libtdb's number of changes, without waiting (UPDATE_SEQNUM)."""

    # -- vacuuming ---------------------------------------------------------------

    def schedule_deletion(self, db_id: int, header: bytes, key: bytes) -> None:
        """Queue an empty record for deletion. header: the 24 bytes that it must still have then."""

    def lmaster_of(self, db_id: int, key: bytes) -> int:
        """The lmaster of a key; -1 if the map is empty, or this node does not know the key's range."""

    def find_lmaster(self, db_id: int, key: bytes) -> None:
        """Ask for the lmaster of a key's range. It is known a round trip later."""

    def count_deletions(self, db_id: int) -> int:
        """The number of records that are queued for deletion."""

    def pop_deletions(self, db_id: int, limit: int) -> list[tuple[bytes, bytes]]:
        """Remove up to `limit` records from the queue and return them as (key, header)."""

    def delete_if_unchanged(self, db_id: int, key: bytes, header: bytes) -> bool:
        """Delete an empty record if this node owns it, it still has this header and it is not locked.

        Returns True if it was deleted.
        """

    def try_delete(self, db_id: int, key: bytes, rsn: int, keeps_header: bool) -> bool:
        """Delete this node's stale copy of a record, because the record's lmaster asks (TRY_DELETE_RECORDS).

        Returns True if there is no copy (any more). Returns False, and does nothing, if the chain is locked,
        the copy has a higher rsn or read-only flags, or this node is its dmaster.
        keeps_header: delete only the data (TRY_EMPTY_RECORDS).
        """

    def vacuum_fetch(self, db_id: int, key: bytes) -> None:
        """Have an empty record of another node migrate here, although no client waits for it.

        Sends a NULL call with IMMEDIATE_MIGRATION and VACUUM_MIGRATION. Does nothing if this node has no
        copy, or owns the record already. When the record arrives empty, it is queued for deletion. If
        it has data again, its owner keeps it.
        """

    def count_fetches(self, db_id: int) -> int:
        """The number of calls of `vacuum_fetch` that have no answer yet."""

    def note_vacuum(self, db_id: int, duration_s: float) -> None:
        """Count a finished vacuum run of this database."""

    def revoked(self, db_id: int, key: bytes, succeeded: bool) -> None:
        """Answer to `inputs.RevokeRequested`. succeeded: all read-only copies are revoked."""

    # -- links -----------------------------------------------------------------------

    def packets_from(self, pnn: int) -> int:
        """Number of packets from a node on its current link. A node is silent while this does not change."""

    # -- clients and messages ------------------------------------------------------

    def register_srvid(self, client_id: int, srvid: int) -> None:
        """Deliver messages for this srvid to the client, too.

        Each registration has to be removed separately.
        """

    def deregister_srvid(self, client_id: int, srvid: int) -> bool:
        """End one registration. Returns False if there was none."""

    def has_srvid(self, client_id: int, srvid: int) -> bool:
        """True if this client has registered the srvid."""

    def set_observer(self, client_id: int) -> None:
        """From now on, this client's reads leave the records with their owners."""

    def defer_calls(self, client_id: int) -> None:
        """Queue the client's new calls for records, until `resume_calls`."""

    def resume_calls(self, client_id: int) -> None:
        """Execute the deferred calls of a client, which may be gone."""

    def awaits_call(self, client_id: int) -> bool:
        """True if the client waits for a call that is not deferred."""

    def register_tunnel(self, client_id: int, tunnel_id: int) -> bool:
        """Deliver packets of this tunnel to the client. Returns False if another client has the tunnel."""

    def deregister_tunnel(self, client_id: int, tunnel_id: int) -> bool:
        """Stop that. Returns False if this client did not have the tunnel."""

    # -- traverses -------------------------------------------------------------------

    def open_traverse(self, traverse_id: int, client_id: int, srvid: int, reqid: int) -> None:
        """Send this traverse's records to the client as messages, those of other nodes included."""

    def close_traverse(self, traverse_id: int, finish: bool) -> None:
        """End a traverse. finish: send the client the empty record that marks the end."""

    def forward_traverse(self, traverse_id: int, part: bytes) -> None:
        """Send a traverse's client records that a local worker has read (back-to-back rec_data)."""

    def send_traverse(self, pnn: int, traverse_id: int, part: bytes, last: bool) -> None:
        """Send records to the node that asked for a traverse (TRAVERSE_DATA). last: add the end marker."""

    # -- counters ---------------------------------------------------------------------

    def counters(self) -> dict[str, int]:
        """Counters of packets and calls, by their names in upstream's statistics."""

    def latencies(self) -> dict[str, tuple[int, float, float, float]]:
        """(number, min, max, total) in seconds, for `call` and `lock`."""

    def buckets(self) -> dict[str, tuple[int, ...]]:
        """Sixteen counters each, for `hop_count` and `locks`."""

    def db_counters(self, db_id: int) -> dict[str, int]:
        """Counters of one database: locks and read-only delegations."""

    def db_latencies(self, db_id: int) -> dict[str, tuple[int, float, float, float]]:
        """(number, min, max, total) in seconds for one database, for `lock` and `vacuum`."""

    def db_buckets(self, db_id: int) -> dict[str, tuple[int, ...]]:
        """Sixteen counters each for one database, for `hop_count` and `locks`."""

    def hot_keys(self, db_id: int) -> list[tuple[int, bytes]]:
        """(migrations, key) of the records that moved between nodes most often, the highest number last."""

    def reset_counters(self) -> None:
        """Set all counters, latencies, buckets and hot keys to zero."""
