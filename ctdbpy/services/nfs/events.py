# SPDX-License-Identifier: GPL-3.0-or-later
"""60.nfs: a node's NFS server, its health checks, and grace periods when addresses move."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ctdbpy.config.services.nfs_checks import Check
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.nfs import ganesha_restart, rpc_checks
from ctdbpy.services.nfs.grace import requests
from ctdbpy.services.nfs.servers import Ganesha, Offer, Server, foreign_callout, server_of
from ctdbpy.services.runtime import addresses, supervisor
from ctdbpy.services.runtime.checks import checking, locked
from ctdbpy.services.runtime.event import Event
from ctdbpy.services.storage import shares
from ctdbpy.services.storage.shares import Sharing

FORWARDING: Final = "61.nlm-forward.script"
_PORT: Final = 2049
_RECORDS_LIMIT_S: Final = 3.0
#: An arriving address reuses a running grace period only if at most this fraction has elapsed: the address's
#: clients need the rest.
_GRACE_PART: Final = 0.25


def run(event: Event) -> None:
    """Handle one event of 60.nfs. Raises ServiceError."""
    match event.name:
        case "check":
            # Sent by `ctdbctl config check`, not by a daemon.
            event.answers.extend(_complaints(event, server_of(event)))
        case "startup":
            _start(event, server_of(event))
        case "shutdown":
            server_of(event).stop()
        case "startrelease":
            _before_release(event, server_of(event))
        case "startipreallocate":
            _begin_grace(event, server_of(event))
        case "takeip":
            # Samba's daemon 4.17 does not send startipreallocate, so the grace period may have to begin here.
            server = server_of(event)
            if not _has_begun(event, server):
                _begin_grace(event, server)
            server.welcome_back(event.arguments[1])
        case "releaseip":
            _let_go(event, server_of(event), event.arguments[1])
        case "ipreallocated":
            requests.end_hold(event, requests.TAKEOVER)
            tell_clients(event, server_of(event))
        case supervisor.ENDED if service := _supervised(event):
            supervisor.handle_end(event, service)
        case ganesha_restart.RECLAIM:
            ganesha_restart.begin_reclaim(event, state_of(event) / "hosted")
        case "monitor" if service := _supervised(event):
            supervisor.monitor(event, service, lambda: _monitor(event, server_of(event)))
        case "monitor":
            _monitor(event, server_of(event))
        case shares.WATCH:
            shares.watch_mounts(event, _sharing(server_of(event)))
        case _:
            pass  # other events are ignored


def is_forwarding(event: Event) -> bool:
    """Whether one lock manager serves all nodes (61.nlm-forward)."""
    return os.access(event.base / "events" / "legacy" / FORWARDING, os.X_OK)


def state_of(event: Event) -> Path:
    """The directory where this script keeps files between events."""
    return event.keep("60.nfs")


def tell_clients(event: Event, server: Server) -> None:
    """If addresses have moved and there is no lock node, notify this node's clients to reclaim their locks.

    Deferred while the file system still holds the locks of an address's previous node.
    """
    if is_forwarding(event):
        return
    from ctdbpy.services.nfs.locking import statd_callout

    file, due = state_of(event) / "hosted", requests.path(event, "due")
    with locked(state_of(event) / "hosted.lock"):
        hosted, wanted = addresses.hosted(event), requests.roles(event, "wanted")
        if event.name == "ipreallocated":
            wanted = {address: wanted.get(address, time.time_ns()) for address in hosted}
            requests.want(event, wanted)
        before = file.read_text(encoding="ascii").split() if file.exists() else []
        if wanted.items() - requests.roles(event, "ready").items():
            if event.name == "ipreallocated":  # An address that has left may be back before the wait ends.
                file.write_text(" ".join(set(before) & set(hosted)), encoding="ascii")
            due.touch()
            return
        hosted = [address for address in hosted if address in wanted]
        if hosted and set(hosted) != set(before):
            begins_grace = bool(set(hosted) - set(before)) and not server.begins_grace_at_once
            statd_callout.welcome(event, server, hosted, begins_grace=begins_grace)
        file.write_text(" ".join(hosted), encoding="ascii")
        due.unlink(missing_ok=True)


# -- private -----------------------------------------------------------------------------------


def _start(event: Event, server: Server) -> None:
    state = state_of(event)
    rpc_checks.forget(state)
    for name in requests.holds(event):  # Their deadlines may be from before a reboot.
        requests.end_hold(event, name)
    (state / "hosted").unlink(missing_ok=True)
    event.warnings.extend(_complaints(event, server))
    shares.before_start(event, _sharing(server))
    server.stop()
    server.start()
    _watch(event)


def _complaints(event: Event, server: Server) -> Iterator[str]:
    """Warnings about options without effect, and about settings that make clients lose their locks."""
    callout = foreign_callout(event)
    if callout:
        yield (
            f"CTDB_NFS_CALLOUT='{callout}' is not run: this script starts and checks "
            "the NFS server itself; set CTDB_NFS_SERVER to 'kernel' or 'ganesha'"
        )
    if not all(_can_check(server, check) for check in rpc_checks.wanted(event)):
        yield "rquotad is not checked: rpc.rquotad is not installed, or NFS-Ganesha answers for quotas itself"
    yield from server.complaints()


def _watch(event: Event) -> None:
    """Start the processes that record clients and extend grace periods. They live as long as the daemon."""
    from ctdbpy.services.nfs.locking import client_watch

    client_watch.start(event)
    requests.monitor(event)


def _can_check(server: Server, check: Check) -> bool:
    """Whether the checked service can run here. rquotad may be missing, and Debian's checks include it."""
    return check.program != "rquotad" or bool(check.command("check")) or server.has_quotas


