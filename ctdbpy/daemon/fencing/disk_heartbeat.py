# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's interface to the disk heartbeat process.

If the disk hangs, that process stops reporting. The daemon derives the disk's state from how long that lasts.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core import inputs
from ctdbpy.core.fencing.disk_heartbeat import WRITE_INTERVAL_S, disk_timeout_s, path_state
from ctdbpy.core.inputs import DiskPeerState, DiskState
from ctdbpy.daemon.helpers.fencer import ipc
from ctdbpy.daemon.helpers.fencer.ipc import FenceAction, FenceReply
from ctdbpy.daemon.processes.reserved_process import PreallocatedProcess
from ctdbpy.host.process.children import Children
from ctdbpy.wire.timeouts import pause_allowance_s

#: How often the time since the last successful disk I/O is checked.
CHECK_INTERVAL_S: Final = 1.0


class DiskHeartbeat:
    """Runs the disk heartbeat process. If no disk is configured, it does nothing."""

    def __init__(
        self,
        children: Children,
        on_input: Callable[[inputs.Input], None],
        *,
        path: str | None,
        threshold: int,
        pnn: int,
        lease_fd: int,
        pidfile: Path,
        lock_file: Path,
        realtime: bool,
    ) -> None:
        self._on_input = on_input
        self._path = path
        self._configured_threshold = self._threshold = threshold
        self._hello = ipc.DiskHello(path or "", pnn, str(pidfile), str(lock_file), realtime)
        self._lease_fd = lease_fd
        self._process = PreallocatedProcess(
            children,
            "ctdbpy.daemon.helpers.fencer.disk",
            "the process for the disk heartbeat",
            on_message=self._handle_message,
            on_start=self._send_state,
        )
        self._loop = asyncio.get_running_loop()
        self._highest_pnn = pnn
        self._is_quiesced = False
        self._last_success_s = self._loop.time()
        #: False until the first successful I/O. Other nodes must not rely on the disk before that.
        self._has_worked = False
        self._error = ""
        self._is_path_lost = False
        self._reported: tuple[DiskState, str] | None = None
        self._check_timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Start the process, if there is a disk."""
        if self._path is not None:
            self._last_success_s = self._loop.time()
            self._process.start(self._hello, (self._lease_fd,))
            self._check_timer = self._loop.call_later(CHECK_INTERVAL_S, self._on_timer)

    def stop(self) -> None:
        """Tell the other nodes that this daemon exits, if the disk answers."""
        if self._check_timer is not None:
            self._check_timer.cancel()
        self._process.send(ipc.DiskShutdown())
        self._process.stop("this daemon ends", kill=False)

    def set_limits(self, tunables: Mapping[str, int]) -> None:
        """Use a new PauseTolerance. Called whenever tunables change."""
        allowance_s = pause_allowance_s(tunables["PauseTolerance"])
        self._threshold = self._configured_threshold + math.ceil(allowance_s / WRITE_INTERVAL_S)

    def watch(self, pnn: int) -> None:
        """Read the block of this node, too."""
        if pnn > self._highest_pnn:
            self._highest_pnn = pnn
            self._send_state()

    def set_quiesced(self, *, quiesced: bool) -> None:
        """Publish whether this node is quiesced, which means that it holds no records and addresses."""
        if quiesced is not self._is_quiesced:
            self._is_quiesced = quiesced
            self._send_state()

    async def request(
        self,
        pnn: int,
        action: FenceAction,
        timeout_s: float,
        register_cancel: Callable[[Callable[[], None]], None],
    ) -> FenceReply:
        """Through the disk, ask a node to self-fence, or query whether it runs."""
        if self._path is None:
            return FenceReply(0, error="this node has no 'disk heartbeat'")
        if action is FenceAction.ON:
            return FenceReply(0, error="a disk cannot switch a node on")
        # A process that hangs on its disk cannot be killed, and a new one would hang too.
        return await self._process.request(pnn, action, timeout_s, register_cancel, kill=False)

    def _send_state(self) -> None:
        self._process.send(ipc.DiskNodeState(self._highest_pnn + 1, self._is_quiesced))

    def _handle_message(self, message: ipc.Message) -> None:
        match message:
            case ipc.DiskIoResult(error, is_path_lost):
                self._report_path(is_lost=is_path_lost)
                self._error = error
                if not error:
                    self._last_success_s = self._loop.time()
                    self._has_worked = True
                self._evaluate()
            case ipc.DiskPeerChanged(pnn, peer_state):
                self._on_input(inputs.DiskPeerChanged(pnn, DiskPeerState(peer_state)))
            case _:
                pass

    def _report_path(self, *, is_lost: bool) -> None:
        if is_lost is not self._is_path_lost:
            self._is_path_lost = is_lost
            problem = codes.SHARED_DISK_REPLACED(path=self._path) if is_lost else None
            self._on_input(inputs.WarningChanged("path of the shared disk", problem))

    def _on_timer(self) -> None:
        self._check_timer = self._loop.call_later(CHECK_INTERVAL_S, self._on_timer)
        self._evaluate()

    def _evaluate(self) -> None:
        silent_s = self._loop.time() - self._last_success_s
        state = path_state(silent_s, self._threshold)
        if state is DiskState.WORKS and self._error:
            state = DiskState.SLOW
        if state is DiskState.WORKS and not self._has_worked:
            return
        text = ""
        if state is not DiskState.WORKS:
            text = self._error or f"the shared disk '{self._path}' does not answer"
            if state is not DiskState.LOST:
                text += f"; it counts as lost after {disk_timeout_s(self._threshold):g} s"
        if (state, text) != self._reported:
            self._reported = (state, text)
            self._on_input(inputs.DiskChanged(state, text))
