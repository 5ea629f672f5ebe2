# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that the RPC services of NFS answer, and restarts those that do not.

Checks are read from the files `NN.SERVICE.check` in nfs-checks.d, in upstream's format. Without any such file
the DEFAULTS are used.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.config.services.nfs_checks import NfsCheck, list_check_files, read_check
from ctdbpy.errors import CheckError, ConfigError, ServiceError
from ctdbpy.net.rpc import oncrpc
from ctdbpy.net.rpc.oncrpc import RpcService
from ctdbpy.runtime import commands
from ctdbpy.runtime.checks import report_long_wait, tolerate_check_errors
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.nfs.servers.base import LOCALHOST, ServerProfile

_PROGRAMS: Final = {
    "portmapper": RpcService("portmapper", oncrpc.PORTMAPPER, 2, oncrpc.PORTMAPPER_PORT),
    "status": RpcService("status", oncrpc.STATUS, 1),
    "nfs": RpcService("nfs", oncrpc.NFS, 3),
    "mountd": RpcService("mountd", oncrpc.MOUNT, 3),
    "nlockmgr": RpcService("nlockmgr", oncrpc.LOCK_MANAGER, 4),
    "rquotad": RpcService("rquotad", oncrpc.QUOTA, 1),
}
_RPC_TIMEOUT_S: Final = 5.0
_COMMAND_TIMEOUT_S: Final = 10.0
#: These services use the exported file systems, so they are silent while those stall.
_ON_STORAGE: Final = ("nfs", "mountd", "nlockmgr", "rquotad")
#: NFS-Ganesha has no such file.
_KERNEL_STATISTICS: Final = Path("/proc/net/rpc/nfsd")
_DEFAULT_PROFILE: Final = ServerProfile()
#: By service: its failures in a row, and its statistics at the last check.
_FAILURES: Final = StateFile("60.nfs/failures", dict[str, int])
_STATISTICS: Final = StateFile("60.nfs/statistics", dict[str, str])


DEFAULTS: Final = (
    NfsCheck("portmapper"),
    NfsCheck("status", unhealthy_after=6, restart_every=2),
    NfsCheck(
        "nfs",
        unhealthy_after=2,
        restart_every=10,
        commands=(("service_stats_cmd", f"cat {_KERNEL_STATISTICS}"),),
    ),
    NfsCheck("nlockmgr", unhealthy_after=6, restart_every=2),
    NfsCheck("mountd", unhealthy_after=6, restart_every=2),
)


def load_checks(node: Node) -> list[NfsCheck]:
    """The checks of this node, in their order. Raises CheckError about a file that cannot be read."""
    directory = Path(node.option("CTDB_NFS_CHECKS_DIR", str(node.base / "nfs-checks.d")))
    return [read(file) for file in list_check_files(directory)] or list(DEFAULTS)


def read(file: Path) -> NfsCheck:
    """Read one check file. Raises CheckError."""
    try:
        return read_check(file)
    except ConfigError as error:
        raise CheckError(str(error)) from None


def run(
    node: Node,
    checks: list[NfsCheck],
    restart: Callable[[str], None],
    *,
    profile: ServerProfile = _DEFAULT_PROFILE,
    wait_for_storage: Callable[[], bool] = lambda: True,
    is_starting: Callable[[], bool] = lambda: False,
) -> None:
    """Check all services that the server offers, then restart those that have failed often enough.

    wait_for_storage: returns True when the exported file systems answer, and False if it cannot tell.
    is_starting: whether the server is still on its way up. A restart would then only begin that again.
    Raises ServiceError if a service has failed often enough to make the node unhealthy.
    """
    counts = _FAILURES.read(node) or {}
    statistics = _STATISTICS.read(node) or {}
    checks = [check for check in checks if _is_offered(check, profile)]

    def run_all() -> list[_Result]:
        with ThreadPoolExecutor(max(1, len(checks))) as pool:
            return list(pool.map(lambda check: _run_check(node, check, profile, statistics), checks))

    def may_be_stalled(results: list[_Result]) -> bool:
        silent = {c.program for c, r in zip(checks, results, strict=True) if r.is_silent and not r.is_busy}
        return "portmapper" not in silent and not silent.isdisjoint(_ON_STORAGE)

    results = run_all()
    if may_be_stalled(results):
        # Silence is the server's fault only if its storage answers.
        is_storage_healthy = wait_for_storage()
        with report_long_wait(node, lambda: codes.SERVER_HANGS(server="the NFS server")):
            results = run_all()
            while may_be_stalled(results) and not is_storage_healthy:
                results = run_all()
    failure = ""
    try:
        for check, result in zip(checks, results, strict=True):
            name, reason = check.service, result.reason
            statistics[name] = result.statistics
            if result.is_busy:
                node.warnings.append(f"{reason}; it counts as busy, because its statistics have changed")
                reason = ""
            counts[name] = counts.get(name, 0) + 1 if reason else 0
            failures = counts[name]
            if not reason:
                continue
            is_unhealthy = 0 < check.unhealthy_after <= failures
            times = "1 failure" if failures == 1 else f"{failures} failures in a row"
            if is_unhealthy and not failure:
                failure = f"{reason} ({times})"
            elif not is_unhealthy:
                node.warnings.append(f"{reason} ({times})")
            if check.restart_every and failures % check.restart_every == 0 and not is_starting():
                node.warnings.append(f"{name} is restarted")
                _restart(node, check, restart)
    finally:
        try:
            _FAILURES.write(node, counts)
            _STATISTICS.write(node, statistics)
        except CheckError as error:
            node.conditions.append(codes.CHECK_FAILED(error=error))
            # Failures that cannot be counted would never reach the threshold.
            failure = failure or next((r.reason for r in results if r.reason and not r.is_busy), "")
    if failure:
        raise ServiceError(failure)


