# SPDX-License-Identifier: GPL-3.0-or-later
"""Records the NFSv3 clients that hold locks, and notifies them when their locks are lost."""

from __future__ import annotations

import ipaddress
import os
import socket
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.nfs import grace_requests
from ctdbpy.services.nfs.events import is_forwarding
from ctdbpy.services.nfs.locking import nsm
from ctdbpy.services.nfs.servers.base import NfsServer
from ctdbpy.services.nfs.servers.selection import configured_server
from ctdbpy.services.nfs.shared_state import RECORD_EXPIRY_S, LockingClient, SharedState
from ctdbpy.services.runtime import addresses, commands, state
from ctdbpy.services.runtime.event import ScriptEvent

#: How long an event waits for clients' answers. A separate process then retries the unanswered ones.
_NOTIFY_TIMEOUT_S: Final = 1.5
#: The status monitor serves no other client while it waits for this.
_RECORD_TIMEOUT_S: Final = 5.0


def run(event: ScriptEvent) -> None:
    """Handle a call of rpc.statd (`add-client`, `del-client`), or run a process of this package.

    `notify` keeps notifying clients after an event; `watch` records clients as they come; `reclaim` extends
    grace periods.
    """
    match event.name:
        case "add-client":
            record_client(event, event.arguments[0])
        case "del-client":
            # Ignored. A server that stops or starts sends this for all clients, just when they have to be
            # told. A client without locks ignores the notification. Its record is deleted after the next
            # grace period.
            pass
        case "watch":
            from ctdbpy.services.nfs.locking import client_watch

            client_watch.run(event)
        case "reclaim":
            from ctdbpy.services.nfs.grace import extension

            extension.run(event)
        case "notify":
            epoch, *words = event.arguments
            hold = f"notices-{os.getpid()}"
            with suppress(ServiceError):
                grace_requests.hold(
                    event, hold, grace_requests.HOLD_TIMEOUT_S - configured_server(event).grace_s
                )
            nsm.send(
                [nsm.SmNotify(*word.split("@")) for word in words],
                int(epoch),
                timeout_s=grace_requests.HOLD_TIMEOUT_S,
            )
            grace_requests.end_hold(event, hold)
        case _:
            raise ServiceError(
                f"cannot do '{event.name}': it must be add-client, del-client, notify, reclaim or watch"
            )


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
    before = state.read(file)
    now_s = time.time()
    since = {str(pnn): before.get(str(pnn), now_s) if isinstance(before, dict) else now_s for pnn in absent}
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


def notify_hosted(event: ScriptEvent, server: NfsServer, hosted: list[str], *, begins_grace: bool) -> None:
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
        commands.spawn_detached(
            [sys.executable, "-P", "-m", "ctdbpy.services", "statd", "notify", str(epoch), *words]
        )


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
