# SPDX-License-Identifier: GPL-3.0-or-later
"""60.nfs: a node's NFS server, its health checks, and grace periods when addresses move."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ctdbpy.config.services.nfs_checks import NfsCheck
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.nfs import grace_requests, rpc_checks
from ctdbpy.services.nfs.servers import ganesha_restart
from ctdbpy.services.nfs.servers.base import NfsServer, ServerProfile
from ctdbpy.services.nfs.servers.ganesha import Ganesha
from ctdbpy.services.nfs.servers.selection import configured_server, custom_callout
from ctdbpy.services.runtime import addresses, supervisor
from ctdbpy.services.runtime.checks import locked, tolerate_check_errors
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.storage import shares
from ctdbpy.services.storage.shares import FileServer

FORWARDING_SCRIPT: Final = "61.nlm-forward.script"
_PORT: Final = 2049
_DATABASE_TIMEOUT_S: Final = 3.0
#: An arriving address reuses a running grace period only if at most this fraction has elapsed: the address's
#: clients need the rest.
_GRACE_FRACTION: Final = 0.25


def run(event: ScriptEvent) -> None:
    """Handle one event of 60.nfs. Raises ServiceError."""
    match event.name:
        case "check":
            # Sent by `ctdbctl config check`, not by a daemon.
            event.output.extend(_configuration_warnings(event, configured_server(event)))
        case "startup":
            _start(event, configured_server(event))
        case "shutdown":
            configured_server(event).stop()
        case "startrelease":
            _before_release(event, configured_server(event))
        case "startipreallocate":
            _begin_grace(event, configured_server(event))
        case "takeip":
            # Samba's daemon 4.17 does not send startipreallocate, so the grace period may have to begin here.
            server = configured_server(event)
            if not _is_grace_recent(event, server):
                _begin_grace(event, server)
            server.unblock_address(event.arguments[1])
        case "releaseip":
            _release_ip(event, configured_server(event), event.arguments[1])
        case "ipreallocated":
            grace_requests.end_hold(event, grace_requests.TAKEOVER)
            notify_clients(event, configured_server(event))
        case supervisor.EXIT_EVENT if service := _supervised(event):
            supervisor.handle_exit(event, service)
        case ganesha_restart.RECLAIM_EVENT:
            ganesha_restart.begin_reclaim(event, state_dir(event) / "hosted")
        case "monitor" if service := _supervised(event):
            supervisor.monitor(event, service, lambda: _monitor(event, configured_server(event)))
        case "monitor":
            _monitor(event, configured_server(event))
        case shares.WATCH_EVENT:
            shares.watch_mounts(event, _file_server(configured_server(event)))
        case _:
            pass  # other events are ignored


def is_forwarding(event: ScriptEvent) -> bool:
    """Whether one lock manager serves all nodes (61.nlm-forward)."""
    return os.access(event.base / "events" / "legacy" / FORWARDING_SCRIPT, os.X_OK)


def state_dir(event: ScriptEvent) -> Path:
    """The directory where this script keeps files between events."""
    return event.state_dir("60.nfs")


def notify_clients(event: ScriptEvent, server: NfsServer) -> None:
    """If addresses have moved and there is no lock node, notify this node's clients to reclaim their locks.

    Deferred while the file system still holds the locks of an address's previous node.
    """
    if is_forwarding(event):
        return
    from ctdbpy.services.nfs.locking import lock_clients

    file, due = state_dir(event) / "hosted", grace_requests.path(event, "due")
    with locked(state_dir(event) / "hosted.lock"):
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
            lock_clients.notify_hosted(event, server, hosted, begins_grace=begins_grace)
        file.write_text(" ".join(hosted), encoding="ascii")
        due.unlink(missing_ok=True)


# -- private -----------------------------------------------------------------------------------


def _start(event: ScriptEvent, server: NfsServer) -> None:
    state = state_dir(event)
    rpc_checks.reset_counters(state)
    for name in grace_requests.active_holds(event):  # Their deadlines may be from before a reboot.
        grace_requests.end_hold(event, name)
    (state / "hosted").unlink(missing_ok=True)
    event.warnings.extend(_configuration_warnings(event, server))
    shares.before_start(event, _file_server(server))
    server.stop()
    server.start()
    _start_helpers(event)


def _configuration_warnings(event: ScriptEvent, server: NfsServer) -> Iterator[str]:
    """Warnings about options without effect, and about settings that make clients lose their locks."""
    callout = custom_callout(event)
    if callout:
        yield (
            f"CTDB_NFS_CALLOUT='{callout}' is not run: this script starts and checks "
            "the NFS server itself; set CTDB_NFS_SERVER to 'kernel' or 'ganesha'"
        )
    if not all(_can_check(server, check) for check in rpc_checks.load_checks(event)):
        yield "rquotad is not checked: rpc.rquotad is not installed, or NFS-Ganesha answers for quotas itself"
    yield from server.configuration_warnings()


def _start_helpers(event: ScriptEvent) -> None:
    """Start the processes that record clients and extend grace periods. They live as long as the daemon."""
    from ctdbpy.services.nfs.locking import client_watch

    client_watch.start(event)
    grace_requests.monitor(event)


def _can_check(server: NfsServer, check: NfsCheck) -> bool:
    """Whether the checked service can run here. rquotad may be missing, and Debian's checks include it."""
    return check.program != "rquotad" or bool(check.command("check")) or server.has_quotas


