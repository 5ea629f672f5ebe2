# SPDX-License-Identifier: GPL-3.0-or-later
"""Releases (evicts) lost nodes from the cluster file system; keeps such a node from serving a dead mount.

The leader decides, when all members have installed a map without the node: it has a quorum then, and the
node's lease has ended. A driver whose release also stops the node's writes is a fence device, too
(`fencing`).

A release frees the locks of the lost node's NFS clients. So all members first get the time to begin a grace
period, in which no other client gets these locks (START_RELEASE).

Source: docs/decisions/029.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from ctdbpy.core.effects import DisconnectStorage, LogLevel, ProbeStorage, ReleaseNode
from ctdbpy.core.fencing.fencing import is_unclean
from ctdbpy.core.fencing.indirect_isolation import IndirectIsolation
from ctdbpy.core.inputs import DiskPeerState, StorageDisconnected, StoragePrepared, StorageProbed
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import PendingRequests, Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_RELEASE_NODE

#: The mounts are probed at this interval, and sooner while this node may have been released.
PROBE_INTERVAL_S: Final = 5.0
RETRY_S: Final = 1.0
#: A release that the leader has cancelled may still happen, up to this time after this node's suspension.
LATE_RELEASE_S: Final = 10.0
#: A release is announced again if it has not happened within this time, because grace periods end.
ANNOUNCEMENT_TTL_S: Final = 5.0
UNVERIFIED_MOUNTS: Final = (
    "the other nodes went on without this one, and its file system has not answered since"
)


@dataclass(eq=False, repr=False)
class StorageRelease:
    """Keeps `state.storage`."""

    _state: State
    _runner: Runner
    _routing: ControlRouter
    _isolation: IndirectIsolation

    def __post_init__(self) -> None:
        #: By pnn: until when the announcement of that node's release counts.
        self._announced_until_s: dict[int, float] = {}
        self._disconnects: PendingRequests[str] = PendingRequests()
        self._profile_changes = 0
        self._suspect_until_s = 0.0
        #: The mounts that worked at each of the last two probes before a release was suspected. Other mounts
        #: do not count.
        self._working_mounts: tuple[set[str], set[str]] = (set(), set())
        self._probe: Promise[StorageProbed] = Promise()
        #: Done if this node was left out since the last probe began.
        self._left_out: Promise[None] = Promise()

    def begin(self) -> None:
        """Listen to the leader, and probe this host's mounts."""
        if self._state.config.has_storage_driver:
            self._state.listen(SRVID_RELEASE_NODE, self._on_release_request)
            self._runner.spawn("probe the storage", self._probe_loop())

    def reconcile(self) -> None:
        """Track suspensions. Save the peers' storage addresses, since a profile is dropped with its link."""
        state = self._state
        if state.lease.suspended:
            self._suspect_until_s = state.now_s + LATE_RELEASE_S
        if self._profile_changes != state.profile_changes:
            self._profile_changes = state.profile_changes
            for pnn, profile in state.profiles.items():
                if addresses := profile.get("storage").split():
                    state.storage.peers[pnn] = tuple(addresses)

    def on_prepared(self, prepared: StoragePrepared) -> None:
        """The driver's state has changed."""
        state = self._state
        state.storage.addresses, state.storage.delay_reason = prepared.addresses, prepared.delay_reason
        text = f"the storage driver would be unable to release a lost node: {prepared.error}"
        state.set_warning("storage driver", text if prepared.error else "")

    # -- other nodes --------------------------------------------------------------------------------

    async def release_lost(self, members: Collection[int]) -> None:
        """As leader, start the release of lost nodes once `members` have the new map. Does not wait."""
        state = self._state
        if not (state.config.has_storage_driver and state.policy.uses_leases):
            return
        # A node that others still reach self-fences, and can still answer the file system.
        serving = sorted(state.membership.may_serve)
        lost = [pnn for pnn in serving if self._is_lost(pnn) and not await self._isolation.isolate(pnn)]
        await self.announce(lost)
        for pnn in lost:
            for member in members:
                state.send_message(member, SRVID_RELEASE_NODE, U32.pack(pnn))

    async def announce(self, lost: Iterable[int]) -> None:
        """As leader, wait until all members are ready for a release. One that fails does not prevent it."""
        state, timeout_s = self._state, self._state.tunables.takeover_timeout
        if not state.config.has_storage_driver:
            return
        due = [pnn for pnn in lost if state.now_s >= self._announced_until_s.get(pnn, 0.0)]
        pending = [
            (member, self._routing.call(member, Control.START_RELEASE, U32.pack(pnn), timeout_s=timeout_s))
            for pnn in due
            for member in state.main_active()
        ]
        for member, answer in pending:
            # An older release refuses the control, which matters only with NFS.
            if not (reply := await answer).is_good and state.scripts_first:
                text = f"node {member} is not ready for the release of a lost node: {reply.error}"
                state.log(LogLevel.WARNING, f"{text}; NFS clients may lose their locks")
        self._announced_until_s |= dict.fromkeys(due, state.now_s + ANNOUNCEMENT_TTL_S)

    async def disconnect(self, pnn: int) -> str:
        """Unblock requests that wait for the servers of a lost node. Returns the error, or ""."""
        state = self._state
        if not (state.config.has_storage_driver and state.has_majority and self._is_lost(pnn)):
            return ""
        request_id, done = self._disconnects.new()
        state.emit(DisconnectStorage(request_id, state.nodes[pnn].address, state.storage.peers.get(pnn, ())))
        return await done

    def on_disconnected(self, disconnected: StorageDisconnected) -> None:
        """Handle the result of `disconnect`."""
        self._disconnects.resolve(disconnected.request_id, disconnected.error)

    def _on_release_request(self, source: int, data: bytes) -> None:
        state = self._state
        if source != state.leader or len(data) != U32.size or not state.has_majority:
            return
        if self._is_lost(pnn := U32.unpack(data)):
            addresses = state.storage.peers.get(pnn, ())
            state.emit(ReleaseNode(pnn, state.nodes[pnn].address, addresses, state.is_leader))

    def _is_lost(self, pnn: int) -> bool:
        state = self._state
        return is_unclean(state, pnn) and state.disk.peers.get(pnn) not in (
            DiskPeerState.QUIESCED,
            DiskPeerState.GONE,
        )

    # -- this node ----------------------------------------------------------------------------------

    def on_left_out(self) -> None:
        """The other nodes may have released this one. It is unhealthy until a new probe succeeds."""
        state = self._state
        if state.config.has_storage_driver:
            state.storage.fault = state.storage.fault or UNVERIFIED_MOUNTS
            self._left_out.resolve(None)

    def on_probed(self, probed: StorageProbed) -> None:
        """Handle the result of a probe."""
        self._probe.resolve(probed)

    async def _probe_loop(self) -> None:
        state = self._state
        while True:
            self._probe, self._left_out = Promise(), Promise()
            state.emit(ProbeStorage())
            mounts = (await self._probe).mounts
            is_suspect = bool(state.storage.fault) or state.now_s < self._suspect_until_s
            if mounts is not None and not self._left_out.done:
                working = {mount_point for mount_point, error in mounts if error == ""}
                if is_suspect:
                    self._working_mounts[1].update(working)
                    state.storage.fault = self._fault_of(dict(mounts))
                else:
                    self._working_mounts = (self._working_mounts[1], working)
            await self._runner.with_timeout(self._left_out, RETRY_S if is_suspect else PROBE_INTERVAL_S, None)

    def _fault_of(self, mounts: Mapping[str, str | None]) -> str:
        needed = sorted(self._working_mounts[0] | self._working_mounts[1])
        errors = [
            mounts.get(mount_point, f"'{mount_point}' is not mounted any more; mount it again")
            for mount_point in needed
        ]
        return next(filter(None, errors), self._state.storage.fault if None in errors else "")
