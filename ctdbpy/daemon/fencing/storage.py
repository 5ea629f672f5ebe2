# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's interface to the storage driver, which runs in a helper (`helpers.storage_drivers`)."""

from __future__ import annotations

import asyncio
import json
import logging
import math
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, asdict, dataclass, replace
from pathlib import Path
from typing import Any, Final

from ctdbpy.conditions import codes
from ctdbpy.config.schema.storage import driver_of, file_system_of
from ctdbpy.core.effects import DisconnectStorage, LostBoot, ReleaseNode, Remount
from ctdbpy.core.inputs import (
    Input,
    MountState,
    ProbedMount,
    Remounted,
    StorageDisconnected,
    StoragePrepared,
    StorageProbed,
)
from ctdbpy.daemon.helpers.storage_drivers.driver import Prepared
from ctdbpy.daemon.loop.tasks import Spawn
from ctdbpy.daemon.processes.helper_process import HelperProcess
from ctdbpy.daemon.processes.spawn import helper_command
from ctdbpy.errors import HostError
from ctdbpy.host.process.children import Children

log = logging.getLogger("ctdbpy.daemon")

#: The driver is prepared again after this time, sooner if it has failed, and at once after a new mount.
INTERVAL_S: Final = 30.0
RETRY_S: Final = 5.0
#: The driver's rights are tried at this interval, and at INTERVAL_S while anything fails.
REHEARSAL_INTERVAL_S: Final = 600.0
_REMOUNT_MODULE: Final = "ctdbpy.daemon.helpers.storage_drivers.remount"
#: Each command of that program has a shorter timeout.
_REMOUNT_TIMEOUT_S: Final = 600.0
#: The pause before another attempt to evict a host that is off.
_EVICT_RETRY_S: Final = 2.0

#: An error, or "" and a result.
_Reply = tuple[str, Any]