def _before_release(event: ScriptEvent, server: NfsServer) -> None:
    """Begin a grace period before the file system frees a lost node's locks. Raises ServiceError.

    The database does not answer now, so it is not known whether that node had NFSv4 clients.
    """
    own = server.v4_clients()
    if server.has_online_grace and (own is not None or not is_forwarding(event)):
        # The hold comes first, because a server that waits for the lost node may answer too late.
        grace_requests.hold(event, grace_requests.TAKEOVER, grace_requests.HOLD_TIMEOUT_S - server.grace_s)
        server.begin_takeover_grace(own or set())


def _begin_grace(event: ScriptEvent, server: NfsServer) -> None:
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


def _release_ip(event: ScriptEvent, server: NfsServer, address: str) -> None:
    """Release the locks of an address that is leaving, so that its next node can grant them.

    NFSv3 locks stay if there is a lock node.
    """
    if not _is_grace_recent(event, server):
        _begin_grace(event, server)
    try:
        released = server.release_v4_clients(address)
        if released and server.releases_by_address and is_forwarding(event):
            from ctdbpy.services.nfs.locking import nlm

            nlm.end_epoch(event)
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


def _file_server(server: NfsServer) -> FileServer:
    def restart() -> None:
        server.stop_nfs()
        server.start_nfs()

    return FileServer(
        "nfs",
        "60.nfs",
        "the NFS server",
        "the export directory",
        "CTDB_NFS_SKIP_SHARE_CHECK",
        shares=server.exports,
        stop=server.stop_nfs,
        restart=restart,
    )


def _supervised(event: ScriptEvent) -> supervisor.SupervisedService | None:
    """None for the kernel's server, which has no process that could crash."""
    server = configured_server(event)
    if not isinstance(server, Ganesha):
        return None
    return ganesha_restart.supervised(event, server, _file_server(server))


def _monitor(event: ScriptEvent, server: NfsServer) -> None:
    file_server = _file_server(server)

    def check_exports() -> bool:
        is_checked = False
        with tolerate_check_errors(event):
            is_checked = shares.check(event, file_server)
        return is_checked

    with tolerate_check_errors(event):
        shares.enforce_mounts(event, file_server)
    check_exports()
    # If the configuration cannot be read, only check that the server answers some version of NFS.
    profile, enabled_checks = (
        ServerProfile(),
        [check for check in rpc_checks.DEFAULTS if check.program == "nfs"],
    )
    with tolerate_check_errors(event):
        profile = server.profile()
        enabled_checks = [check for check in rpc_checks.load_checks(event) if _can_check(server, check)]
    rpc_checks.run(
        event,
        enabled_checks,
        server.restart,
        state_dir(event),
        profile=profile,
        wait_for_storage=check_exports,
    )
    with tolerate_check_errors(event):
        server.check_grace()
    from ctdbpy.services.nfs.locking import lock_clients
    from ctdbpy.services.nfs.shared_state import SharedState
    from ctdbpy.services.runtime import connections

    try:
        _start_helpers(event)
        connections.update_tickles(event, _PORT)
    except ServiceError as error:
        event.status_warnings.append(str(error))
    if is_forwarding(event) and server.v4_clients() is None:
        return
    try:
        with SharedState(event) as shared:
            lock_clients.expire_absent_nodes(event, shared)
            if not is_forwarding(event):
                lock_clients.record_pending(event, server, shared)
    except CtdbpyError as error:
        event.warnings.append(f"{error}: clients that hold locks are recorded later")
