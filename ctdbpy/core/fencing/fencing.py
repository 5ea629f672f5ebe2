# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader fences lost nodes before the cluster continues without them.

A node without a lease serves no clients. But if its host was paused, its processes resume where they
stopped. One of them could then overwrite what its client has meanwhile written again through another node.

So an administrator can configure fence devices, which power a node off (STONITH). The leader uses them for
each lost node, one after the other, and recovers without that node when one of them reports that the node is
off. A node with a watchdog is also known to be off when enough time has passed (`watchdogs`). A node whose
heartbeats still reach other nodes first gets the chance to self-fence (`indirect_isolation`).

Source: docs/decisions/010.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import Fence, LogLevel, StopFence
from ctdbpy.core.fencing.device_monitor import FenceDeviceMonitor
from ctdbpy.core.fencing.indirect_isolation import IndirectIsolation
from ctdbpy.core.fencing.lost_boots import lost_boot
from ctdbpy.core.fencing.watchdogs import Watchdogs
from ctdbpy.core.inputs import Fenced, PeerState
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.fences import LeftOut

#: If all devices of a node have failed, they are retried after this time.
RETRY_S: Final = 2.0
#: The heartbeats of a powered-off node must stop within this long after `State.heartbeat_timeout_s`.
VERIFY_TIMEOUT_S: Final = 0.2
#: A node that others still reach is fenced unless it self-fences this soon after the heartbeat timeout.
SELF_FENCE_TIMEOUT_S: Final = 2.0
_POLL_S: Final = 0.05
#: In these states a lost node can no longer write: its databases are frozen, or its daemon has exited.
_HARMLESS: Final = (PeerState.QUIESCED, PeerState.GONE)
#: In these states its heartbeats arrive, so it has power.
_SENDING_HEARTBEATS: Final = (PeerState.LIVE, PeerState.STALLED)
_KIND: Final = "fence"

#: Identifies one loss of a node: a counter that grows when this node stops leading, and when the link to the
#: lost node broke (None: there was no link since this daemon started).
_LossId = tuple[int, float | None]


def is_unclean(state: State, pnn: int) -> bool:
    """True if this other node has no link, and has not reported that it has stopped."""
    node = state.peer(pnn)
    if pnn == state.pnn or node is None or node.flags & NodeFlag.DELETED or node.is_connected:
        return False
    return state.liveness.peers.get(pnn) not in _HARMLESS


