# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps a node from serving the dead mounts of a cluster file system, and mounts them again.

A mount is dead if the file system has evicted this node, or if its FUSE process has ended. The node then

1. turns unhealthy, and kills its servers (event `storagelost`), which may have sessions of their own,
2. waits until the cluster has admitted it again: until then the eviction is its fence,
3. replaces the dead mounts (`Remount`),
4. runs `startup` or `monitor` again, whose scripts start the servers.

Each step follows from what a probe has found, so a daemon that starts in the middle goes on from there.

Source: docs/decisions/029.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.effects import LogLevel, ProbeStorage, Remount
from ctdbpy.core.inputs import MountState, ProbedMount, Remounted, StorageProbed
from ctdbpy.core.model.parts import Part
from ctdbpy.core.model.roles import ServiceState
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import NOBODY, State
from ctdbpy.policy import rules
from ctdbpy.wire.constants import NodeFlag, RunState

#: The mounts are probed at this interval, and sooner while this node may have been released.
PROBE_INTERVAL_S: Final = 5.0
RETRY_S: Final = 1.0
#: A mount that has not answered its probe hangs if it has not done so after this further time.
SLOW_RETRY_S: Final = 2.0
#: A release that the leader has cancelled may still happen, up to this time after this node's suspension.
LATE_RELEASE_S: Final = 10.0
#: After a suspension, clients wait at most this long for a probe. An evicted mount answers at once.
VERIFY_TIMEOUT_S: Final = 2.0
#: Waits between attempts to mount. The last one repeats. They begin again after a pause of `STABLE_S`.
BACKOFF_S: Final = (
    rules.REPLACE_MOUNT.limits["retry_s"],
    2,
    4,
    8,
    15,
    rules.REPLACE_MOUNT.limits["retry_max_s"],
)
STABLE_S: Final = 30.0
_DEAD: Final = (MountState.EVICTED, MountState.CRASHED, MountState.UNMOUNTED)
_WARNING_KEY: Final = "mounts"


class _EventResult(Protocol):
    @property
    def is_good(self) -> bool: ...

    @property
    def text(self) -> str: ...