def boot_id() -> str:
    """A text that changes when this host reboots; "" if the kernel does not tell it."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return ""


@dataclass(eq=False, repr=False)
class StorageDriverClient:
    """Executes the effects for the storage, and is the fence device of `FenceKind.STORAGE`."""

    children: Children
    step: Callable[[Input], None]
    spawn: Spawn
    _: KW_ONLY
    setting: str | None
    port: int
    timeout_s: float
    failover_cost: Callable[[], str]
    #: The file in which `helpers.storage_drivers.remount` notes its work; "" if nothing is mounted again.
    remount_journal: str = ""
    cluster_lock: str = ""
    #: The file of `helpers.storage_drivers.own_sessions`.
    sessions_file: str = ""

    def __post_init__(self) -> None:
        self._process: HelperProcess | None = None
        #: Why the file system has refused the last rehearsal, and when that ended.
        self._refusal, self._rehearsed_s = "", -math.inf
        self._is_failing = False
        self._rehearsal_lock = asyncio.Lock()
        self._received = b""
        self._request_id = 0
        self._pending: dict[int, asyncio.Future[_Reply]] = {}
        #: Nodes that need no `ReleaseNode`: the driver has fenced them, or the cluster has given that up.
        #: The value is `LostBoot.expires_s`, which tells that loss from a later one.
        self._fenced: dict[int, float] = {}
        self._must_prepare = asyncio.Event()

    def start(self) -> None:
        """Keep the driver prepared. Without a driver, only report what a failover costs."""
        self.spawn("prepare the storage driver", self._prepare_periodically())
        if self._evicts:
            self.spawn("rehearse an eviction", self._rehearse_periodically())

    def stop(self, reason: str) -> None:
        """Kill the helper and fail its pending requests. The next request restarts it."""
        if self._process is not None:
            self._process.close(kill=True)
        self._process, self._received = None, b""
        while self._pending:
            self._resolve(next(iter(self._pending)), f"the storage driver has ended: {reason}", None)

    def disconnect(self, effect: DisconnectStorage) -> None:
        """Stop waiting for a lost node's servers. `StorageDisconnected` follows."""

        async def run() -> None:
            error, _ = await self.call("disconnect", effect.address, asdict(effect.boot))
            self.step(StorageDisconnected(effect.request_id, error))

        self.spawn(f"disconnect the storage from {effect.address}", run())

    def release(self, effect: ReleaseNode) -> None:
        """Release a lost node and log the result.

        If the file system does not evict, each node does so. Otherwise the leader does, and any node for the
        earlier boot of a host, unless the driver is a program: that would hit the new boot.
        """
        known = file_system_of(self.setting)
        if effect.boot.has_rebooted:
            is_due = known is not None
        else:
            is_local = known is not None and not known.evicts
            is_fenced = self._fenced.pop(effect.pnn, None) == effect.boot.expires_s
            is_due = is_local or (effect.is_leader and not is_fenced)
        if is_due:
            self.spawn(f"release node {effect.pnn}", self._release_with_retries(effect))

    async def fence(self, pnn: int, address: str, boot: LostBoot) -> str:
        """Release a lost node, but do not outlast the file system's own timeout. Returns the error, or ""."""
        remaining_s = max(round(boot.expires_s - time.monotonic()), RETRY_S)
        error = await self._release(pnn, address, boot, min(self.timeout_s, remaining_s))
        if not error or time.monotonic() >= boot.expires_s:
            self._fenced[pnn] = boot.expires_s
        return error

    async def fence_as_last_resort(self, pnn: int, address: str, boot: LostBoot) -> str:
        """Evict a node whose own fence devices have failed. Returns why that is no fence, or ""."""
        if not (error := await self._release(pnn, address, boot, self.timeout_s, "fence")):
            self._fenced[pnn] = boot.expires_s
        return error

    async def check(self, *, is_last_resort: bool = False) -> str:
        """Why the driver could not fence a node now, "" if it could."""
        await self._rehearse()
        error, _ = await self.call("check_coverage" if is_last_resort else "prepare")
        return self._refusal or error

    async def call(self, method: str, *arguments: object) -> _Reply:
        """Call a method of the driver."""
        return await self._await_reply(self._request(method, *arguments))

    def probe(self, *, writes: bool = False) -> None:
        """Probe this host's mounts. `StorageProbed` follows."""

        async def run() -> None:
            _error, used = await self._request("used_paths", self.cluster_lock)
            error, mounts = await self._request("probe", self.remount_journal, self.cluster_lock, writes)
            found = (ProbedMount(at, MountState(state), *rest) for at, state, *rest in mounts or ())
            self.step(StorageProbed(None if error else tuple(found), None if used is None else tuple(used)))

        self.spawn("probe the storage", run())

    def remount(self, effect: Remount) -> None:
        """Replace dead mounts. `Remounted` follows."""

        async def run() -> None:
            argv, environ = helper_command(_REMOUNT_MODULE, self.remount_journal, *effect.mount_points)
            try:
                ended = await self.children.run(argv, timeout_s=_REMOUNT_TIMEOUT_S, environ=environ)
                last = ended.output.decode(errors="replace").strip().rpartition("\n")[2]
                error = "" if ended.is_success else last or f"cannot mount: {ended}"
            except HostError as failure:
                error = str(failure)
            self._must_prepare.set()
            self.step(Remounted(error))

        self.spawn("mount again", run())

    @property
    def _evicts(self) -> bool:
        known = file_system_of(self.setting)
        return known is not None and known.evicts

    async def _prepare_periodically(self) -> None:
        reported = StoragePrepared()
        answer: asyncio.Future[_Reply] | None = None
        while True:
            error, found = "", None
            if driver_of(self.setting):
                if answer is None or answer.done():
                    answer = self._request("prepare")
                error, found = await self._await_reply(answer)
            prepared = Prepared(**found) if found else Prepared(reported.addresses, reported.timeout_s)
            self._is_failing = bool(error or self._refusal)
            current = StoragePrepared(
                tuple(prepared.addresses),
                error or prepared.problem,
                await asyncio.to_thread(self.failover_cost),
                prepared.timeout_s,
                evicts=self._evicts,
                earlier_clients=tuple(prepared.earlier_clients),
                error_code=prepared.problem_code,
                mounts=tuple(prepared.mounts),
                fences_after_s=prepared.fences_after_s,
            )
            if self._refusal:
                current = replace(current, error=self._refusal, error_code=codes.CEPH_KEY_REFUSED.name)
            if current != reported:
                reported = current
                self.step(current)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._must_prepare.wait(), RETRY_S if current.error else INTERVAL_S)
            self._must_prepare.clear()

    async def _rehearse_periodically(self) -> None:
        while True:
            if self._is_failing or time.monotonic() >= self._rehearsed_s + REHEARSAL_INTERVAL_S:
                await self._rehearse()
            await asyncio.sleep(INTERVAL_S)

    async def _rehearse(self) -> None:
        """Try the rights in a new helper, because a connection keeps those with which it began."""
        async with self._rehearsal_lock:
            if time.monotonic() < self._rehearsed_s + RETRY_S:
                return  # The checks for all nodes come in a row.
            fresh = replace(self)
            try:
                error, refusal = await fresh.call("rehearse")
            finally:
                fresh.stop("the rehearsal is over")
            if not (error or refusal) and (await self.call("rehearse"))[1]:
                self.stop("its rights have changed")
            self._rehearsed_s = time.monotonic()
            if not error and refusal != self._refusal:
                self._refusal = refusal
                self._must_prepare.set()

    async def _release_with_retries(self, effect: ReleaseNode) -> None:
        """On CephFS the MDS may have died with the host. That was fenced, so no eviction comes too late."""
        boot = replace(effect.boot, silent_s=effect.boot.silent_s or time.monotonic())
        while error := await self._release(effect.pnn, effect.address, boot, self.timeout_s):
            if not self._evicts or time.monotonic() >= boot.expires_s:
                log.error("cannot release node %d: %s; clients wait for the file system", effect.pnn, error)
                return
            await asyncio.sleep(_EVICT_RETRY_S)

    async def _release(
        self, pnn: int, address: str, boot: LostBoot, timeout_s: float, method: str = "release"
    ) -> str:
        answer = self._request(method, pnn, address, asdict(boot))
        error, summary = await self._await_reply(answer, timeout_s)
        if not answer.done():
            # Otherwise the helper could evict the node after it has rejoined.
            self.stop(error)
        if summary:
            whom = "the earlier boot of" if boot.has_rebooted else "lost"
            log.warning("the file system has released %s node %d: %s", whom, pnn, summary)
        return error

    async def _await_reply(self, answer: asyncio.Future[_Reply], timeout_s: float = 0.0) -> _Reply:
        timeout_s = timeout_s or self.timeout_s
        await asyncio.wait([answer], timeout=timeout_s)
        return answer.result() if answer.done() else (f"no answer in {timeout_s:g} s", None)

    def _request(self, method: str, *arguments: object) -> asyncio.Future[_Reply]:
        self._request_id += 1
        answer = self._pending[self._request_id] = asyncio.get_running_loop().create_future()
        try:
            if self._process is None:
                self._process = HelperProcess(self.children, "ctdbpy.daemon.helpers.storage_drivers")
                self._process.listen(self._on_data, self.stop)
                greeting = [self.setting, self.port, self.sessions_file, boot_id()]
                self._process.send(json.dumps(greeting).encode(), b"\n")
            self._process.send(json.dumps([self._request_id, method, arguments]).encode(), b"\n")
        except HostError as error:
            self.stop(str(error))
        return answer

    def _on_data(self, data: bytes) -> None:
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            self._resolve(*json.loads(line))

    def _resolve(self, request_id: int, error: str, result: object) -> None:
        answer = self._pending.pop(request_id)
        if not answer.cancelled():
            answer.set_result((error, result))