@dataclass(eq=False, repr=False)
class Fencing:
    """Decides which nodes are lost, and has them fenced."""

    _state: State
    _runner: Runner
    _watchdogs: Watchdogs
    _isolation: IndirectIsolation
    _monitor: FenceDeviceMonitor
    #: Bans this node for a while, for this reason.
    _give_way: Callable[[str], None]

    def __post_init__(self) -> None:
        #: By pnn: the loss for which devices have failed, and by attempt the last error of each.
        self._errors: dict[int, tuple[_LossId, dict[int, str]]] = {}
        #: The nodes whose fencing is reported as a warning.
        self._reported: set[int] = set()
        #: By pnn: the loss for which the node has had its time to self-fence.
        self._self_fence_tried: dict[int, _LossId] = {}
        #: By pnn: the loss after which the node was fenced.
        self._fenced: dict[int, _LossId] = {}
        #: By pnn: the loss for which a device is in use.
        self._running: dict[int, _LossId] = {}
        #: Nodes whose fence action is no longer needed, and has been cancelled.
        self._cancelled: set[int] = set()
        #: By pnn: the loss for which a device has failed, when to use the next one, and its number.
        self._retries: dict[int, tuple[_LossId, float, int]] = {}
        #: By pnn: the loss for which the log says that the node's watchdog is waited for.
        self._logged_waits: dict[int, _LossId] = {}
        self._change: Promise[None] = Promise()
        self._awaited: tuple[int, ...] = ()
        #: The flags of all nodes when `fence` began to wait for `_awaited`.
        self._flags: tuple[NodeFlag, ...] = ()
        self._term = 0

    def lost(self, serving: Iterable[int]) -> tuple[int, ...]:
        """Returns those of the nodes in `serving` that have to be fenced before a recovery without them."""
        lost = tuple(sorted(filter(self.is_needed, serving)))
        if not lost:
            self._awaited = ()
        return lost

    def is_needed(self, pnn: int) -> bool:
        """True if this node, should it have served, has to be fenced before a recovery without it."""
        state = self._state
        # Without a quorum, both sides of a split cluster would fence each other. Such a configuration is
        # refused at the start, but a cluster of one node needs no quorum, and may have grown since.
        is_configured = bool(state.has_fence_devices or state.config.watchdog_ms) and state.policy.uses_leases
        return is_configured and self._is_lost(pnn)

    def is_fenced(self, pnn: int) -> bool:
        """True if this leader has fenced the node since it was last lost."""
        return self._fenced.get(pnn) == self._loss_id(pnn)

    async def wait_for_self_fence(self, lost: tuple[int, ...]) -> None:
        """Give lost nodes that other nodes still reach the time to self-fence. Call before `fence`.

        For nodes that no other node reaches, this takes one round trip each.
        """
        state = self._state
        deadline_s = state.now_s + state.heartbeat_timeout_s + SELF_FENCE_TIMEOUT_S
        losses = {pnn: self._loss_id(pnn) for pnn in lost}
        while losses:
            for pnn, loss in list(losses.items()):
                may_self_fence = await self._may_self_fence(pnn, loss)
                if not may_self_fence or state.now_s >= deadline_s or self._self_fence_tried.get(pnn) == loss:
                    self._self_fence_tried[pnn] = losses.pop(pnn)
            if losses:
                await self._runner.sleep(_POLL_S)

    async def fence(self, lost: tuple[int, ...]) -> None:
        """Fence these nodes. Done when a node has changed, but at the latest after RETRY_S."""
        for pnn in lost:
            if self._state.has_fence_devices and self._is_due(pnn):
                self._start_attempt(pnn, lost)
        # Kept until `lost` finds no lost node: `ctdbctl node confirm-off` may come between two calls.
        self._awaited = lost
        self._flags = self._flags_now()
        if self._change.done:
            self._change = Promise()
        wait_s = RETRY_S
        for pnn, remaining_s in (await self._watchdogs.time_until_reset(lost)).items():
            if self._is_lost(pnn):
                wait_s = min(wait_s, self._wait_for_watchdog(pnn, remaining_s))
        if wait_s > 0:
            await self._runner.with_timeout(self._change, wait_s, None)

    def on_result(self, fenced: Fenced) -> None:
        """Handle the result of a fence action."""
        if fenced.error or fenced.keeps_running or not self._sends_heartbeats(fenced.pnn):
            self._finish_attempt(fenced)
        else:
            self._runner.spawn(f"doubt that node {fenced.pnn} is off", self._verify_off(fenced))

    def confirm(self, pnn: int, requester: str) -> str:
        """An administrator says that a node is off. Returns why this is not accepted, or ""."""
        if self._is_connected(pnn):
            return f"node {pnn} is connected: it runs"
        if pnn not in self._awaited:
            return f"nothing waits for node {pnn} to be fenced"
        self._mark_fenced(pnn, f"considered fenced: {requester}")
        self._change.resolve(None)
        return ""

    def reconcile(self) -> None:
        """Cancel fencing that is no longer needed; wake `fence` when a node has changed."""
        if not (self._running or self._fenced or self._retries or self._awaited or self._reported):
            return
        is_follower = not self._state.is_leader
        if is_follower:
            self._reset()
        for pnn in self._running.keys() - self._cancelled:
            # Otherwise a slow device could power off a node that serves again.
            if is_follower or self._state.peer(pnn) is None or self._is_connected(pnn):
                self._cancelled.add(pnn)
                self._state.emit(StopFence(pnn))
        if self._awaited:
            has_changed = self._flags_now() != self._flags
            if has_changed or any(not self._is_lost(pnn) for pnn in self._awaited):
                self._change.resolve(None)
        self._report()

    def validate(self) -> None:
        """Assert that only the leader fences, only lost nodes, and that what it waits for is reported."""
        state, acting = self._state, self._running.keys() - self._cancelled
        assert self._cancelled <= self._running.keys(), self._cancelled
        assert state.pnn not in (*self._running, *self._fenced, *self._awaited)
        assert state.is_leader or not (acting or self._awaited or self._fenced)
        assert not any(map(self._is_connected, acting)), acting
        assert all(term == self._term for term, _broken_s in self._fenced.values()), self._fenced
        assert self._reported == set(filter(self._is_lost, self._awaited)), (self._reported, self._awaited)

    # -- helpers ------------------------------------------------------------------------------------

    def _report(self) -> None:
        """Tell all nodes what the cluster waits for, so that `ctdbctl status` can name it."""
        waited = {pnn for pnn in self._awaited if self._is_lost(pnn)}
        for pnn in sorted(waited | self._reported):
            wait = codes.WAITING_FOR_FENCE(peer=pnn, progress=self._progress(pnn)) if pnn in waited else None
            self._state.set_warning(f"fencing {pnn}", wait, is_urgent=True)
        self._reported = waited

    def _progress(self, pnn: int) -> str:
        loss, errors = self._errors.get(pnn, (None, {}))
        if loss == self._loss_id(pnn):
            return "; ".join(errors.values())
        if not self._state.has_fence_devices:
            return "no fence device is configured, so only a watchdog can do that"
        return f"no result yet from {', '.join(self._monitor.device_names(pnn)) or 'its fence device'}"

    def _reset(self) -> None:
        # While this node does not lead, another leader may readmit a node that this one had fenced, and
        # this node would not notice. So each term as leader begins with no node fenced.
        self._term += 1
        self._fenced.clear()
        self._retries.clear()
        self._logged_waits.clear()
        self._awaited = ()

    def _is_lost(self, pnn: int) -> bool:
        return is_unclean(self._state, pnn) and not self.is_fenced(pnn)

    async def _may_self_fence(self, pnn: int, loss: _LossId) -> bool:
        """Ask the other nodes about a lost one. True if they reach it, and it has not self-fenced yet."""
        reports = await self._isolation.isolate(pnn) if self._is_lost(pnn) else {}
        if not self._is_lost(pnn) or self._loss_id(pnn) != loss:
            return False
        for reporter, answer in reports.items():
            if answer is LeftOut.GIVEN_UP:
                self._mark_fenced(pnn, f"spared: node {reporter} reports that it has self-fenced")
                return False
        return bool(reports)

    def _is_due(self, pnn: int) -> bool:
        loss, retry_s, _attempt = self._retries.get(pnn, (None, 0.0, 0))
        return pnn not in self._running and (loss != self._loss_id(pnn) or retry_s <= self._state.now_s)

    def _is_connected(self, pnn: int) -> bool:
        # A connected node is not lost, even if it is stopped or banned: the recovery can ask it, and waits
        # until its databases are frozen.
        return self._state.nodes[pnn].is_connected

    def _sends_heartbeats(self, pnn: int) -> bool:
        return self._state.liveness.peers.get(pnn) in _SENDING_HEARTBEATS

    def _loss_id(self, pnn: int) -> _LossId:
        """Identifies the current loss. It changes when the node reconnects, or when another node may lead."""
        return self._term, self._state.liveness.link_broken_since_s.get(pnn)

    def _flags_now(self) -> tuple[NodeFlag, ...]:
        return tuple(node.flags for node in self._state.nodes)

    def _start_attempt(self, pnn: int, lost: tuple[int, ...]) -> None:
        state = self._state
        loss = self._running[pnn] = self._loss_id(pnn)
        failed, _retry_s, attempt = self._retries.get(pnn, (None, 0.0, 0))
        if failed != loss or not attempt:
            # Devices before the one that has reported the node as off might only time out.
            attempt = state.liveness.powered_off.get(pnn, 0) if failed != loss else 0
            self._log(LogLevel.NOTICE, pnn, "is lost, and may still run: it is fenced before the recovery")
        addresses = tuple(address for each in lost for address in state.storage.peers.get(each, ()))
        boot = replace(lost_boot(state, pnn), lost_addresses=addresses)
        state.emit(Fence(pnn, state.nodes[pnn].address, attempt, boot))

    async def _verify_off(self, fenced: Fenced) -> None:
        """A device says that a node is off, but its heartbeats still arrive: wait until they stop."""
        state, pnn = self._state, fenced.pnn
        deadline_s = state.now_s + state.heartbeat_timeout_s + VERIFY_TIMEOUT_S
        while self._sends_heartbeats(pnn) and state.now_s < deadline_s:
            await self._runner.sleep(_POLL_S)
        if self._sends_heartbeats(pnn):
            why = "says that it is off, but its heartbeats arrive: does the device belong to another host?"
            fenced = replace(fenced, error=f"{fenced.device or 'the fence command'} {why}")
        self._finish_attempt(fenced)

    def _finish_attempt(self, fenced: Fenced) -> None:
        state, pnn = self._state, fenced.pnn
        loss = self._running.pop(pnn, None)
        is_cancelled = pnn in self._cancelled
        self._cancelled.discard(pnn)
        if loss is None or state.peer(pnn) is None:
            # The node has been removed from the nodes file.
            return
        if fenced.error and is_cancelled:
            text = f"the fence command for node {pnn} was no longer needed: {fenced.error}"
            state.log(LogLevel.NOTICE, text)
        elif fenced.error:
            self._handle_failure(fenced, loss)
        elif loss == self._loss_id(pnn) and not self._is_connected(pnn):
            self._mark_fenced(
                pnn, f"fenced: {fenced.device or 'the fence command'} says {fenced.confirmation}"
            )
        self._change.resolve(None)

    def _handle_failure(self, fenced: Fenced, loss: _LossId) -> None:
        pnn, now_s = fenced.pnn, self._state.now_s
        text = f"cannot fence node {pnn}: {fenced.error}"
        before, _retry_s, attempt = self._retries.get(pnn, (None, 0.0, 0))
        if before != loss:
            attempt, self._errors[pnn] = self._state.liveness.powered_off.get(pnn, 0), (loss, {})
        self._errors[pnn][1][attempt] = fenced.error
        if not fenced.is_last:
            self._retries[pnn] = (loss, now_s, attempt + 1)
            self._log(LogLevel.WARNING, pnn, f"{text}; the next device is tried")
            return
        self._retries[pnn] = (loss, now_s + RETRY_S, 0)
        if fenced.needs_other_leader and self._state.is_leader:
            self._give_way(text)
        # After devices of its own, only a confirmed eviction counts.
        if fenced.keeps_running and fenced.level == 0 and not self._state.config.watchdog_ms:
            self._wait_for_file_system(pnn, loss, text)
            return
        self._log(
            LogLevel.ERROR,
            pnn,
            f"{text}; its records and addresses wait, and it is tried again. If the node is "
            f"certainly off, run 'ctdbctl node confirm-off {pnn}'",
        )

    def _wait_for_file_system(self, pnn: int, loss: _LossId, text: str) -> None:
        """Eviction, the node's only fence, has failed. Wait no longer than clients would without a driver."""
        remaining_s = lost_boot(self._state, pnn).expires_s - self._state.now_s
        if remaining_s > 0:
            text += f"; it is tried again, and the cluster goes on without it in {remaining_s:.0f} s"
        elif loss == self._loss_id(pnn):
            self._fenced[pnn] = loss
            text += "; the file system's own timeout has passed, so the cluster goes on without fencing it"
        self._log(LogLevel.WARNING, pnn, text)

    def _wait_for_watchdog(self, pnn: int, remaining_s: float | None) -> float:
        """Count the node as fenced if its watchdog has certainly reset it. Returns the seconds until then."""
        if remaining_s is not None and remaining_s <= 0:
            self._mark_fenced(pnn, "certainly off: its watchdog has had the time to reset it")
            return 0.0
        if self._logged_waits.get(pnn) != self._loss_id(pnn) and not self._state.has_fence_devices:
            self._logged_waits[pnn] = self._loss_id(pnn)
            if remaining_s is None:
                why = "it has no watchdog, and no fence device is configured"
                hint = f"if it is certainly off, run 'ctdbctl node confirm-off {pnn}'"
                self._log(LogLevel.ERROR, pnn, f"cannot fence node {pnn}: {why}; {hint}")
            else:
                text = f"is lost, and may still run: its watchdog resets it within {remaining_s:.1f} s"
                self._log(LogLevel.NOTICE, pnn, f"{text}, before the recovery")
        return RETRY_S if remaining_s is None else remaining_s

    def _mark_fenced(self, pnn: int, text: str) -> None:
        self._fenced[pnn] = self._loss_id(pnn)
        self._retries.pop(pnn, None)
        self._log(LogLevel.NOTICE, pnn, f"is {text}")

    def _log(self, level: LogLevel, pnn: int, text: str) -> None:
        state = self._state
        state.log(level, text if text.startswith("cannot") else f"node {pnn} {text}")
        state.record_event(_KIND, pnn, text)
