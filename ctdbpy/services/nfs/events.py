# SPDX-License-Identifier: GPL-3.0-or-later
"""60.nfs: a node's NFS server, its health checks, and grace periods when addresses move."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.config.services.nfs_checks import NfsCheck
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.services.nfs import grace_requests, rpc_checks
from ctdbpy.services.nfs.grace import takeover
from ctdbpy.services.nfs.local_state import is_forwarding, state_dir
from ctdbpy.services.nfs.servers import ganesha_restart
from ctdbpy.services.nfs.servers.base import NfsServer, ServerProfile
from ctdbpy.services.nfs.servers.ganesha import Ganesha
from ctdbpy.services.nfs.servers.selection import configured_server, custom_callout
from ctdbpy.services.runtime import supervisor
from ctdbpy.services.runtime.checks import tolerate_check_errors
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.storage import shares
from ctdbpy.services.storage.shares import FileServer

_PORT: Final = 2049


def run(event: ScriptEvent) -> None:
    """Handle one event of 60.nfs. Raises ServiceError."""
    match event.name:
        case "check":
            # Sent by `ctdbctl config check`, not by a daemon.
            server = configured_server(event)
            event.output.extend(_configuration_warnings(event, server))
            if isinstance(server, Ganesha):
                event.output.extend(server.configuration().stale_cache_warnings(_watched_directories()))
        case "startup":
            _start(event, configured_server(event))
        case "shutdown":
            configured_server(event).stop()
            _remove_disabled_forwarding(event, configured_server(event))
        case "startrelease":
            takeover.before_release(event, configured_server(event))
        case "startipreallocate":
            takeover.begin_grace(event, configured_server(event))
        case "takeip":
            takeover.take_ip(event, configured_server(event), event.arguments[1])
        case "releaseip":
            takeover.release_ip(event, configured_server(event), event.arguments[1])
        case "ipreallocated":
            takeover.finish(event, configured_server(event))
        case supervisor.EXIT_EVENT if service := _supervised(event):
            supervisor.handle_exit(event, service)
        case ganesha_restart.RECLAIM_EVENT:
            ganesha_restart.begin_reclaim(event, state_dir(event) / "hosted")
        case "monitor" if service := _supervised(event):
            supervisor.monitor(event, service, lambda: _monitor(event, configured_server(event)))
        case "monitor":
            _monitor(event, configured_server(event))
        case shares.LOST_EVENT:
            shares.on_storage_lost(event, _file_server(configured_server(event)))
        case shares.WATCH_EVENT:
            shares.watch_mounts(event, _file_server(configured_server(event)))
        case _:
            pass  # other events are ignored


def _start(event: ScriptEvent, server: NfsServer) -> None:
    # Imported here, because it would delay the events of a failover.
    from ctdbpy.services.nfs import managed_exports

    _remove_disabled_forwarding(event, server)
    state = state_dir(event)
    rpc_checks.reset_counters(state)
    for name in grace_requests.active_holds(event):  # Their deadlines may be from before a reboot.
        grace_requests.end_hold(event, name)
    (state / "hosted").unlink(missing_ok=True)
    event.warnings.extend(_configuration_warnings(event, server))
    managed_exports.write_file(event, server)
    shares.before_start(event, _file_server(server))
    server.stop()
    server.start()
    _start_helpers(event)


def _remove_disabled_forwarding(event: ScriptEvent, server: NfsServer) -> None:
    """A disabled 61.nlm-forward gets no event in which it could remove its rules."""
    if not is_forwarding(event):
        from ctdbpy.services.nfs.locking import nlm_forwarding

        nlm_forwarding.remove((server.lock_port, server.status_port))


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


def _watched_directories() -> list[str]:
    """The directories whose changes this host reports to branch caches."""
    import psutil  # It would delay the events of a failover.

    found: list[str] = []
    for process in psutil.process_iter(["cmdline"]):
        words = process.info["cmdline"] or []
        for index, word in enumerate(words):
            if word.endswith("/ctdbpy-watch"):
                found += words[index + 1 :]
    return found


def _start_helpers(event: ScriptEvent) -> None:
    """Start the processes that record clients and extend grace periods. They live as long as the daemon."""
    from ctdbpy.services.nfs.locking import client_watch

    client_watch.start(event)
    grace_requests.monitor(event)


def _can_check(server: NfsServer, check: NfsCheck) -> bool:
    """Whether the checked service can run here. rquotad may be missing, and Debian's checks include it."""
    return check.program != "rquotad" or bool(check.command("check")) or server.has_quotas


def _file_server(server: NfsServer) -> FileServer:
    def restart() -> None:
        server.stop_nfs()
        server.start_nfs()
        # The clients of addresses that have stayed are notified after the next takeover run.
        (state_dir(server.event) / "hosted").unlink(missing_ok=True)

    return FileServer(
        "nfs",
        "60.nfs",
        "the NFS server",
        "the export directory",
        "CTDB_NFS_SKIP_SHARE_CHECK",
        shares=server.exports,
        stop=server.stop_nfs,
        restart=restart,
        kill=server.kill_nfs,
    )


def _supervised(event: ScriptEvent) -> supervisor.SupervisedService | None:
    """None for the kernel's server, which has no process that could crash."""
    server = configured_server(event)
    if not isinstance(server, Ganesha):
        return None
    return ganesha_restart.supervised(event, server, _file_server(server))


def _monitor(event: ScriptEvent, server: NfsServer) -> None:
    from ctdbpy.services.nfs import managed_exports

    file_server = _file_server(server)

    def check_exports() -> bool:
        is_checked = False
        with tolerate_check_errors(event):
            is_checked = shares.check(event, file_server)
        return is_checked

    # First, so that an export that was removed cannot fail the checks.
    managed_exports.write_file(event, server)
    with tolerate_check_errors(event):
        shares.enforce_mounts(event, file_server)
    check_exports()
    # If the configuration cannot be read, only check that the server answers some version of NFS.
    profile = ServerProfile()
    enabled_checks = [check for check in rpc_checks.DEFAULTS if check.program == "nfs"]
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
    managed_exports.monitor(event, server)
    _remove_disabled_forwarding(event, server)
    from ctdbpy.services.nfs.locking import lock_clients
    from ctdbpy.services.nfs.shared_state import SharedState
    from ctdbpy.services.runtime import connections

    try:
        _start_helpers(event)
        connections.update_tickles(event, _PORT)
    except ServiceError as error:
        event.conditions.append(codes.NFS_LOCKS_AT_RISK(error=error))
    if is_forwarding(event) and server.v4_clients() is None:
        return
    try:
        with SharedState(event) as shared:
            lock_clients.expire_absent_nodes(event, shared)
            if not is_forwarding(event):
                lock_clients.record_pending(event, server, shared)
    except CtdbpyError as error:
        event.warnings.append(f"{error}: clients that hold locks are recorded later")