def reset_counters(node: Node) -> None:
    """Reset all failure counters."""
    _FAILURES.delete(node)
    _STATISTICS.delete(node)


# -- private -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Result:
    """reason: why the check failed, or "" if it did not. is_silent: no answer came in time.

    is_busy: it is silent, but its statistics have changed since the last event.
    """

    reason: str = ""
    is_silent: bool = False
    is_busy: bool = False
    statistics: str = ""


def _is_offered(check: NfsCheck, profile: ServerProfile) -> bool:
    """False for helpers of NFSv3 that this server does not use. An administrator's command always runs."""
    if check.command("check") or check.program in ("nfs", "rquotad"):
        return True
    return 3 in profile.versions and (profile.has_lock_manager or check.program not in ("nlockmgr", "status"))


def _run_check(node: Node, check: NfsCheck, profile: ServerProfile, before: dict[str, str]) -> _Result:
    reason, is_silent = "", False
    try:
        with tolerate_check_errors(node):
            if check.command("check"):
                _shell(node, check.command("check"))
            else:
                _ping_service(node, check, profile)
    except ServiceError as error:
        reason, is_silent = str(error), isinstance(error, oncrpc.RpcTimeoutError)
    current = _statistics(node, check)
    is_busy = is_silent and bool(current) and before.get(check.service, current) != current
    return _Result(reason, is_silent, is_busy, current)


def _ping_service(node: Node, check: NfsCheck, profile: ServerProfile) -> None:
    """Call procedure 0 of each configured version over each configured transport. Raises ServiceError."""
    service = _PROGRAMS[check.program]
    versions = (check.versions if check.program != "portmapper" else ()) or (service.version,)
    if check.program == "nfs":
        versions = tuple(each for each in versions if each in profile.versions) or profile.versions
    accepts_any_version = check.program == "nfs" and not check.versions
    is_nfs_server = check.program in _ON_STORAGE
    for family in check.families:
        is_ipv6 = family.endswith("6")
        option, default = (
            ("CTDB_RPCINFO_LOCALHOST6", "::1") if is_ipv6 else ("CTDB_RPCINFO_LOCALHOST", LOCALHOST)
        )
        address = node.option(option, (is_nfs_server and profile.address) or default)
        transport = "tcp" if is_nfs_server and not profile.serves_udp else family.removesuffix("6")
        # A server need not register version 4 with the port mapper, nor serve it by UDP.
        version_4 = (address, RpcService("nfs", oncrpc.NFS, 4, profile.port), "tcp")
        for version in versions:
            if (check.program, version) == ("nfs", 4):
                _call_null(*version_4)
                continue
            try:
                _call_null(address, replace(service, version=version), transport)
            except ServiceError as error:
                if isinstance(error, oncrpc.RpcTimeoutError) or not accepts_any_version:
                    raise
                try:
                    _call_null(*version_4)
                except ServiceError:
                    raise error from None


def _call_null(address: str, service: RpcService, transport: str) -> None:
    """Raise ServiceError unless the service answers. A refusal is an answer."""
    with suppress(oncrpc.RpcRefusedError):
        oncrpc.null(address, service, transport, timeout_s=_RPC_TIMEOUT_S)


def _statistics(node: Node, check: NfsCheck) -> str:
    """The output of the check's statistics command; empty if there is none, or if it fails."""
    if not check.command("stats"):
        return ""
    try:
        if check in DEFAULTS:  # This saves each health check a shell.
            return _KERNEL_STATISTICS.read_text(encoding="ascii")
        return _shell(node, check.command("stats"))
    except (ServiceError, OSError):
        return ""


def _restart(node: Node, check: NfsCheck, restart: Callable[[str], None]) -> None:
    try:
        if not check.command("start"):
            restart(check.service)
            return
        for verb in ("stop", "debug", "start"):
            if check.command(verb):
                output = _shell(node, check.command(verb), check=verb == "start")
                if verb == "debug":
                    node.warnings.extend(output.splitlines())
    except ServiceError as error:
        node.warnings.append(str(error))


def _shell(node: Node, line: str, *, check: bool = True) -> str:
    """Run a command of a check file, which may use the functions of event scripts. Returns its output."""
    functions = '. "$CTDB_BASE/functions"; ' if (node.base / "functions").exists() else ""
    return commands.run(
        ["sh", "-c", functions + line],
        timeout_s=_COMMAND_TIMEOUT_S,
        check=check,
        environ={"CTDB_BASE": str(node.base)},
        title=f"sh -c {line}",
    ).output
