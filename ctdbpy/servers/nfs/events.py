# SPDX-License-Identifier: GPL-3.0-or-later
"""60.nfs: a node's NFS server, its health checks, and the hand-over when addresses move."""

from __future__ import annotations

from collections.abc import Iterator

from ctdbpy.conditions import codes
from ctdbpy.config.services.nfs_checks import NfsCheck
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import addresses, supervisor
from ctdbpy.runtime.checks import tolerate_check_errors
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs import address_events, handover_client, rpc_checks
from ctdbpy.servers.nfs.export_gate import file_server_of
from ctdbpy.servers.nfs.local_state import is_forwarding
from ctdbpy.servers.nfs.servers import ganesha_waiters
from ctdbpy.servers.nfs.servers.base import NfsServer, ServerProfile
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.selection import configured_server, custom_callout
from ctdbpy.servers.storage import mount_guard, shares
from ctdbpy.wire.constants import NFS_DEFAULT_PORT
from ctdbpy.wire.script_reports import format_advice


def run(node: Node, event: Event) -> None:
    """Handle one event of 60.nfs. Raises ServiceError."""
    match event.name:
        case "check":
            # Sent by `ctdbctl config check`, not by a daemon.
            from ctdbpy.servers.nfs import setup

            server = configured_server(node)
            node.conditions.extend(setup.find_risks(server))
            node.output.extend(_option_warnings(node, server))
            node.conditions.extend(server.configuration_warnings())
            if isinstance(server, Ganesha):
                node.conditions.extend(ganesha_waiters.configuration_warnings(server))
                node.conditions.extend(server.configuration().stale_cache_warnings(_watched_directories()))
        case "startup":
            _start(node, configured_server(node))
        case "shutdown":
            configured_server(node).stop()
            handover_client.announce(node, "stopped")
            _remove_disabled_forwarding(node, configured_server(node))
        case "startrelease":
            # A node that is starting has no server yet, and must not delay the eviction.
            if handover_client.has_started(node) or configured_server(node).incarnation():
                handover_client.announce(node, "evict")
        case "startipreallocate" | "takeip" | "releaseip":  # from a site's copy of an older 60.nfs
            address_events.run(node, event)
        case supervisor.EXIT_EVENT if service := _supervised(node):
            supervisor.handle_exit(node, service)
        case "monitor" if service := _supervised(node):
            supervisor.monitor(node, service, lambda: _monitor(node, configured_server(node)))
        case "monitor":
            _monitor(node, configured_server(node))
        case mount_guard.LOST_EVENT:
            mount_guard.on_storage_lost(node, file_server_of(configured_server(node)))
        case mount_guard.WATCH_EVENT:
            mount_guard.on_mounts_changed(node, file_server_of(configured_server(node)))
        case _:
            pass  # other events are ignored


def _start(node: Node, server: NfsServer) -> None:
    # Imported here, because it would delay the events of a failover.
    from ctdbpy.servers.nfs import kerberos, managed_exports, setup

    with tolerate_check_errors(node):
        setup.keep_units_masked(server)
    _remove_disabled_forwarding(node, server)
    rpc_checks.reset_counters(node)
    node.warnings.extend(_option_warnings(node, server))
    node.warnings.extend(map(format_advice, server.configuration_warnings()))
    managed_exports.write_file(node, server)
    with tolerate_check_errors(node):
        kerberos.follow(node)  # A script before this one may keep `monitor` from getting here.
        kerberos.update(node, registers=False)
    managed_exports.write_file(node, server)  # The mapping of users depends on whose keys there are.
    has_storage = mount_guard.before_start(node, file_server_of(server))
    server.stop()
    if has_storage:
        server.start()
    else:
        server.start_helpers()


def _remove_disabled_forwarding(node: Node, server: NfsServer) -> None:
    """A disabled 61.nlm-forward gets no event in which it could remove its rules."""
    if not is_forwarding(node):
        from ctdbpy.servers.nfs.locking import nlm_forwarding

        nlm_forwarding.remove((server.lock_port, server.status_port))


def _option_warnings(node: Node, server: NfsServer) -> Iterator[str]:
    """Warnings about options without effect."""
    callout = custom_callout(node)
    if callout:
        yield (
            f"CTDB_NFS_CALLOUT='{callout}' is not run: this script starts and checks "
            "the NFS server itself; set CTDB_NFS_SERVER to 'kernel' or 'ganesha'"
        )
    if not all(_can_check(server, check) for check in rpc_checks.load_checks(node)):
        yield "rquotad is not checked: rpc.rquotad is not installed, or NFS-Ganesha answers for quotas itself"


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


