# SPDX-License-Identifier: GPL-3.0-or-later
"""Records the NFSv3 clients that hold locks, and notifies them when their locks are lost."""

from __future__ import annotations

import ipaddress
import os
import socket
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.nfs import grace_requests
from ctdbpy.services.nfs.local_state import is_forwarding, state_dir
from ctdbpy.services.nfs.locking import nsm
from ctdbpy.services.nfs.servers.base import NfsServer
from ctdbpy.services.nfs.shared_state import RECORD_EXPIRY_S, LockingClient, SharedState
from ctdbpy.services.runtime import addresses, checks, commands, state
from ctdbpy.services.runtime.event import ScriptEvent

#: How long an event waits for clients' answers. A separate process then retries the unanswered ones.
_NOTIFY_TIMEOUT_S: Final = 1.5
#: The status monitor serves no other client while it waits for this.
_RECORD_TIMEOUT_S: Final = 5.0


def record_client(event: ScriptEvent, name: str) -> None:
    """Record a client before it gets its first lock, so that it is notified if this node fails.

    If the cluster's database cannot be written now, the client is saved on this node, and the next `monitor`
    event writes it to the database.
    """
    client = _resolve(name)
    try:
        with SharedState(event, timeout_s=_RECORD_TIMEOUT_S) as shared:
            shared.record_holders(_holders(event, shared, [client]))
    except CtdbpyError as error:
        (_pending_dir(event) / client).touch()
        raise ServiceError(f"cannot record that '{client}' holds locks, will try again: {error}") from None


def record_monitored(event: ScriptEvent, shared: SharedState, monitored: dict[str, float]) -> None:
    """Record clients that rpc.statd monitors, unless they are recorded. monitored: name -> since when.

    A client that came during the lock node's current epoch has already reclaimed its locks. Its record is
    renewed, so that it is not asked to reclaim them again.
    """
    epoch = shared.epoch()
    missing = []
    for name, since_s in monitored.items():
        try:
            client = _resolve(name)
        except ServiceError:
            continue  # `monitor` reports the name, and the other clients must not wait.
        for holder in _holders(event, shared, [client]):
            recorded_epoch = shared.recorded_epoch(holder)
            if recorded_epoch is None or (not holder.server and recorded_epoch < epoch <= since_s):
                missing.append(holder)
    if missing:
        shared.record_holders(missing)


def record_pending(event: ScriptEvent, server: NfsServer, shared: SharedState) -> None:
    """Record the clients that only this node knows.

    These are clients that could not be recorded earlier, and monitored clients without a record for an
    address that has come since.
    """
    pending = os.listdir(_pending_dir(event))
    keys = {holder.key for holder in shared.holders()}
    monitored = _holders(event, shared, _monitored_addresses(event, server))
    missing = _holders(event, shared, pending) + [each for each in monitored if each.key not in keys]
    if missing:
        shared.record_holders(missing)
    for client in pending:
        (_pending_dir(event) / client).unlink(missing_ok=True)


def expire_absent_nodes(event: ScriptEvent, shared: SharedState) -> None:
    """Delete the NFSv4 clients of nodes that were inactive for RECORD_EXPIRY_S.

    They have reclaimed their locks elsewhere.
    """
    absent = {pnn for pnn, clients in shared.v4_clients().items() if clients}
    absent -= {member.pnn for member in shared.members() if member.is_active}
    file = event.state_dir("60.nfs") / "nodes-away"
    before = state.read_dict(file)
    now_s = time.time()
    since = {str(pnn): before.get(str(pnn), now_s) for pnn in absent}
    for pnn in absent:
        if now_s - since[str(pnn)] > RECORD_EXPIRY_S:
            shared.record_v4_clients(pnn, [])
    state.write(file, since)


def known_clients(event: ScriptEvent, shared: SharedState) -> list[str]:
    """Every client that is recorded in the database or pending on this node."""
    return sorted({holder.client for holder in shared.holders()} | set(os.listdir(_pending_dir(event))))


def release_locks(event: ScriptEvent, server: NfsServer, address: str) -> None:
    """Release the locks held at an address that leaves this node: the address's next node grants them."""
    with SharedState(event) as shared:
        clients = {holder.client for holder in shared.holders() if holder.server == address}
    if clients:
        server.drop_locks(sorted(clients))


