# SPDX-License-Identifier: GPL-3.0-or-later
"""The hand-over's records. They are in a persistent database, so they survive a power cut of all nodes.

    role@ROLE               JSON: "pnn" and "server" of the last server, and "v4", its NFSv4 clients
    lock-node               PNN EPOCH
    waiting                 the EPOCH whose clients must not be told to reclaim yet
    client@CLIENT           it holds NFSv3 locks at the lock node; the EPOCH in which it was recorded
    client@CLIENT@SERVER    the same without a lock node, at the public address SERVER; a time
    version-4@PNN           JSON: the NFSv4 clients of all roles of a node

A database of release 0.3 has all but the first. Releases 0.4 and 0.5 read and write them all.
"""

from __future__ import annotations

import json
import time
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach, read_all, read_locked
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import ClientError
from ctdbpy.servers.nfs.handover.core.effects import Commit
from ctdbpy.servers.nfs.handover.core.model import LOCK_NODE, LockNode, Record, Records
from ctdbpy.wire.constants import BROADCAST_CONNECTED, DbFlag
from ctdbpy.wire.srvids import SRVID_NFSD_RANGE

NAME: Final = "ctdb_nfs.tdb"
#: A message to all nodes after each change.
SRVID_CHANGED: Final = SRVID_NFSD_RANGE | 1
#: The limit of each version's clients in a role. Each costs space on all nodes, and work in a failover.
CLIENTS_MAX: Final = 10_000
_TIMEOUT_S: Final = 5.0


def read(socket: Path, *, is_forwarding: bool) -> Records:
    """This node's copy. Raises CtdbpyError."""
    with Connection(socket, timeout_s=_TIMEOUT_S) as daemon:
        database = attach(daemon, NAME, DbFlag.PERSISTENT)
        with read_locked(daemon, database) as tdb:
            return decode(
                {each.key: each.value for each in read_all(database, tdb)}, is_forwarding=is_forwarding
            )


def commit(socket: Path, job: Commit, *, is_forwarding: bool) -> Records:
    """Change the records on all nodes, and return them. Raises CtdbpyError."""
    with Connection(socket, timeout_s=_TIMEOUT_S) as daemon:
        with Transaction(daemon, attach(daemon, NAME, DbFlag.PERSISTENT), limit_s=_TIMEOUT_S) as transaction:
            values = transaction.fetch_all()
            changed = changes(values, job, int(time.time()), is_forwarding=is_forwarding)
            for key, value in changed.items():
                transaction.store(key, value)
        daemon.message(BROADCAST_CONNECTED, SRVID_CHANGED, b"claimed")
    return decode(values | changed, is_forwarding=is_forwarding)


def decode(values: Mapping[bytes, bytes], *, is_forwarding: bool) -> Records:
    """Parse the database. A value that is damaged counts as missing, and so is written again."""
    roles: defaultdict[str, Record] = defaultdict(Record)
    hosts: defaultdict[str, set[str]] = defaultdict(set)
    listed, lock_node = {}, None
    for key, value in values.items():
        kind, _, name = key.decode(errors="replace").partition("@")
        with suppress(ValueError, TypeError, LookupError):
            if kind == "role":
                found = json.loads(value)
                roles[name] = Record(
                    int(found["pnn"]), str(found["server"]), frozenset(map(str, found["v4"]))
                )
            elif kind == "client" and value.isdigit() and ("@" not in name) == is_forwarding:
                host, _, address = name.partition("@")
                hosts[address or LOCK_NODE].add(host)
            elif kind == "version-4" and value.startswith(b"["):
                listed[int(name)] = frozenset(map(str, json.loads(value)))
            elif kind == "lock-node":
                pnn, epoch = value.split()
                lock_node = LockNode(int(pnn), int(epoch), values.get(b"waiting") == epoch)
    for role, v3 in hosts.items():
        roles[role] = replace(roles[role], v3=frozenset(v3))
    placed = Records(roles).v4_clients
    return Records(dict(roles), lock_node, {pnn: v4 - placed for pnn, v4 in listed.items() if v4 - placed})


def changes(
    values: Mapping[bytes, bytes], job: Commit, time_s: int, *, is_forwarding: bool
) -> dict[bytes, bytes]:
    """The values to store for a job. An empty one deletes its record. Raises ClientError."""
    before, found = decode(values, is_forwarding=is_forwarding), {}
    epoch = before.lock_node.epoch if before.lock_node else 0
    if job.lock_node and job.lock_node[0] == before.lock_node:
        lock_node = job.lock_node[1]
        # Clients must never see an epoch twice, even if the database is lost. So epochs follow the clock.
        epoch = max(lock_node.epoch, time_s) if lock_node.is_waiting else lock_node.epoch
        found["lock-node"], found["waiting"] = f"{lock_node.pnn} {epoch}", str(epoch) * lock_node.is_waiting
    roles, nodes = dict(before.roles), set(job.forgotten)
    for role, (old, new) in job.roles.items():
        if old != before.of(role):
            continue
        if max(len(new.v3), len(new.v4)) > CLIENTS_MAX:
            raise ClientError(f"cannot record the NFS clients of {role}: there are more than {CLIENTS_MAX}")
        roles[role] = new
        nodes |= {each.pnn for each in (old, new) if each.v4}
        text = json.dumps({"pnn": new.pnn, "server": new.server, "v4": sorted(new.v4)})
        found[f"role@{role}"] = "" if new == Record() else text
        suffix, stamp = ("", epoch) if role == LOCK_NODE else (f"@{role}", time_s)
        found |= {f"client@{host}{suffix}": str(stamp) * (host in new.v3) for host in old.v3 ^ new.v3}
    for pnn in nodes:
        kept = () if pnn in job.forgotten else before.unplaced.get(pnn, ())
        clients = set(kept).union(*(each.v4 for each in roles.values() if each.pnn == pnn))
        found[f"version-4@{pnn}"] = json.dumps(sorted(clients))
    return {key.encode(): value.encode() for key, value in found.items()}
