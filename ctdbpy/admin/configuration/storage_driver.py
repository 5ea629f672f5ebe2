# SPDX-License-Identifier: GPL-3.0-or-later
"""Chooses the setting `storage driver` for `cluster init` and `migrate`: one that works on every host."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import ctdbpy
from ctdbpy.config.schema.mounts import cluster_mounts, mount_of
from ctdbpy.config.schema.storage import CEPHFS, FILE_SYSTEMS, detect_driver, driver_of
from ctdbpy.errors import CtdbpyError, ProgramError, ProgramTimeout
from ctdbpy.programs import run_program
from ctdbpy.servers.smb import testparm
from ctdbpy.servers.smb.installation import build_option

#: Longer than Ceph's timeouts for two users.
_PROBE_TIMEOUT_S: Final = 60.0
_DETECTION: Final = "ctdbpy.daemon.helpers.storage_drivers.detection"
_CEPH_CONF: Final = Path("/etc/ceph/ceph.conf")
NO_QUORUM: Final = "it needs a quorum, such as a cluster lock"


@dataclass(frozen=True, slots=True)
class DriverChoice:
    """setting: "" for no driver. note: what was done and why; "" if no driver exists for the file system."""

    setting: str = ""
    note: str = ""


def probe_driver() -> dict[str, Any]:
    """Try the driver for this host's storage. Returns JSON data, which is empty if there is no driver."""
    direct = None if detect_driver() else _find_direct_cephfs()
    if not (driver := detect_driver() or CEPHFS * (direct is not None)):
        return {}
    # In a process of its own, because the file system's libraries can hang.
    environ = {"PYTHONPATH": str(Path(ctdbpy.__path__[0]).parent)}
    argv = [sys.executable, "-S", "-P", "-m", _DETECTION, *[driver] * (direct is not None)]
    try:
        done = run_program(argv, timeout_s=_PROBE_TIMEOUT_S, check=True, environ=environ)
    except ProgramTimeout:
        return {"driver": driver, "problem": f"the file system has not answered in {_PROBE_TIMEOUT_S:g} s"}
    except ProgramError as error:
        return {"driver": driver, "problem": f"the probe has failed: {error.reason}"}
    found = {"driver": driver, **json.loads(done.stdout)}
    if direct is not None and "used" in found:
        found |= {
            "is_direct": True,
            "used": [e for e in found["used"] if e in direct or not all(direct or [""])],
        }
    return found


def choose_driver(probes: Mapping[str, Mapping[str, Any]], obstacle: str = "") -> DriverChoice:
    """probes: by host, what `probe_driver` has returned. obstacle: why the cluster can have no driver."""
    first = next(filter(None, probes.values()), None)
    if first is None or len(probes) < 2:
        return DriverChoice()
    known = FILE_SYSTEMS[first["driver"]]
    if problem := obstacle or _problem(probes, known.title):
        return DriverChoice("", f"no storage driver is set: {problem}; {known.without_driver}")
    setting = _with_name(first["setting"], *_shared_names(probes))
    effect = f"{known.with_driver}; '--storage-driver none' prevents that"
    return DriverChoice(setting, f"the storage driver is '{setting}': {effect}")


def _find_direct_cephfs() -> set[str] | None:
    """The file systems of Ceph that Samba's shares reach without a mount; "" is the default one.

    Empty if there is no such share yet, but nothing else to share. None if the host does not use CephFS so.
    """
    if cluster_mounts() or not shutil.which("smbd"):
        return None  # An eviction would count as a fence, but not keep the host from that file system.
    with suppress(CtdbpyError):
        # Without a daemon, testparm may fail to read the registry, and print nothing.
        configuration = testparm.read_leniently()
        if used := configuration.direct_storage():
            return {name for kind, name in used if kind == CEPHFS} or None
        if any((mount := mount_of(e.directory)) and not mount.is_disk for e in configuration.shares()):
            return None
        if _CEPH_CONF.exists() and Path(build_option("MODULESDIR"), "vfs/ceph.so").exists():
            return set()
    return None


def _problem(probes: Mapping[str, Mapping[str, Any]], title: str) -> str:
    owners: dict[str, str] = {}
    for host, probe in probes.items():
        if problem := probe.get("problem", f"{title} is not mounted"):
            return f"{host}: {problem}"
        for address in probe["addresses"] if FILE_SYSTEMS[probe["driver"]].evicts else ():
            if owners.setdefault(address, host) != host:
                return f"{title} sees {owners[address]} and {host} at the same address, {address}"
    if len(settings := sorted({each["setting"] for each in probes.values()})) > 1:
        return f"some hosts need '{settings[0]}', and others '{settings[1]}'"
    if not (names := _shared_names(probes)):
        return "the hosts have mounted different file systems"
    if len(names) > 1:
        example = _with_name(settings[0], names[0])
        verb = "can reach" if any(each.get("is_direct") for each in probes.values()) else "have mounted"
        return f"all hosts {verb} {' and '.join(names)}; name the NAS's, as in '{example}'"
    return ""


def _with_name(setting: str, name: str) -> str:
    """The setting for one file system or volume, so that none that is mounted later counts as the NAS's."""
    option = FILE_SYSTEMS[driver_of(setting)].name_option
    return f"{setting} {option}={name}" if option else setting


def _shared_names(probes: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """The file systems or volumes that all hosts use."""
    return sorted(set.intersection(*(set(each["used"]) for each in probes.values())))