def notify_after_move(event: ScriptEvent, server: NfsServer) -> None:
    """If addresses have moved and there is no lock node, notify this node's clients to reclaim their locks.

    Deferred while the file system still holds the locks of an address's previous node.
    """
    file, due = state_dir(event) / "hosted", grace_requests.path(event, "due")
    with checks.locked(state_dir(event) / "hosted.lock"):
        hosted, wanted = addresses.hosted(event), grace_requests.read_roles(event, "wanted")
        if event.name == "ipreallocated":
            wanted = {address: wanted.get(address, time.time_ns()) for address in hosted}
            grace_requests.set_wanted_roles(event, wanted)
        before = file.read_text(encoding="ascii").split() if file.exists() else []
        if wanted.items() - grace_requests.read_roles(event, "ready").items():
            if event.name == "ipreallocated":  # An address that has left may be back before the wait ends.
                file.write_text(" ".join(set(before) & set(hosted)), encoding="ascii")
            due.touch()
            return
        hosted = [address for address in hosted if address in wanted]
        if hosted and set(hosted) != set(before):
            begins_grace = bool(set(hosted) - set(before)) and not server.has_online_grace
            _notify_hosted(event, server, hosted, begins_grace=begins_grace)
        file.write_text(" ".join(hosted), encoding="ascii")
        due.unlink(missing_ok=True)


def _notify_hosted(event: ScriptEvent, server: NfsServer, hosted: list[str], *, begins_grace: bool) -> None:
    """Tell the clients of all addresses on this node to reclaim their locks.

    Not only those of new addresses: a client that lost its locks with one address may have had locks at
    another one here, and a restarted server has lost all locks.
    """
    with SharedState(event) as shared:
        holders = shared.holders()
    if begins_grace:
        server.begin_grace(hosted[0])
    for address in hosted:
        clients = [holder.client for holder in holders if holder.server == address]
        notify(event, clients, [address], int(time.time()))


def notify(event: ScriptEvent, clients: Iterable[str], sources: list[str], epoch: int) -> None:
    """Send SM_NOTIFY to clients from these addresses.

    A separate process retries for clients that do not answer.
    """
    notifications = nsm.build_notifications(clients, sources, event.option_list("CTDB_NFS_SERVER_NAMES"))
    unanswered = nsm.send(notifications, epoch, timeout_s=_NOTIFY_TIMEOUT_S)
    if notifications:
        answered = f"{len(notifications) - len(unanswered)} of {len(notifications)} notifications answered"
        event.warnings.append(f"notified clients to reclaim their locks: {answered}")
    if unanswered:
        words = [f"{each.client}@{each.source}@{each.name}" for each in unanswered]
        commands.spawn_event("statd", "notify", str(epoch), *words)


# -- private -----------------------------------------------------------------------------------


def _holders(event: ScriptEvent, shared: SharedState, clients: list[str]) -> list[LockingClient]:
    if is_forwarding(event):
        return [LockingClient(client, "", shared.epoch()) for client in clients]
    now = int(time.time())
    return [LockingClient(client, address, now) for client in clients for address in addresses.hosted(event)]


def _monitored_addresses(event: ScriptEvent, server: NfsServer) -> list[str]:
    found = []
    for name in server.monitored_clients():
        try:
            found.append(_resolve(name))
        except ServiceError as error:
            event.warnings.append(str(error))
    return found


def _pending_dir(event: ScriptEvent) -> Path:
    return event.state_dir("lasting/nfs-clients")


def _resolve(name: str) -> str:
    """The address of a client that rpc.statd calls by `name`. Raises ServiceError."""
    try:
        found = ipaddress.ip_address(name)
    except ValueError:
        try:
            # One socket type is enough. Without it each address is listed three times.
            known = socket.getaddrinfo(name, None, type=socket.SOCK_DGRAM)
        except OSError as error:
            raise ServiceError(f"cannot find the address of client '{name}': {error.strerror}") from None
        return str(known[0][4][0])
    if isinstance(found, ipaddress.IPv6Address) and found.ipv4_mapped is not None:
        return str(found.ipv4_mapped)
    return str(found)