def _before_release(event: Event, server: Server) -> None:
    """Begin a grace period before the file system frees a lost node's locks. Raises ServiceError.

    The database does not answer now, so it is not known whether that node had NFSv4 clients.
    """
    own = server.clients_4()
    if server.begins_grace_at_once and (own is not None or not is_forwarding(event)):
        # The hold comes first, because a server that waits for the lost node may answer too late.
        requests.hold(event, requests.TAKEOVER, requests.PATIENCE_S - server.grace_s)
        server.recover(own or set())


def _begin_grace(event: Event, server: Server) -> None:
    """Begin a grace period before any address moves: clients can reclaim old locks, and get no new ones.

    With a lock node (61.nlm-forward) this is done only if there are NFSv4 clients; a new lock node begins its
    own grace period. If the server cannot begin one, that is a warning and addresses still move, because
    otherwise they would stay on nodes that do not serve them. The kernel's server would have to be restarted
    for a grace period, so it begins one only after addresses have arrived.
    """
    if server.begins_grace_at_once:
        try:
            own = server.clients_4()
            clients = set() if own is None else own | _others_4(event, server)
            if clients or not is_forwarding(event):
                server.recover(clients)
                if event.name == "startipreallocate":
                    requests.hold(event, requests.TAKEOVER, requests.PATIENCE_S - server.grace_s)
        except ServiceError as error:
            event.warnings.append(f"{error}: other clients may get locks before their holders reclaim them")
            return
    (state_of(event) / "grace").touch()


def _others_4(event: Event, server: Server) -> set[str]:
    """The recorded NFSv4 clients of all nodes. The grace period waits for those of newly lost nodes."""
    listed, active = _listed_4(event)
    for pnn, clients in listed.items():
        if pnn in active:
            (state_of(event) / f"lost-{pnn}").unlink(missing_ok=True)
        elif not (state_of(event) / f"lost-{pnn}").exists():
            _await_4(event, server, f"node {pnn}", clients, listed)
            (state_of(event) / f"lost-{pnn}").touch()
    return set().union(*listed.values())


def _listed_4(event: Event) -> tuple[dict[int, set[str]], set[int]]:
    """The recorded NFSv4 clients by node, and the active nodes."""
    from ctdbpy.services.nfs.shared_state import Records

    try:
        with Records(event, limit_s=_RECORDS_LIMIT_S) as records:
            return records.version_4(), {member.pnn for member in records.members() if member.is_active}
    except CtdbpyError as error:
        event.warnings.append(f"{error}: NFSv4 clients of other nodes may lose their locks")
        return {}, set()