def _can_check(server: NfsServer, check: NfsCheck) -> bool:
    """Whether the checked service can run here. rquotad may be missing, and Debian's checks include it."""
    return check.program != "rquotad" or bool(check.command("check")) or server.has_quotas


def _supervised(node: Node) -> supervisor.SupervisedService | None:
    """None for the kernel's server, which has no process that could crash."""
    server = configured_server(node)
    if not isinstance(server, Ganesha):
        return None

    def start() -> None:
        mount_guard.start_if_mounted(node, file_server_of(server), server.start_nfs)

    def check_ready() -> None:
        if not addresses.listeners(server.profile().port):
            raise ServiceError("cannot reach NFS-Ganesha: it does not listen")
        server.check_grace()

    return supervisor.SupervisedService("60.nfs", server.daemon, start, check_ready)


def _monitor(node: Node, server: NfsServer) -> None:
    from ctdbpy.servers.nfs import kerberos, managed_exports, setup

    file_server = file_server_of(server)

    def check_exports() -> bool:
        is_checked = False
        with tolerate_check_errors(node):
            is_checked = shares.check(node, file_server)
        return is_checked

    _check_handover(node)
    with tolerate_check_errors(node):
        setup.keep_units_masked(server)
    # Before the checks, so that an export that was removed cannot fail them.
    if not managed_exports.is_applying(node):
        managed_exports.write_file(node, server)
    kerberos.follow(node)
    with tolerate_check_errors(node):
        mount_guard.enforce_mounts(node, file_server)
    if limited := managed_exports.with_quotas(node, without_mounted=check_exports()):
        with tolerate_check_errors(node):
            shares.check_quotas(node, file_server, limited)
    if mount_guard.is_stopped(node, "nfs") and server.unmounted_exports():
        return  # It has nothing to serve, and `check_exports` has compared that with the peers.
    # If the configuration cannot be read, only check that the server answers some version of NFS.
    profile = ServerProfile()
    enabled_checks = [check for check in rpc_checks.DEFAULTS if check.program == "nfs"]
    with tolerate_check_errors(node):
        profile = server.profile()
        enabled_checks = [check for check in rpc_checks.load_checks(node) if _can_check(server, check)]
    rpc_checks.run(
        node,
        enabled_checks,
        server.restart,
        profile=profile,
        wait_for_storage=lambda: check_exports() and _wait_for_remote_storage(node, profile),
        is_starting=lambda: server.is_starting(profile.port),
    )
    with tolerate_check_errors(node):
        server.check_grace()
    managed_exports.monitor(node, server)
    kerberos.check(server)
    _remove_disabled_forwarding(node, server)


def _check_handover(node: Node) -> None:
    """Restart its process if that has ended, and report what would cost clients their locks."""
    from ctdbpy.runtime import connections

    try:
        answer = handover_client.ask(node, handover_client.CHECK)
        problems = answer.get("problems", [])
        # A hand-over that was started before an upgrade names no port.
        connections.update_tickles(node, answer.get("port", NFS_DEFAULT_PORT))
    except ServiceError as error:
        problems = [str(error)]
    for problem in problems:
        text = f"{problem}; NFS clients may lose their locks in a failover"
        node.conditions.append(codes.NFS_LOCKS_AT_RISK(error=text))


def _wait_for_remote_storage(node: Node, profile: ServerProfile) -> bool:
    """Wait until the storage behind the FSALs answers on this host's mounts. False if they cannot tell."""
    from ctdbpy.daemon.helpers.storage_drivers import driver
    from ctdbpy.runtime import checks
    from ctdbpy.servers.nfs import managed_exports
    from ctdbpy.servers.storage import directories, locations

    paths = [managed_exports.directory_at(node, each) for each in profile.remote_exports]
    kinds = {path: path and locations.kind_of(path) for path in paths}
    if not all(kinds.values()):
        return False
    state = node.state_dir("60.nfs/storage")
    with checks.report_long_wait(
        node, lambda: codes.DIRECTORY_HANGS(what="the export directory", path=directories.last_probed(state))
    ):
        found = directories.probe_in_child(
            list(kinds), lambda path: driver.load(kinds[path]).probe_mount(path) == driver.WORKS, state=state
        )
    return all(each is True for each in found)
