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
from ctdbpy.services.nfs.events import is_forwarding
from ctdbpy.services.nfs.grace import requests
from ctdbpy.services.nfs.locking import nsm
from ctdbpy.services.nfs.servers import Server, server_of
from ctdbpy.services.nfs.shared_state import FORGET_S, Holder, Records
from ctdbpy.services.runtime import addresses, commands, state
from ctdbpy.services.runtime.event import Event

#: How long an event waits for clients' answers. A separate process then retries the unanswered ones.
_FIRST_LIMIT_S: Final = 1.5
#: The status monitor serves no other client while it waits for this.
_NOTE_LIMIT_S: Final = 5.0


def run(event: Event) -> None:
    """Handle a call of rpc.statd (`add-client`, `del-client`), or run a process of this package.

    `notify` keeps notifying clients after an event; `watch` records clients as they come; `reclaim` extends
    grace periods.
    """
    match event.name:
        case "add-client":
            note(event, event.arguments[0])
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
                requests.hold(event, hold, requests.PATIENCE_S - server_of(event).grace_s)
            nsm.send(
                [nsm.Notice(*word.split("@")) for word in words], int(epoch), limit_s=requests.PATIENCE_S
            )
            requests.end_hold(event, hold)
        case _:
            raise ServiceError(
                f"cannot do '{event.name}': it must be add-client, del-client, notify, reclaim or watch"
            )


def note(event: Event, name: str) -> None:
    """Record a client before it gets its first lock, so that it is notified if this node fails.

    If the cluster's database cannot be written now, the client is saved on this node, and the next `monitor`
    event writes it to the database.
    """
    client = _address(name)
    try:
        with Records(event, limit_s=_NOTE_LIMIT_S) as records:
            records.note(_holders(event, records, [client]))
    except CtdbpyError as error:
        (_waiting(event) / client).touch()
        raise ServiceError(f"cannot record that '{client}' holds locks, will try again: {error}") from None


def note_watched(event: Event, records: Records, watched: dict[str, float]) -> None:
    """Record clients that rpc.statd monitors, unless they are recorded. monitored: name -> since when.

    A client that came during the lock node's current epoch has already reclaimed its locks. Its record is
    renewed, so that it is not asked to reclaim them again.
    """
    epoch = records.epoch()
    wanted = []
    for name, since_s in watched.items():
        try:
            client = _address(name)
        except ServiceError:
            continue  # `monitor` reports the name, and the other clients must not wait.
        for holder in _holders(event, records, [client]):
            noted = records.noted(holder)
            if noted is None or (not holder.server and noted < epoch <= since_s):
                wanted.append(holder)
    if wanted:
        records.note(wanted)


def carry_over(event: Event, server: Server, records: Records) -> None:
    """Record the clients that only this node knows.

    These are clients that could not be recorded earlier, and monitored clients without a record for an
    address that has come since.
    """
    waiting = os.listdir(_waiting(event))
    keys = {holder.key for holder in records.holders()}
    watched = _holders(event, records, _watched(event, server))
    wanted = _holders(event, records, waiting) + [each for each in watched if each.key not in keys]
    if wanted:
        records.note(wanted)
    for client in waiting:
        (_waiting(event) / client).unlink(missing_ok=True)


def forget_nodes(event: Event, records: Records) -> None:
    """Delete the NFSv4 clients of nodes that were inactive for RECORD_EXPIRY_S.

    They have reclaimed their locks elsewhere.
    """
    away = {pnn for pnn, clients in records.version_4().items() if clients}
    away -= {member.pnn for member in records.members() if member.is_active}
    file = event.keep("60.nfs") / "nodes-away"
    before = state.read(file)
    now_s = time.time()
    since = {str(pnn): before.get(str(pnn), now_s) if isinstance(before, dict) else now_s for pnn in away}
    for pnn in away:
        if now_s - since[str(pnn)] > FORGET_S:
            records.note_version_4(pnn, [])
    state.write(file, since)


def known(event: Event, records: Records) -> list[str]:
    """Every client that is recorded in the database or pending on this node."""
    return sorted({holder.client for holder in records.holders()} | set(os.listdir(_waiting(event))))


def drop(event: Event, server: Server, address: str) -> None:
    """Release the locks held at an address that leaves this node: the address's next node grants them."""
    with Records(event) as records:
        clients = {holder.client for holder in records.holders() if holder.server == address}
    if clients:
        server.drop_locks(sorted(clients))


def welcome(event: Event, server: Server, hosted: list[str], *, begins_grace: bool) -> None:
    """Tell the clients of all addresses on this node to reclaim their locks.

    Not only those of new addresses: a client that lost its locks with one address may have had locks at
    another one here, and a restarted server has lost all locks.
    """
    with Records(event) as records:
        holders = records.holders()
    if begins_grace:
        server.begin_grace(hosted[0])
    for address in hosted:
        clients = [holder.client for holder in holders if holder.server == address]
        tell(event, clients, [address], int(time.time()))


def tell(event: Event, clients: Iterable[str], sources: list[str], epoch: int) -> None:
    """Send SM_NOTIFY to clients from these addresses.

    A separate process retries for clients that do not answer.
    """
    wanted = nsm.notices(clients, sources, event.words("CTDB_NFS_SERVER_NAMES"))
    silent = nsm.send(wanted, epoch, limit_s=_FIRST_LIMIT_S)
    if wanted:
        answered = f"{len(wanted) - len(silent)} of {len(wanted)} notifications answered"
        event.warnings.append(f"notified clients to reclaim their locks: {answered}")
    if silent:
        words = [f"{notice.client}@{notice.source}@{notice.name}" for notice in silent]
        commands.leave_running(
            [sys.executable, "-P", "-m", "ctdbpy.services", "statd", "notify", str(epoch), *words]
        )


# -- private -----------------------------------------------------------------------------------


def _holders(event: Event, records: Records, clients: list[str]) -> list[Holder]:
    if is_forwarding(event):
        return [Holder(client, "", records.epoch()) for client in clients]
    now = int(time.time())
    return [Holder(client, address, now) for client in clients for address in addresses.hosted(event)]


def _watched(event: Event, server: Server) -> list[str]:
    found = []
    for name in server.watched():
        try:
            found.append(_address(name))
        except ServiceError as error:
            event.warnings.append(str(error))
    return found


def _waiting(event: Event) -> Path:
    return event.keep("lasting/nfs-clients")


def _address(name: str) -> str:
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