def _await_4(event: Event, server: Server, name: str, clients: set[str], listed: dict[int, set[str]]) -> None:
    """Extend the grace period until each of these clients is at another node, up to the length of a lease."""
    if clients:
        before = {client: [pnn for pnn in listed if client in listed[pnn]] for client in clients}
        # If no node lists a client yet, its first record would look like its arrival at a new node.
        requests.hold(event, name, server.lease_s - server.grace_s, before if all(before.values()) else None)


def _has_begun(event: Event, server: Server) -> bool:
    """Whether this takeover run has begun a grace period, and most of it remains (`_GRACE_FRACTION`)."""
    try:
        return time.time() - (state_of(event) / "grace").stat().st_mtime < server.grace_s * _GRACE_PART
    except FileNotFoundError:
        return False


def _let_go(event: Event, server: Server, address: str) -> None:
    """Release the locks of an address that is leaving, so that its next node can grant them.

    NFSv3 locks stay if there is a lock node.
    """
    if not _has_begun(event, server):
        _begin_grace(event, server)
    try:
        released = server.let_go_4(address)
        if released and server.releases_by_address and is_forwarding(event):
            from ctdbpy.services.nfs.locking import nlm

            nlm.end_epoch(event)
        if released:
            _await_4(event, server, address, released, _listed_4(event)[0])
    except ServiceError as error:
        event.warnings.append(f"{error}: NFSv4 clients of '{address}' may lose their locks")
    if is_forwarding(event):
        return
    from ctdbpy.services.nfs.locking import statd_callout

    try:
        statd_callout.drop(event, server, address)
        wanted = requests.roles(event, "wanted")
        requests.want(event, {role: number for role, number in wanted.items() if role != address})
    except CtdbpyError as error:
        event.warnings.append(f"{error}: clients of '{address}' may be refused their own locks")


def _sharing(server: Server) -> Sharing:
    def restart() -> None:
        server.stop_nfs()
        server.start_nfs()

    return Sharing(
        "nfs",
        "60.nfs",
        "the NFS server",
        "the export directory",
        "CTDB_NFS_SKIP_SHARE_CHECK",
        shares=server.exports,
        stop=server.stop_nfs,
        restart=restart,
    )


def _supervised(event: Event) -> supervisor.Supervised | None:
    """None for the kernel's server, which has no process that could crash."""
    server = server_of(event)
    if not isinstance(server, Ganesha):
        return None
    return ganesha_restart.supervised(event, server, _sharing(server))


def _monitor(event: Event, server: Server) -> None:
    sharing = _sharing(server)

    def check_exports() -> bool:
        is_checked = False
        with checking(event):
            is_checked = shares.check(event, sharing)
        return is_checked

    with checking(event):
        shares.guard(event, sharing)
    check_exports()
    # If the configuration cannot be read, only check that the server answers some version of NFS.
    offer, wanted = Offer(), [check for check in rpc_checks.DEFAULTS if check.program == "nfs"]
    with checking(event):
        offer = server.offer()
        wanted = [check for check in rpc_checks.wanted(event) if _can_check(server, check)]
    rpc_checks.run(
        event, wanted, server.restart, state_of(event), offer=offer, wait_for_storage=check_exports
    )
    with checking(event):
        server.check_grace()
    from ctdbpy.services.nfs.locking import statd_callout
    from ctdbpy.services.nfs.shared_state import Records
    from ctdbpy.services.runtime import connections

    try:
        _watch(event)
        connections.update_tickles(event, _PORT)
    except ServiceError as error:
        event.troubles.append(str(error))
    if is_forwarding(event) and server.clients_4() is None:
        return
    try:
        with Records(event) as records:
            statd_callout.forget_nodes(event, records)
            if not is_forwarding(event):
                statd_callout.carry_over(event, server, records)
    except CtdbpyError as error:
        event.warnings.append(f"{error}: clients that hold locks are recorded later")
