# SPDX-License-Identifier: GPL-3.0-or-later
"""Usage of file systems, memory and CPUs, each with a threshold for warnings and one for failure.

A warning is logged once when usage passes the limit, and once when it is back below. Meanwhile it is part of
the verdict. A failure is logged at each `monitor` event.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import psutil

from ctdbpy.conditions import codes
from ctdbpy.config.schema import script_variables
from ctdbpy.config.schema.script_variables import LOAD_MAX, PERCENT_MAX, read_directory_limits
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import checks, configured
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.storage import directories
from ctdbpy.store.disk_errors import usable_bytes

FILE_SYSTEMS: Final = "CTDB_MONITOR_FILESYSTEM_USAGE"
MEMORY: Final = "CTDB_MONITOR_MEMORY_USAGE"
LOAD: Final = "CTDB_MONITOR_LOAD"

_WARN_FILE_SYSTEM: Final = 90
_WARN_MEMORY: Final = "80"
#: Total timeout for the file systems without an UNHEALTHY threshold: they must not delay other scripts.
_HUNG_TIMEOUT_S: Final = 5.0
_TOP_PROCESSES: Final = 5
#: With less free space than this, a database cannot grow.
_FULL_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Limits:
    """The percentages at which usage causes a warning, and makes the node unhealthy. None: never."""

    warn: int | None
    unhealthy: int | None


@dataclass(frozen=True, slots=True)
class Usage:
    """How much of a resource is used, in percent."""

    resource: str
    percent: int
    limits: Limits
    #: For a file system: its directory.
    path: str = ""


#: The resources whose high usage the log has mentioned already.
_WARNED: Final = StateFile("system/warned.json", set[str])


def run(node: Node, event: Event) -> None:
    """Handle an event. Raises ServiceError if the node should become unhealthy."""
    if event.name != "monitor":
        return
    # First, because the other checks write to that disk.
    with checks.tolerate_check_errors(node):
        _check_database_space(node)
    before = _WARNED.read(node) or set()
    warned: set[str] = set()
    errors: list[str] = []
    for usage in _usages(node, errors):
        if _is_over(usage.percent, usage.limits.unhealthy):
            errors.append(
                f"{usage.resource} is at {usage.percent} %, and the limit is {usage.limits.unhealthy} %"
            )
            if usage.resource == "memory" and usage.resource not in before:
                errors.append(f"the biggest processes are {_largest_processes()}")
        elif _is_over(usage.percent, usage.limits.warn):
            # Caches of storage servers often fill the memory, so its default limit is only for the log.
            if usage.resource != "memory" or node.option(MEMORY):
                code = codes.DISK_USAGE_HIGH if usage.path else codes.RESOURCE_USAGE_HIGH
                node.conditions.append(
                    code(resource=usage.resource, path=usage.path, percent=usage.limits.warn)
                )
            if usage.resource not in before:
                node.warnings.append(
                    f"WARNING: {usage.resource} is at {usage.percent} % "
                    f"(warning from {usage.limits.warn} % on)"
                )
        else:
            if usage.resource in before:
                node.warnings.append(f"NOTICE: {usage.resource} is back at {usage.percent} %")
            continue
        warned.add(usage.resource)
    if warned != before:
        with checks.tolerate_check_errors(node):
            _WARNED.write(node, warned)
    if errors:
        raise ServiceError(codes.RESOURCES_EXHAUSTED(errors="; ".join(errors)))


def read_limits(node: Node, option: str, text: str, maximum: int = PERCENT_MAX) -> Limits:
    """Parse `WARN[:UNHEALTHY]`, where an empty number means no limit. Raises ServiceError."""
    try:
        return Limits(*script_variables.read_limits(text, maximum))
    except ValueError:
        raise node.option_error(
            option, f"'{text}' is not WARN[:UNHEALTHY] in percent, each up to {maximum} or empty"
        ) from None


def _usages(node: Node, errors: list[str]) -> Iterator[Usage]:
    """Yield each usage. Directories that cannot be reached are added to `errors`."""
    file_systems = {}
    with checks.tolerate_check_errors(node):
        file_systems = dict(_file_systems(node))
    for directory, limits in file_systems.items():
        with checks.tolerate_check_errors(node):
            if usage := _file_system_usage(node, directory, limits, len(file_systems), errors):
                yield usage
    with checks.tolerate_check_errors(node):
        yield Usage("memory", _memory_percent(), read_limits(node, MEMORY, node.option(MEMORY, _WARN_MEMORY)))
    with checks.tolerate_check_errors(node):
        percent = int(100 * psutil.getloadavg()[1] / (psutil.cpu_count() or 1))
        load = read_limits(node, LOAD, node.option(LOAD), LOAD_MAX)
        yield Usage("the load per CPU (5 minutes)", percent, load)


def _file_systems(node: Node) -> Iterator[tuple[str, Limits]]:
    words = node.option_list(FILE_SYSTEMS)
    for word in words:
        try:
            directory, *limits = read_directory_limits(word)
        except ValueError:
            raise node.option_error(
                FILE_SYSTEMS, f"'{word}' is not DIRECTORY:WARN[:UNHEALTHY] in percent"
            ) from None
        yield directory, Limits(*limits)
    if not words:
        for directory in _database_directories(node):
            yield directory, Limits(_WARN_FILE_SYSTEM, None)


def _database_directories(node: Node) -> list[str]:
    """One directory for each file system that has databases. These are local, so they do not hang."""
    by_device: dict[object, str] = {}
    for path in configured.paths(node).databases:
        by_device.setdefault(path.stat().st_dev if path.exists() else path, str(path))
    return list(by_device.values())


def _check_database_space(node: Node) -> None:
    for directory in _database_directories(node):
        with suppress(FileNotFoundError):
            status = os.statvfs(directory)
            if status.f_blocks and usable_bytes(status) < _FULL_BYTES:
                node.conditions.append(codes.DATABASE_DISK_FULL(path=directory))


def _file_system_usage(
    node: Node, directory: str, limits: Limits, count: int, errors: list[str]
) -> Usage | None:
    # Each file system has its own state directory, so one that hangs does not stop the checks of the others.
    state_dir = node.state_dir(f"system/{directory.strip('/').replace('/', '-') or 'root'}")
    timeout_s = _HUNG_TIMEOUT_S / count if limits.unhealthy is None else None
    try:
        with checks.report_long_wait(node, lambda: codes.SCRIPT_WAITS(what=f"the directory '{directory}'")):
            [found] = directories.probe_in_child(
                [directory], _used_percent, state=state_dir, timeout_s=timeout_s
            )
    except TimeoutError as error:
        found = error
    if not isinstance(found, OSError):
        return Usage(f"file system '{directory}'", found, limits, directory)
    problem = codes.DIRECTORY_UNREACHABLE(
        what="the directory", path=directory, error=found.strerror or found, more=""
    )
    if limits.unhealthy is None:
        node.conditions.append(problem)
    else:
        errors.append(problem.text)
    return None


def _used_percent(directory: str) -> int:
    directories.stat_directory(directory)
    return round(psutil.disk_usage(directory).percent)


def _memory_percent() -> int:
    """Used memory and swap space together."""
    memory, swap = psutil.virtual_memory(), psutil.swap_memory()
    return int(100 * (memory.total - memory.available + swap.used) / (memory.total + swap.total))


def _largest_processes() -> str:
    found = [
        (p.info["memory_info"], p.info["name"], p.pid) for p in psutil.process_iter(["memory_info", "name"])
    ]
    known = sorted(((memory.rss >> 20, name, pid) for memory, name, pid in found if memory), reverse=True)
    return ", ".join(f"{name}[{pid}] with {size} MiB" for size, name, pid in known[:_TOP_PROCESSES])


def _is_over(percent: int, limit: int | None) -> bool:
    return limit is not None and percent >= limit
