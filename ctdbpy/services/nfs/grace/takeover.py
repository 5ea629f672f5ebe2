# SPDX-License-Identifier: GPL-3.0-or-later
"""Begins a grace period when addresses move, and hands the clients' locks over to the next node.

Modules that need the daemon's client are imported late: that import would delay each step of a failover.
"""

from __future__ import annotations

import time
from typing import Final

from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.nfs import grace_requests
from ctdbpy.services.nfs.local_state import is_forwarding, state_dir
from ctdbpy.services.nfs.servers.base import NfsServer
from ctdbpy.services.runtime.event import ScriptEvent

_DATABASE_TIMEOUT_S: Final = 3.0
#: An arriving address reuses a running grace period only if at most this fraction has elapsed: the address's
#: clients need the rest.
_GRACE_FRACTION: Final = 0.25


def before_release(event: ScriptEvent, server: NfsServer) -> None:
    """Begin a grace period before the file system frees a lost node's locks. Raises ServiceError.

    The database does not answer now, so it is not known whether that node had NFSv4 clients.
    """
    own = server.v4_clients()
    if server.has_online_grace and (own is not None or not is_forwarding(event)):
        # The hold comes first, because a server that waits for the lost node may answer too late.
        grace_requests.hold(event, grace_requests.TAKEOVER, grace_requests.HOLD_TIMEOUT_S - server.grace_s)
        server.begin_takeover_grace(own or set())


def begin_grace(event: ScriptEvent, server: NfsServer) -> None:
    """Begin a grace period before any address moves: clients can reclaim old locks, and get no new ones.

    With a lock node (61.nlm-forward) this is done only if there are NFSv4 clients; a new lock node begins its
    own grace period. If the server cannot begin one, that is a warning and addresses still move, because
    otherwise they would stay on nodes that do not serve them. The kernel's server would have to be restarted
    for a grace period, so it begins one only after addresses have arrived.
    """
    if server.has_online_grace:
        try:
            own = server.v4_clients()
            clients = set() if own is None else own | _cluster_v4_clients(event, server)
            if clients or not is_forwarding(event):
                server.begin_takeover_grace(clients)
                if event.name == "startipreallocate":
                    grace_requests.hold(
                        event, grace_requests.TAKEOVER, grace_requests.HOLD_TIMEOUT_S - server.grace_s
                    )
        except ServiceError as error:
            event.warnings.append(f"{error}: other clients may get locks before their holders reclaim them")
            return
    (state_dir(event) / "grace").touch()


def _cluster_v4_clients(event: ScriptEvent, server: NfsServer) -> set[str]:
    """The recorded NFSv4 clients of all nodes. The grace period waits for those of newly lost nodes."""
    listed, active = _recorded_v4_clients(event)
    for pnn, clients in listed.items():
        if pnn in active:
            (state_dir(event) / f"lost-{pnn}").unlink(missing_ok=True)
        elif not (state_dir(event) / f"lost-{pnn}").exists():
            _hold_for_v4_clients(event, server, f"node {pnn}", clients, listed)
            (state_dir(event) / f"lost-{pnn}").touch()
    return set().union(*listed.values())


def _recorded_v4_clients(event: ScriptEvent) -> tuple[dict[int, set[str]], set[int]]:
    """The recorded NFSv4 clients by node, and the active nodes."""
    from ctdbpy.services.nfs.shared_state import SharedState

    try:
        with SharedState(event, timeout_s=_DATABASE_TIMEOUT_S) as shared:
            return shared.v4_clients(), {member.pnn for member in shared.members() if member.is_active}
    except CtdbpyError as error:
        event.warnings.append(f"{error}: NFSv4 clients of other nodes may lose their locks")
        return {}, set()


def _hold_for_v4_clients(
    event: ScriptEvent, server: NfsServer, name: str, clients: set[str], listed: dict[int, set[str]]
) -> None:
    """Extend the grace period until each of these clients is at another node, up to the length of a lease."""
    if clients:
        before = {client: [pnn for pnn in listed if client in listed[pnn]] for client in clients}
        # If no node lists a client yet, its first record would look like its arrival at a new node.
        grace_requests.hold(
            event, name, server.lease_s - server.grace_s, before if all(before.values()) else None
        )


def _is_grace_recent(event: ScriptEvent, server: NfsServer) -> bool:
    """Whether this takeover run has begun a grace period, and most of it remains (`_GRACE_FRACTION`)."""
    try:
        return time.time() - (state_dir(event) / "grace").stat().st_mtime < server.grace_s * _GRACE_FRACTION
    except FileNotFoundError:
        return False


def take_ip(event: ScriptEvent, server: NfsServer, address: str) -> None:
    """Let clients reach the server at an arriving address, within a grace period."""
    # Samba's daemon 4.17 does not send startipreallocate, so the grace period may have to begin here.
    if not _is_grace_recent(event, server):
        begin_grace(event, server)
    server.unblock_address(address)


def release_ip(event: ScriptEvent, server: NfsServer, address: str) -> None:
    """Release the locks of an address that is leaving, so that its next node can grant them.

    NFSv3 locks stay if there is a lock node.
    """
    if not _is_grace_recent(event, server):
        begin_grace(event, server)
    try:
        released = server.release_v4_clients(address)
        if released and server.releases_by_address and is_forwarding(event):
            from ctdbpy.services.nfs.locking import nlm

            nlm.LocalNode(event).end_epoch()
        if released:
            _hold_for_v4_clients(event, server, address, released, _recorded_v4_clients(event)[0])
    except ServiceError as error:
        event.warnings.append(f"{error}: NFSv4 clients of '{address}' may lose their locks")
    if is_forwarding(event):
        return
    from ctdbpy.services.nfs.locking import lock_clients

    try:
        lock_clients.release_locks(event, server, address)
        wanted = grace_requests.read_roles(event, "wanted")
        grace_requests.set_wanted_roles(
            event, {role: number for role, number in wanted.items() if role != address}
        )
    except CtdbpyError as error:
        event.warnings.append(f"{error}: clients of '{address}' may be refused their own locks")


def finish(event: ScriptEvent, server: NfsServer) -> None:
    """After a takeover run: stop extending the grace period for it, and notify NFSv3 clients."""
    grace_requests.end_hold(event, grace_requests.TAKEOVER)
    if not is_forwarding(event):
        from ctdbpy.services.nfs.locking import lock_clients

        lock_clients.notify_after_move(event, server)
