# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's interface to the disk heartbeat process.

If the disk hangs, that process stops reporting. The daemon derives the disk's state from how long that lasts.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Mapping
from typing import Final

from ctdbpy.core import inputs
from ctdbpy.core.fencing.disk_heartbeat import WRITE_S, judge, limit_s
from ctdbpy.core.inputs import DiskSight, DiskState
from ctdbpy.daemon.helpers.fencer.ipc import (
    Answer,
    Deed,
    DiskEnd,
    DiskHello,
    DiskSaw,
    DiskTell,
    DiskWorked,
    Message,
)
from ctdbpy.daemon.processes.reserved_process import ReservedProcess
from ctdbpy.host.process.children import Children
from ctdbpy.wire.timeouts import pause_allowance_s

#: How often the time since the last successful disk I/O is checked.
LOOK_S: Final = 1.0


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
        realtime: bool,
    ) -> None:
        self._on_input = on_input
        self._path = path
        self._given_threshold = self._threshold = threshold
        self._hello = DiskHello(path or "", pnn, realtime)
        self._lease_fd = lease_fd
        self._process = ReservedProcess(
            children,
            "ctdbpy.daemon.helpers.fencer.disk",
            "the process for the disk heartbeat",
            on_message=self._heard,
            on_start=self._say,
        )
        self._loop = asyncio.get_running_loop()
        self._highest = pnn
        self._is_still = False
        self._worked_s = self._loop.time()
        #: False until the first successful I/O. Other nodes must not rely on the disk before that.
        self._has_worked = False
        self._error = ""
        self._told: tuple[DiskState, str] | None = None
        self._look_again: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Start the process, if there is a disk."""
        if self._path is not None:
            self._worked_s = self._loop.time()
            self._process.start(self._hello, (self._lease_fd,))
            self._look_again = self._loop.call_later(LOOK_S, self._look)

    def stop(self) -> None:
        """Tell the other nodes that this daemon exits, if the disk answers."""
        if self._look_again is not None:
            self._look_again.cancel()
            self._look_again = None
        self._process.send(DiskEnd())
        self._process.stop("this daemon ends", kills=False)

    def set_limits(self, tunables: Mapping[str, int]) -> None:
        """Use a new PauseTolerance. Called whenever tunables change."""
        allowance_s = pause_allowance_s(tunables["PauseTolerance"])
        self._threshold = self._given_threshold + math.ceil(allowance_s / WRITE_S)

    def watch(self, pnn: int) -> None:
        """Read the block of this node, too."""
        if pnn > self._highest:
            self._highest = pnn
            self._say()

    def tell(self, *, still: bool) -> None:
        """Publish whether this node is quiesced, which means that it holds no records and addresses."""
        if still is not self._is_still:
            self._is_still = still
            self._say()

    async def order(
        self, pnn: int, deed: Deed, time_limit_s: float, on_begin: Callable[[Callable[[], None]], None]
    ) -> Answer:
        """Through the disk, ask a node to self-fence, or query whether it runs."""
        if self._path is None:
            return Answer(0, error="this node has no 'disk heartbeat'")
        if deed is Deed.ON:
            return Answer(0, error="a disk cannot switch a node on")
        # A process that hangs on its disk cannot be killed, and a new one would hang too.
        return await self._process.order(pnn, deed, time_limit_s, on_begin, kills=False)

    def _say(self) -> None:
        self._process.send(DiskTell(self._highest + 1, self._is_still))

    def _heard(self, message: Message) -> None:
        match message:
            case DiskWorked(error):
                self._error = error
                if not error:
                    self._worked_s = self._loop.time()
                    self._has_worked = True
                self._judge()
            case DiskSaw(pnn, sight):
                self._on_input(inputs.DiskSeen(pnn, DiskSight(sight)))
            case _:
                pass

    def _look(self) -> None:
        self._look_again = self._loop.call_later(LOOK_S, self._look)
        self._judge()

    def _judge(self) -> None:
        silent_s = self._loop.time() - self._worked_s
        state = judge(silent_s, self._threshold)
        if state is DiskState.WORKS and self._error:
            state = DiskState.SLOW
        if state is DiskState.WORKS and not self._has_worked:
            return
        text = ""
        if state is not DiskState.WORKS:
            text = self._error or f"the shared disk '{self._path}' does not answer"
            if state is not DiskState.LOST:
                text += f"; it counts as lost after {limit_s(self._threshold):g} s"
        if (state, text) != self._told:
            self._told = (state, text)
            self._on_input(inputs.DiskChanged(state, text))
