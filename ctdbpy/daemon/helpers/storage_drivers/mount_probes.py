# SPDX-License-Identifier: GPL-3.0-or-later
"""Probes each mount of a file system. A hung mount delays neither other probes nor the probe of a remount."""

from __future__ import annotations

import json
import os
import signal
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from ctdbpy.config.schema.mounts import MOUNTS, Mount, mount_of
from ctdbpy.config.schema.storage import (
    CEPHFS,
    FILE_SYSTEMS,
    GLUSTERFS,
    mount_points,
    mounts_of,
    saved_files,
    served_directly,
)
from ctdbpy.daemon.helpers.storage_drivers import glusterfs, remount
from ctdbpy.daemon.helpers.storage_drivers.driver import SILENT, WORKS, MountFinding, load
from ctdbpy.daemon.helpers.storage_drivers.gluster_deadlocks import Deadlocks
from ctdbpy.daemon.helpers.storage_drivers.write_probes import WriteProbes

TIMEOUT_S: Final = 2.0
_DEAD: Final = ("evicted", "crashed")


class MountProbes:
    """Probes the mounts of a built-in driver's file system. With another driver it finds none.

    probe_direct: for a host without mounts, probes a CephFS that its servers reach themselves, by its name.
    """

    def __init__(self, driver: str, probe_direct: Callable[[str], MountFinding] | None = None) -> None:
        self._driver = driver
        self._probe_direct = probe_direct
        self._direct_probes: dict[str, Future[MountFinding]] = {}
        self._table = b""
        self._deadlocks = Deadlocks()
        self._writes = WriteProbes()
        self._probes: dict[str, Future[MountFinding]] = {}

    def probe(self, journal: str, cluster_lock: str, writes: bool = False) -> list[tuple[str | bool, ...]]:
        """The fields of each `inputs.ProbedMount`. journal: that of `remount`; "" if that is off.

        writes: see `effects.ProbeStorage`.
        """
        if self._driver not in FILE_SYSTEMS:
            return []
        hung = set(filter(self._is_hung, self._probes))
        found = self._run()
        if journal:
            # No server runs during the retries, so a node that has some of its storage is left alone.
            remount.note_failed_boot(Path(journal), () if found else share_mounts())
            for each in remount.read_journal(Path(journal))["mounts"]:
                if found.get(each, SILENT)[0] not in _DEAD:
                    found[each] = ("unmounted", f"'{each}' did not work, and was unmounted")
        if not found and self._probe_direct:
            return self._run_direct(self._probe_direct)
        unused = unused_mounts(mounts_of(self._driver), cluster_lock)
        if journal and self._driver == GLUSTERFS:
            for each in self._deadlocks.find(time.monotonic()) & found.keys() - unused:
                if not remount.obstacle(each):
                    # No server could be stopped before that.
                    for pid in glusterfs.client_processes(each):
                        with suppress(ProcessLookupError):
                            os.kill(pid, signal.SIGKILL)
                    found[each] = (
                        "evicted",
                        f"the GlusterFS client of '{each}' had deadlocked, and was killed",
                    )
        working = {each for each, finding in found.items() if finding == WORKS}
        unwritable = self._probe_writes(working - unused, writes=writes)
        return [
            (
                each,
                state,
                error,
                remount.obstacle(each) if journal and state in _DEAD else "",
                state == "unmounted" or each not in unused,
                each in hung and state == SILENT[0],
                True,
                each in unwritable,
            )
            for each, (state, error) in found.items()
        ]

    def used_paths(self, cluster_lock: str) -> list[str] | None:
        """See `inputs.StorageProbed`. The saved mounts count only if one of them is mounted."""
        named = list(_saved_mounts())
        if self._driver not in FILE_SYSTEMS or set(named).isdisjoint(mount_points(self._driver)):
            return None
        return [*named, cluster_lock] if cluster_lock.startswith("/") else named

    def _probe_writes(self, working: set[str], *, writes: bool) -> set[str]:
        """The mount points that fail a write. Other drivers' own probes reach the disks or their servers."""
        if self._driver != CEPHFS:
            return set()
        mounts = [each for each in mounts_of(CEPHFS) if each.mount_point in working]
        return self._writes.find_failing(mounts, TIMEOUT_S, is_proof=writes)

    def _run(self) -> dict[str, MountFinding]:
        if (table := MOUNTS.read_bytes()) != self._table:
            self._table, self._probes = table, {}
        mounts = mount_points(self._driver)
        # The answer to an earlier probe may be from before an eviction, so it does not count.
        probe = load(self._driver).probe_mount
        new = {each: _start(partial(probe, each)) for each in mounts if not self._is_hung(each)}
        self._probes |= new
        done = wait(new.values(), TIMEOUT_S).done
        if MOUNTS.read_bytes() != table:
            # A probe may have reached the directory below its mount.
            done = set()
        return {each: new[each].result() if new.get(each) in done else SILENT for each in mounts}

    def _is_hung(self, mount_point: str) -> bool:
        return mount_point in self._probes and not self._probes[mount_point].done()

    def _run_direct(self, probe: Callable[[str], MountFinding]) -> list[tuple[str | bool, ...]]:
        hung = {name: each for name, each in self._direct_probes.items() if not each.done()}
        self._direct_probes = {
            name: hung.get(name) or _start(partial(probe, name)) for name in served_directly(CEPHFS)
        }
        done = wait((each for name, each in self._direct_probes.items() if name not in hung), TIMEOUT_S).done
        return [
            (
                f"{name or CEPHFS}:/",
                *(each.result() if each in done else SILENT),
                "",
                True,
                name in hung,
                False,
            )
            for name, each in self._direct_probes.items()
        ]


def _start(probe: Callable[[], MountFinding]) -> Future[MountFinding]:
    answer: Future[MountFinding] = Future()
    threading.Thread(target=lambda: answer.set_result(probe()), daemon=True).start()
    return answer


def unused_mounts(mounts: Sequence[Mount], cluster_lock: str) -> set[str]:
    """The mount points that no share needs, according to what the event scripts have saved.

    Empty if they name none of these mounts: the servers may have sessions of their own.
    """
    named = set(_saved_mounts())
    if named.isdisjoint(each.mount_point for each in mounts):
        return set()
    if cluster_lock.startswith("/") and (mount := mount_of(cluster_lock)):
        named.add(mount.mount_point)
    # A bind mount has the device of its source.
    devices = {
        each.device for each in mounts if any(Path(each.mount_point).is_relative_to(at) for at in named)
    }
    return {each.mount_point for each in mounts if each.device not in devices}


def share_mounts() -> list[str]:
    """The mount points of shares and exports that other nodes may write to as well."""
    return [each for each, is_local in _saved_mounts().items() if not is_local]


def _saved_mounts() -> dict[str, bool]:
    found: dict[str, bool] = {}
    for file in saved_files("*.mounts"):
        with suppress(OSError, ValueError, TypeError):
            found.update(json.loads(file.read_bytes()))
    return found