@dataclass(eq=False, repr=False)
class MountMonitor:
    """Keeps what `state.storage` says about this host's mounts."""

    _state: State
    _runner: Runner
    _run_event: Callable[[str], Awaitable[_EventResult]]

    def __post_init__(self) -> None:
        self._suspect_until_s = 0.0
        #: The mounts that worked at each of the last two probes before a fault was suspected.
        self._working_mounts: tuple[set[str], set[str]] = (set(), set())
        #: Mounts that were replaced, and have not worked since.
        self._replaced: set[str] = set()
        self._probe: Promise[StorageProbed] = Promise()
        self._remount: Promise[Remounted] = Promise()
        #: This node was left out since the last probe began, and since its servers were last killed.
        self._is_probe_outdated = self._was_left_out = False
        #: Done when there is a reason to probe before the interval has passed.
        self._wake: Promise[None] = Promise()
        self._facts = (False, False, False)
        self._is_slow = False
        self._attempts = 0
        self._retry_s = 0.0
        self._failure = ""

    async def prepare_start(self) -> None:
        """Probe before the event `init`. A lock file may lie on a dead mount, and `init` would fail there."""
        state = self._state
        if state.config.remounts and state.cluster_lock.startswith("/"):
            await self._check()

    def begin(self) -> None:
        """Keep probing this host's mounts."""
        if self._state.config.has_storage_driver:
            self._runner.spawn("probe the storage", self._probe_loop())

    def reconcile(self) -> None:
        """Track suspensions. Probe at once when this node turns unhealthy, may mount, or has to write."""
        state = self._state
        if not state.config.has_storage_driver:
            return
        if state.lease.suspended:
            self._suspect_until_s = state.now_s + LATE_RELEASE_S
            state.storage.unverified_until_s = math.inf
        elif state.storage.unverified_until_s == math.inf:
            # A leader may have evicted this node for a recovery that then included it, or failed.
            state.storage.unverified_until_s = state.now_s + VERIFY_TIMEOUT_S
            self._wake.resolve(None)
        facts = (self._is_unhealthy, state.storage.holds_servers and self._may_mount, state.parts.must_write)
        if any(new > old for new, old in zip(facts, self._facts, strict=True)):
            self._wake.resolve(None)
        self._facts = facts

    def on_left_out(self) -> None:
        """The other nodes may have released this one. It is unhealthy until a new probe succeeds."""
        storage = self._state.storage
        if self._state.config.has_storage_driver:
            storage.fault, storage.keeps_dead_mount = storage.fault or codes.MOUNT_UNVERIFIED(), False
            self._is_probe_outdated = self._was_left_out = True
            self._replaced.clear()
            self._wake.resolve(None)

    def on_probed(self, probed: StorageProbed) -> None:
        """Handle the result of a probe."""
        self._probe.resolve(probed)

    def on_remounted(self, remounted: Remounted) -> None:
        """Handle the result of `Remount`."""
        self._remount.resolve(remounted)

    # -- probing ------------------------------------------------------------------------------------

    async def _probe_loop(self) -> None:
        while True:
            self._wake = Promise()
            await self._check()
            is_urgent = self._is_suspect and not self._state.storage.keeps_dead_mount
            interval_s = SLOW_RETRY_S if self._is_slow or self._state.parts.must_write else PROBE_INTERVAL_S
            await self._runner.with_timeout(self._wake, RETRY_S if is_urgent else interval_s, None)

    async def _check(self) -> None:
        state, storage = self._state, self._state.storage
        self._probe, self._is_probe_outdated = Promise(), False
        writes = state.parts.must_write
        state.emit(ProbeStorage(writes))
        awaited_until_s = storage.unverified_until_s
        probed = await self._probe
        mounts = probed.mounts
        if storage.unverified_until_s == awaited_until_s < math.inf:
            storage.unverified_until_s = 0.0
        self._note_hang([each for each in mounts or () if each.is_used])
        state.parts.can_write = None
        if writes and mounts:
            state.parts.can_write = not any(each.fails_writes for each in mounts)
        if mounts is None or self._is_probe_outdated or state.runstate is RunState.SHUTDOWN:
            return
        mounts = tuple(each for each in mounts if each.is_mount)
        working = {each.mount_point for each in mounts if each.state is MountState.WORKS}
        self._replaced -= working
        self._working_mounts[1].update(working if self._is_suspect else ())
        needed = self._working_mounts[0] | self._working_mounts[1]
        dead = [each for each in mounts if self._must_replace(each, needed)]
        # Another mount is no reason to stop serving. It is replaced along with ours if they died together.
        dead = [each for each in dead if each.is_used or each.mount_point in needed]
        dead = dead if any(each.is_used for each in dead) else []
        needed -= {each.mount_point for each in mounts if not each.is_used}
        needed -= _given_up(needed - {each.mount_point for each in mounts}, probed.used_paths)
        ignored = [each for each in mounts if each.state in _DEAD and not dead]
        if dead:
            await self._repair(dead)
        elif self._was_left_out and state.config.remounts and not mounts and not needed:
            # Without a mount nothing shows whether the servers' own sessions were evicted.
            if state.now_s >= self._retry_s and await self._kill_servers():
                self._wake.resolve(None)
        elif self._is_suspect or any(
            each.state is MountState.EVICTED and each.mount_point in needed for each in mounts
        ):
            self._evaluate(mounts, needed)
        else:
            self._working_mounts = (self._working_mounts[1], working)
        state.set_warning(_WARNING_KEY, self._describe(ignored[0]) if ignored and not storage.fault else None)

    def _note_hang(self, mounts: Sequence[ProbedMount]) -> None:
        """A probe that is only slow shows neither that the storage works, nor that it hangs."""
        probes = self._state.parts.probes
        probes.pop(Part.STORAGE, None)
        self._is_slow = any(each.state is MountState.SILENT for each in mounts)
        if hung := [each.mount_point for each in mounts if each.is_hung]:
            probes[Part.STORAGE] = codes.STORAGE_HANGS(mount_point=hung[0])
        elif mounts and all(each.state is MountState.WORKS for each in mounts):
            probes[Part.STORAGE] = None
        # This only warns, because a node with many writers waits longer than the others.
        stalled = [each.mount_point for each in mounts if each.fails_writes]
        warning = codes.STORAGE_WRITES_FAIL(mount_point=stalled[0]) if stalled else None
        self._state.set_warning("storage writes", warning, is_urgent=True)

    def _must_replace(self, mount: ProbedMount, needed: set[str]) -> bool:
        if mount.state not in _DEAD or mount.obstacle or not self._state.config.remounts:
            return False
        if mount.state is MountState.UNMOUNTED:
            return True
        if mount.mount_point in self._replaced and mount.mount_point not in needed:
            # It has never worked, and a new mount is no better: it may lack the rights for a probe.
            return False
        # The checks of the servers notice a crash. If they pass, no server uses that mount.
        return mount.state is MountState.EVICTED or self._is_suspect or self._is_unhealthy

    def _evaluate(self, mounts: Sequence[ProbedMount], needed: set[str]) -> None:
        """Set the fault when there is nothing to replace. A mount that does not answer changes nothing."""
        state, storage = self._state, self._state.storage
        found = {each.mount_point: each for each in mounts}
        relevant = [found[each] for each in sorted(needed) if each in found]
        broken = [each for each in relevant if each.error]
        if gone := sorted(needed - found.keys()):
            fault: Condition | None = codes.MOUNT_GONE(mount_point=gone[0])
        else:
            fault = self._describe(broken[0]) if broken else None
        if any(each.state is MountState.SILENT for each in relevant):
            storage.fault = fault or storage.fault
            return
        if storage.holds_servers and not fault:
            state.log(LogLevel.NOTICE, "the cluster file system works again; the servers are started")
        storage.fault, storage.holds_servers = fault, False
        storage.keeps_dead_mount = not gone and any(each.state in _DEAD for each in broken)
        self._was_left_out, self._failure = False, ""

    def _describe(self, mount: ProbedMount) -> Condition:
        """A broken mount that this node does not replace now."""
        if mount.state not in _DEAD:
            return codes.MOUNT_FAILING(mount_point=mount.mount_point, error=mount.error)
        obstacle = mount.obstacle if self._state.config.remounts else "the setting 'remount' is false"
        return codes.MOUNT_DEAD(mount_point=mount.mount_point, error=mount.error, obstacle=obstacle)

    # -- repairing ----------------------------------------------------------------------------------

    async def _repair(self, dead: Sequence[ProbedMount]) -> None:
        """Do the next step. The servers are killed before each attempt, as one may have been started."""
        state, storage = self._state, self._state.storage
        is_new = not storage.holds_servers
        storage.keeps_dead_mount = False
        self._report(dead[0])
        if state.now_s < self._retry_s and not is_new:
            return
        is_due = is_new or self._failure or self._may_mount
        if is_due and await self._kill_servers() and self._may_mount and state.now_s >= self._retry_s:
            await self._mount(dead)
        self._report(dead[0])

    async def _mount(self, dead: Sequence[ProbedMount]) -> None:
        state = self._state
        state.log(LogLevel.NOTICE, f"mounting again: {', '.join(repr(each.mount_point) for each in dead)}")
        self._remount, state.storage.is_mounting = Promise(), True
        state.emit(
            Remount(tuple(each.mount_point for each in dead if each.state is not MountState.UNMOUNTED))
        )
        error = (await self._remount).error
        state.storage.is_mounting = False
        self._end_attempt(error)
        if not error:
            self._replaced.update(each.mount_point for each in dead)
            self._wake.resolve(None)

    async def _kill_servers(self) -> bool:
        """Returns whether all scripts have succeeded."""
        self._state.storage.holds_servers = True
        self._was_left_out = False
        result = await self._run_event("storagelost")
        if result.is_good:
            self._failure = ""
        else:
            self._was_left_out = True
            self._end_attempt(f"cannot stop the servers: {result.text}")
        return result.is_good

    def _end_attempt(self, error: str) -> None:
        state = self._state
        if state.now_s - self._retry_s > STABLE_S:
            self._attempts = 0
        wait_s = BACKOFF_S[min(self._attempts, len(BACKOFF_S) - 1)]
        self._attempts, self._retry_s, self._failure = self._attempts + 1, state.now_s + wait_s, error
        if error:
            state.log(LogLevel.ERROR, f"{error}; trying again in {wait_s:g} s")

    def _report(self, mount: ProbedMount) -> None:
        if self._failure:
            step = f"{self._failure}; this node keeps trying"
        elif self._may_mount:
            step = "this node stops its servers and mounts it again"
        else:
            step = "this node mounts it again when it is a member of the cluster"
        self._state.storage.fault = codes.MOUNT_BEING_REPLACED(
            mount_point=mount.mount_point, error=mount.error, step=step
        )

    # -- facts --------------------------------------------------------------------------------------

    @property
    def _is_suspect(self) -> bool:
        return bool(self._state.storage.fault) or self._state.now_s < self._suspect_until_s

    @property
    def _is_unhealthy(self) -> bool:
        return bool(self._state.own.flags & NodeFlag.UNHEALTHY)

    @property
    def _may_mount(self) -> bool:
        """True for a member, and for a node that cannot become one without its cluster lock.

        The latter is then like a host that boots: no server runs, and none starts before a recovery.
        """
        state = self._state
        if state.runstate in (RunState.INIT, RunState.SHUTDOWN):
            return state.runstate is RunState.INIT
        if state.leader == NOBODY:
            return state.lock.is_failing and state.has_majority
        return state.lease.service is ServiceState.MEMBER and not state.is_recovering


def _given_up(gone: set[str], used_paths: Sequence[str] | None) -> set[str]:
    """Those of these vanished mounts that nothing needs, because their shares have been removed."""
    if used_paths is None:
        return set()
    return {at for at in gone if not any(f"{path}/".startswith(f"{at}/") for path in used_paths)}
