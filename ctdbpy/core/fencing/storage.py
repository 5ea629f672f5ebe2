# SPDX-License-Identifier: GPL-3.0-or-later
"""Releases (evicts) lost nodes from the cluster file system. `mounts` has the side of the evicted node.

The leader decides, when all members have installed a map without the node: it has a quorum then, and the
node's lease has ended. A driver whose release also stops the node's writes is a fence device, too
(`fencing`).

A release frees the locks of the lost node's NFS clients. So all members first get the time to begin a grace
period, in which no other client gets these locks (START_RELEASE). DLM does not wait for that, so there each
node begins its grace period when a peer has been silent for so long that Pacemaker will fence it.

A host may reboot so quickly that its node links again before the others have gone on without it. Each node
that sees the new boot id then releases the earlier boot. That needs no quorum: the boot has certainly ended.
The node also releases what its own earlier boots have left, since no other node may have seen them end.

Source: docs/decisions/029.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import DisconnectStorage, LogLevel, LostBoot, ReleaseNode
from ctdbpy.core.fencing.device_monitor import FenceDeviceMonitor
from ctdbpy.core.fencing.fencing import is_unclean
from ctdbpy.core.fencing.indirect_isolation import IndirectIsolation
from ctdbpy.core.fencing.lost_boots import earlier_boot, lost_boot, own_earlier_boot, track_silences
from ctdbpy.core.inputs import HeartbeatsLate, StorageDisconnected, StoragePrepared
from ctdbpy.core.messaging.requests import refuse
from ctdbpy.core.messaging.routing import TIMED_OUT, ControlRouter
from ctdbpy.core.procedures import PendingRequests, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import NodeFlag, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import NO_ADDRESS
from ctdbpy.wire.srvids import SRVID_RELEASE_NODE

#: A release is announced again if it has not happened within this time, because grace periods end.
ANNOUNCEMENT_TTL_S: Final = 5.0
#: The eviction of a banned node is retried only for this time, because the node may serve again after it.
_EVICTION_S: Final = 20.0
#: A host that returns within this time after Corosync's timeout may still be spared.
_FENCE_CERTAIN_S: Final = 0.5


@dataclass(eq=False, repr=False)
class StorageRelease:
    """Keeps `state.storage`, except for its `fault`."""

    _state: State
    _runner: Runner
    _routing: ControlRouter
    _isolation: IndirectIsolation
    _devices: FenceDeviceMonitor
    _run_event: Callable[[str], Awaitable[object]]

    def __post_init__(self) -> None:
        #: By pnn: until when the announcement of that node's release counts.
        self._announced_until_s: dict[int, float] = {}
        self._disconnects: PendingRequests[str] = PendingRequests()
        self._profile_changes = 0
        #: By pnn: the boot id that the node has told last.
        self._boot_ids: dict[int, str] = {}
        self._evicts = False
        self._fences_after_s = 0.0
        self._earlier_clients: tuple[int, ...] = ()

    def begin(self) -> None:
        """Listen to the leader."""
        if self._state.config.has_storage_driver:
            self._state.listen(SRVID_RELEASE_NODE, self._on_release_request)

    def reconcile(self) -> None:
        """Release earlier boots. Save what peers tell of their hosts: a profile is dropped with its link."""
        state = self._state
        if not state.config.has_storage_driver:
            return
        track_silences(state)
        # Only the first events show whether the node has NFS.
        if self._earlier_clients and state.runstate >= RunState.FIRST_RECOVERY:
            boot, self._earlier_clients = own_earlier_boot(state, self._earlier_clients), ()
            self._runner.spawn(
                "release the earlier boot of this node", self._release_earlier(state.pnn, boot)
            )
        if self._profile_changes == state.profile_changes:
            return
        self._profile_changes = state.profile_changes
        for pnn, profile in state.profiles.items():
            # Without a link, the leader has forwarded the profile, and it may be of an earlier boot.
            if pnn in state.linked:
                self._note_boot(pnn, profile.get("boot"))
            if addresses := profile.get("storage").split():
                state.storage.peers[pnn] = tuple(addresses)
                state.storage.peer_mounts[pnn] = tuple(profile.get("storage_mounts").split())
        self._warn_of_shared_address()

    def on_paused(self) -> None:
        """This host was paused."""
        self._state.storage.resumed_s = self._state.now_s

    def on_late(self, late: HeartbeatsLate) -> None:
        """The heartbeats of a node are missing."""
        if self._fences_after_s and self._state.scripts_first:
            self._runner.spawn(f"expect the fence of node {late.pnn}", self._expect_fence(late))

    def on_prepared(self, prepared: StoragePrepared) -> None:
        """The driver's state has changed."""
        state = self._state
        state.storage.addresses, state.storage.delay_reason = prepared.addresses, prepared.delay_reason
        state.storage.timeout_s, self._evicts = prepared.timeout_s, prepared.evicts
        # An evicted mount has no session. Its blocklist entry is the proof until it is replaced.
        state.storage.mounts = prepared.mounts or state.storage.mounts
        self._earlier_clients = prepared.earlier_clients
        if prepared.fences_after_s != self._fences_after_s:
            # The storage is the fence device, and it has started or ended on this host.
            self._fences_after_s = prepared.fences_after_s
            self._devices.begin()
        error = codes.CATALOGUE.get(prepared.error_code, codes.STORAGE_DRIVER_ERROR)(error=prepared.error)
        state.set_warning(
            "storage driver", codes.STORAGE_DRIVER_FAILING(because=error) if prepared.error else None
        )
        self._warn_of_shared_address()

    async def release_lost(self, members: Collection[int]) -> None:
        """As leader, start the release of lost nodes once `members` have the new map. Does not wait."""
        state = self._state
        if not (state.config.has_storage_driver and state.policy.uses_leases):
            return
        # A node that others still reach self-fences, and can still answer the file system.
        serving = sorted(state.membership.may_serve)
        lost = [pnn for pnn in serving if is_unclean(state, pnn) and not await self._isolation.isolate(pnn)]
        await self.announce(lost)
        for pnn in lost:
            for member in members:
                state.send_message(member, SRVID_RELEASE_NODE, U32.pack(pnn))

    async def evict_banned(self, pnn: int) -> None:
        """As leader, free the files of a banned node that cannot reach the file system."""
        state = self._state
        if self._evicts:
            await self.announce([pnn])
            if state.is_leader and (node := state.peer(pnn)) and node.flags & NodeFlag.BANNED:
                boot = replace(
                    lost_boot(state, pnn),
                    silent_s=state.now_s,
                    expires_s=state.now_s + _EVICTION_S,
                    was_closed=False,
                )
                state.emit(ReleaseNode(pnn, node.address, boot, is_leader=True))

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
            if member == state.pnn:  # The router has no timeout for local calls.
                self._runner.with_timeout(answer, max(timeout_s, 1), refuse(TIMED_OUT))
        await self._routing.stragglers.wait(self._runner, pending)
        for member, answer in pending:
            reply = answer.result() if answer.done else refuse(TIMED_OUT)
            # An older release refuses the control, which matters only with NFS.
            if not reply.is_good and state.scripts_first:
                text = f"node {member} is not ready for the release of a lost node: {reply.error}"
                state.log(LogLevel.WARNING, f"{text}; NFS clients may lose their locks")
        self._announced_until_s |= dict.fromkeys(due, state.now_s + ANNOUNCEMENT_TTL_S)

    async def disconnect(self, pnn: int) -> str:
        """Unblock requests that wait for the servers of a lost node. Returns the error, or ""."""
        state = self._state
        if not (state.config.has_storage_driver and state.has_majority and is_unclean(state, pnn)):
            return ""
        request_id, done = self._disconnects.new()
        state.emit(DisconnectStorage(request_id, state.nodes[pnn].address, lost_boot(state, pnn)))
        return await done

    def on_disconnected(self, disconnected: StorageDisconnected) -> None:
        """Handle the result of `disconnect`."""
        self._disconnects.resolve(disconnected.request_id, disconnected.error)

    def _on_release_request(self, source: int, data: bytes) -> None:
        state = self._state
        if source != state.leader or len(data) != U32.size or not state.has_majority:
            return
        if is_unclean(state, pnn := U32.unpack(data)):
            state.emit(ReleaseNode(pnn, state.nodes[pnn].address, lost_boot(state, pnn), state.is_leader))

    async def _expect_fence(self, late: HeartbeatsLate) -> None:
        quiet_since_s = self._state.liveness.quiet_since_s
        since_s = quiet_since_s[late.pnn]
        await self._runner.sleep(max(0.0, self._fences_after_s - late.seconds) + _FENCE_CERTAIN_S)
        if late.pnn in self._state.liveness.late and quiet_since_s.get(late.pnn) == since_s:
            await self._run_event("startrelease")

    def _note_boot(self, pnn: int, boot_id: str) -> None:
        before, self._boot_ids[pnn] = self._boot_ids.get(pnn), boot_id
        if before and boot_id not in ("", before) and (boot := earlier_boot(self._state, pnn)):
            self._runner.spawn(f"release the earlier boot of {pnn}", self._release_earlier(pnn, boot))

    async def _release_earlier(self, pnn: int, boot: LostBoot) -> None:
        state = self._state
        # After a recovery without the node, its NFS clients have had their grace period.
        if state.scripts_first and pnn in (state.pnn, *state.membership.may_serve):
            await (self.announce([pnn]) if state.is_leader else self._runner.sleep(ANNOUNCEMENT_TTL_S))
        if state.peer(pnn) is not None:
            state.emit(ReleaseNode(pnn, state.nodes[pnn].address, boot, state.is_leader))

    def _warn_of_shared_address(self) -> None:
        state = self._state
        conflicts = (
            codes.STORAGE_ADDRESS_SHARED(peer=pnn, address=address)
            for pnn, profile in sorted(state.profiles.items())
            for address in profile.get("storage").split()
            if self._evicts
            and pnn != state.pnn
            and address in state.storage.addresses
            and address != NO_ADDRESS
        )
        state.set_warning("storage address", next(conflicts, None))
