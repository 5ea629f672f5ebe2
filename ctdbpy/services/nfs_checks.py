# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks that the RPC services of NFS answer, and restarts those that do not.

Checks are read from the files `NN.SERVICE.check` in nfs-checks.d, in upstream's format. Without any such file
the DEFAULTS are used.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from ctdbpy.config.nfs_checks import Check, check_files, read_check
from ctdbpy.errors import ConfigError, ServiceError
from ctdbpy.services import commands, oncrpc, state
from ctdbpy.services.event import Event
from ctdbpy.services.oncrpc import Service

_PROGRAMS: Final = {
    "portmapper": Service("portmapper", oncrpc.PORTMAPPER, 2, oncrpc.PORTMAPPER_PORT),
    "status": Service("status", oncrpc.STATUS, 1),
    "nfs": Service("nfs", oncrpc.NFS, 3),
    "mountd": Service("mountd", oncrpc.MOUNT, 3),
    "nlockmgr": Service("nlockmgr", oncrpc.LOCK_MANAGER, 4),
    "rquotad": Service("rquotad", oncrpc.QUOTA, 1),
}
_RPC_LIMIT_S: Final = 5.0
_COMMAND_LIMIT_S: Final = 10.0
_HERE: Final = "127.0.0.1"
_NFS_PORT: Final = 2049
_FAILURES: Final = "failures"
_STATISTICS: Final = "statistics"


DEFAULTS: Final = (
    Check("portmapper"),
    Check("status", unhealthy_after=6, restart_every=2),
    # The kernel's statistics. NFS-Ganesha has no such file.
    Check(
        "nfs",
        unhealthy_after=2,
        restart_every=10,
        commands=(("service_stats_cmd", "cat /proc/net/rpc/nfsd"),),
    ),
    Check("nlockmgr", unhealthy_after=6, restart_every=2),
    Check("mountd", unhealthy_after=6, restart_every=2),
)


def wanted(event: Event) -> list[Check]:
    """The checks of this node, in their order. Raises ServiceError about a file that cannot be read."""
    directory = Path(event.text("CTDB_NFS_CHECKS_DIR", str(event.base / "nfs-checks.d")))
    return [read(file) for file in check_files(directory)] or list(DEFAULTS)


def read(file: Path) -> Check:
    """Read one check file. Raises ServiceError."""
    try:
        return read_check(file)
    except ConfigError as error:
        raise ServiceError(str(error)) from None


def run(event: Event, checks: list[Check], restart: Callable[[str], None], directory: Path) -> None:
    """Run all checks at the same time, then restart services that have failed often enough.

    directory: where failures are counted between events. Raises ServiceError if a service has failed often
    enough to make the node unhealthy.
    """
    counts = _read(directory / _FAILURES)
    statistics = _read(directory / _STATISTICS)
    with ThreadPoolExecutor(max(1, len(checks))) as pool:
        results = list(pool.map(lambda check: _look(event, check), checks))
    complaint = ""
    try:
        for check, result in zip(checks, results, strict=True):
            name, reason = check.service, result.reason
            before, statistics[name] = statistics.get(name), result.statistics
            if result.is_silent and result.statistics and before not in (None, result.statistics):
                event.warnings.append(f"{reason}; it counts as busy, because its statistics have changed")
                reason = ""
            counts[name] = int(counts.get(name, 0)) + 1 if reason else 0
            failures = counts[name]
            if not reason:
                continue
            is_enough = 0 < check.unhealthy_after <= failures
            times = "1 failure" if failures == 1 else f"{failures} failures in a row"
            if is_enough and not complaint:
                complaint = f"{reason} ({times})"
            elif not is_enough:
                event.warnings.append(f"{reason} ({times})")
            if check.restart_every and failures % check.restart_every == 0:
                event.warnings.append(f"{name} is restarted")
                _restart(event, check, restart)
    finally:
        state.write(directory / _FAILURES, counts)
        state.write(directory / _STATISTICS, statistics)
    if complaint:
        raise ServiceError(complaint)


def forget(directory: Path) -> None:
    """Set all counts of failures back to 0."""
    state.forget(directory / _FAILURES)
    state.forget(directory / _STATISTICS)


# -- private -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Result:
    """reason: why the check failed, or "" if it did not. is_silent: no answer came in time."""

    reason: str = ""
    is_silent: bool = False
    statistics: str = ""


def _look(event: Event, check: Check) -> _Result:
    reason, is_silent = "", False
    try:
        if check.command("check"):
            _shell(event, check.command("check"))
        else:
            _ask(event, check)
    except ServiceError as error:
        reason, is_silent = str(error), isinstance(error, oncrpc.SilenceError)
    return _Result(reason, is_silent, _statistics(event, check))


def _ask(event: Event, check: Check) -> None:
    """Call procedure 0 of each wanted version over each wanted transport. Raises ServiceError."""
    service = _PROGRAMS[check.program]
    versions = check.versions if check.program != "portmapper" else ()
    is_any = check.program == "nfs" and not versions
    for family in check.families:
        is_ipv6 = family.endswith("6")
        option, default = ("CTDB_RPCINFO_LOCALHOST6", "::1") if is_ipv6 else ("CTDB_RPCINFO_LOCALHOST", _HERE)
        address, transport = event.text(option, default), family.removesuffix("6")
        for version in versions or (service.version,):
            try:
                oncrpc.null(address, replace(service, version=version), transport, timeout_s=_RPC_LIMIT_S)
            except oncrpc.SilenceError:
                raise
            except ServiceError:
                if not (is_any and _speaks_4(address)):
                    raise


def _speaks_4(address: str) -> bool:
    """Whether the server answers NFSv4. A server for version 4 alone need not be known to the port mapper."""
    try:
        oncrpc.null(address, Service("nfs", oncrpc.NFS, 4, _NFS_PORT), timeout_s=_RPC_LIMIT_S)
    except ServiceError:
        return False
    return True


def _statistics(event: Event, check: Check) -> str:
    """The output of the check's statistics command; empty if there is none, or if it fails."""
    if not check.command("stats"):
        return ""
    try:
        return _shell(event, check.command("stats"))
    except ServiceError:
        return ""


def _restart(event: Event, check: Check, restart: Callable[[str], None]) -> None:
    try:
        if not check.command("start"):
            restart(check.service)
            return
        for verb in ("stop", "debug", "start"):
            if check.command(verb):
                said = _shell(event, check.command(verb), check=verb == "start")
                if verb == "debug":
                    event.warnings.extend(said.splitlines())
    except ServiceError as error:
        event.warnings.append(str(error))


def _shell(event: Event, line: str, *, check: bool = True) -> str:
    """Run a command of a check file, which may use the functions of event scripts. Returns its output."""
    functions = '. "$CTDB_BASE/functions"; ' if (event.base / "functions").exists() else ""
    return commands.run(
        ["sh", "-c", functions + line],
        timeout_s=_COMMAND_LIMIT_S,
        check=check,
        environ={"CTDB_BASE": str(event.base)},
        title=f"sh -c {line}",
    ).output


def _read(file: Path) -> dict[str, Any]:
    found = state.read(file)
    return found if isinstance(found, dict) else {}
