# SPDX-License-Identifier: GPL-3.0-or-later
"""Usage of file systems, memory and CPUs, each with a threshold for warnings and one for failure.

A warning is logged once when usage passes the limit, and once when it is back below. A failure is logged at
each `monitor` event.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import psutil

from ctdbpy.config.schema import script_variables
from ctdbpy.config.schema.script_variables import LOAD_MAX, PERCENT_MAX, read_directory_limits
from ctdbpy.errors import ServiceError
from ctdbpy.services.runtime import checks, configured, directories, state
from ctdbpy.services.runtime.event import Event

FILE_SYSTEMS: Final = "CTDB_MONITOR_FILESYSTEM_USAGE"
MEMORY: Final = "CTDB_MONITOR_MEMORY_USAGE"
LOAD: Final = "CTDB_MONITOR_LOAD"

_WARN_FILE_SYSTEM: Final = 90
_WARN_MEMORY: Final = "80"
#: Total timeout for the file systems without an UNHEALTHY threshold: they must not delay other scripts.
_HUNG_S: Final = 5.0
_BIGGEST: Final = 5


@dataclass(frozen=True, slots=True)
class Limits:
    """The percentages at which usage causes a warning, and makes the node unhealthy. None: never."""

    warn: int | None
    unhealthy: int | None


@dataclass(frozen=True, slots=True)
class Usage:
    """How much of a resource is used, in percent."""

    what: str
    percent: int
    limits: Limits


def run(event: Event) -> None:
    """Handle an event. Raises ServiceError if the node should become unhealthy."""
    if event.name != "monitor":
        return
    keep = event.keep("system")
    note = keep / "warned.json"
    kept = state.read(note)
    before = set(kept) if isinstance(kept, list) else set()
    warned: set[str] = set()
    bad: list[str] = []
    for usage in _usages(event, bad):
        if _is_over(usage.percent, usage.limits.unhealthy):
            bad.append(f"{usage.what} is at {usage.percent} %, and the limit is {usage.limits.unhealthy} %")
            if usage.what == "memory" and usage.what not in before:
                bad.append(f"the biggest processes are {_biggest()}")
        elif _is_over(usage.percent, usage.limits.warn):
            if usage.what not in before:
                event.warnings.append(
                    f"WARNING: {usage.what} is at {usage.percent} % (warning from {usage.limits.warn} % on)"
                )
        else:
            if usage.what in before:
                event.warnings.append(f"NOTICE: {usage.what} is back at {usage.percent} %")
            continue
        warned.add(usage.what)
    if warned != before:
        with checks.checking(event):
            state.write(note, sorted(warned))
    if bad:
        raise ServiceError("; ".join(bad))


def read_limits(event: Event, option: str, text: str, most: int = PERCENT_MAX) -> Limits:
    """Parse `WARN[:UNHEALTHY]`, where an empty number means no limit. Raises ServiceError."""
    try:
        return Limits(*script_variables.read_limits(text, most))
    except ValueError:
        raise event.misuse(
            option, f"'{text}' is not WARN[:UNHEALTHY] in percent, each up to {most} or empty"
        ) from None


def _usages(event: Event, bad: list[str]) -> Iterator[Usage]:
    """Yield each usage. Directories that cannot be reached are added to `errors`."""
    file_systems = {}
    with checks.checking(event):
        file_systems = dict(_file_systems(event))
    for directory, limits in file_systems.items():
        with checks.checking(event):
            if usage := _file_system(event, directory, limits, len(file_systems), bad):
                yield usage
    with checks.checking(event):
        yield Usage("memory", _memory_percent(), read_limits(event, MEMORY, event.text(MEMORY, _WARN_MEMORY)))
    with checks.checking(event):
        percent = int(100 * psutil.getloadavg()[1] / (psutil.cpu_count() or 1))
        load = read_limits(event, LOAD, event.text(LOAD), LOAD_MAX)
        yield Usage("the load per CPU (5 minutes)", percent, load)


def _file_systems(event: Event) -> Iterator[tuple[str, Limits]]:
    words = event.words(FILE_SYSTEMS)
    for word in words:
        try:
            directory, *limits = read_directory_limits(word)
        except ValueError:
            raise event.misuse(
                FILE_SYSTEMS, f"'{word}' is not DIRECTORY:WARN[:UNHEALTHY] in percent"
            ) from None
        yield directory, Limits(*limits)
    if not words:
        for path in configured.paths(event).databases:
            yield str(path), Limits(_WARN_FILE_SYSTEM, None)


def _file_system(event: Event, directory: str, limits: Limits, count: int, bad: list[str]) -> Usage | None:
    # Each file system has its own state directory, so one that hangs does not stop the checks of the others.
    keep = event.keep(f"system/{directory.strip('/').replace('/', '-') or 'root'}")
    timeout_s = _HUNG_S / count if limits.unhealthy is None else None
    try:
        with checks.waiting(event, lambda: f"the directory '{directory}'"):
            [found] = directories.look([directory], _used_percent, state=keep, timeout_s=timeout_s)
    except TimeoutError as error:
        found = error
    if not isinstance(found, OSError):
        return Usage(f"file system '{directory}'", found, limits)
    reason = f"cannot reach the directory '{directory}': {found.strerror or found}"
    (event.troubles if limits.unhealthy is None else bad).append(reason)
    return None


def _used_percent(directory: str) -> int:
    directories.reach(directory)
    return round(psutil.disk_usage(directory).percent)


def _memory_percent() -> int:
    """Used memory and swap space together."""
    memory, swap = psutil.virtual_memory(), psutil.swap_memory()
    return int(100 * (memory.total - memory.available + swap.used) / (memory.total + swap.total))


def _biggest() -> str:
    found = [
        (p.info["memory_info"], p.info["name"], p.pid) for p in psutil.process_iter(["memory_info", "name"])
    ]
    known = sorted(((memory.rss >> 20, name, pid) for memory, name, pid in found if memory), reverse=True)
    return ", ".join(f"{name}[{pid}] with {size} MiB" for size, name, pid in known[:_BIGGEST])


def _is_over(percent: int, limit: int | None) -> bool:
    return limit is not None and percent >= limit
