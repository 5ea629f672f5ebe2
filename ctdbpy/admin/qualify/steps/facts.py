# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects facts about a node: versions, mount, limits, kernel settings, clock, disks."""

from __future__ import annotations

import ctypes
import os
import stat
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ctdbpy.admin.qualify.saved_reports import save
from ctdbpy.admin.qualify.steps.state import AgentState
from ctdbpy.admin.qualify.versions import mount_facts, versions
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.nodes import PORT_DEFAULT
from ctdbpy.diagnosis.checks.disks import o2cb_timeout_s
from ctdbpy.diagnosis.checks.multipath import paths_of
from ctdbpy.errors import ConfigError
from ctdbpy.host.process import realtime

_SYSCTLS: Final = (
    *("net.ipv4.ip_nonlocal_bind", "net.ipv4.conf.all.arp_ignore", "net.ipv4.conf.all.arp_announce"),
    *("net.netfilter.nf_conntrack_max", "net.netfilter.nf_conntrack_count", "fs.lease-break-time"),
)
#: The return value of adjtimex(2) if the clock is not synchronized.
_TIME_ERROR: Final = 5
_TIMEX_BYTES: Final = 512


def facts(_state: AgentState, *, path: str) -> dict[str, Any]:
    """All facts that need no measurement."""
    paths = Paths.from_environment(os.environ)
    return {
        "versions": versions(),
        "mount": mount_facts(path),
        "settings": {name: found for name in _SYSCTLS if (found := _read_sysctl(name)) is not None},
        "signals": _signal_queue(),
        "daemon": _daemon_scheduling(paths.pidfile),
        "wall_s": time.time(),
        "clock_is_kept": ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES)) != _TIME_ERROR,
        "disks": _disks_below(path),
        "heartbeat_limit_s": o2cb_timeout_s(),
        "state_directory": _nearest_directory(paths.persistent.parent),
        **_configuration_facts(paths),
    }


def priority(_state: AgentState) -> dict[str, str]:
    """Try what the daemon does when it starts. Returns what failed, with advice. Changes this agent only."""
    outcomes = {"memory": realtime.lock_memory(), "precedence": realtime.set_nice()}
    return {name: outcome.text for name, outcome in outcomes.items() if not outcome.succeeded}


def sync_times(_state: AgentState, *, directory: str, count: int, every_s: float) -> list[float]:
    """Write and sync a small file repeatedly. Returns the seconds that each sync took."""
    path = f"{directory}/.ctdbpy-qualify-{os.getpid()}"
    durations_s = []
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        os.unlink(path)  # So nothing is left, even if this process is killed.
        for number in range(count):
            os.pwrite(fd, os.urandom(4096), number % 16 * 4096)
            started_s = time.monotonic()
            os.fsync(fd)
            durations_s.append(time.monotonic() - started_s)
            time.sleep(every_s)
    finally:
        os.close(fd)
    return durations_s


def keep_report(_state: AgentState, *, text: str, name: str) -> None:
    """Store the report of the run on this node."""
    save(text, name)


def _disks_below(path: str) -> list[dict[str, str | float]]:
    """The disks that carry a file or a block device, none if it is missing."""
    try:
        found = os.stat(path)
    except OSError:
        return []
    return paths_of(found.st_rdev if stat.S_ISBLK(found.st_mode) else found.st_dev)


def _nearest_directory(path: Path) -> str:
    """The path, or the nearest directory above it that exists."""
    return str(next(each for each in (path, *path.parents) if each.is_dir()))


def _read_sysctl(name: str) -> int | None:
    try:
        return int(Path("/proc/sys", *name.split(".")).read_text())
    except (OSError, ValueError):
        return None


def _signal_queue() -> dict[str, int]:
    """The number of pending real-time signals of this user, and its limit."""
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("SigQ:"):
            waiting, _, maximum = line.split()[1].partition("/")
            return {"waiting": int(waiting), "most": int(maximum)}
    return {}


def _daemon_scheduling(pidfile: Path) -> dict[str, int] | None:
    """Locked memory and scheduling of this node's daemon, None if it does not run."""
    with suppress(OSError, ValueError):
        pid = int(pidfile.read_text())
        words = Path(f"/proc/{pid}/status").read_text().split()
        locked_kb = int(words[words.index("VmLck:") + 1])
        return {
            "locked_kb": locked_kb,
            "nice": os.getpriority(os.PRIO_PROCESS, pid),
            "policy": os.sched_getscheduler(pid),
        }
    return None


def _configuration_facts(paths: Paths) -> dict[str, Any]:
    try:
        configuration = load(paths)
    except ConfigError:
        return {"lock": "", "port": PORT_DEFAULT}
    settings = configuration.settings
    return {
        "lock": settings.lock or "",
        "port": configuration.port,
        "fence_disks": _disks_below(settings.disk_heartbeat) if settings.disk_heartbeat else [],
        "fence_threshold": settings.disk_threshold,
    }
