# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's interface to the fencer, the helper process for built-in fence devices."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ctdbpy.daemon.helpers.fencer.ipc import Device, FenceAction, FenceReply, FencerHello
from ctdbpy.daemon.processes.reserved_process import PreallocatedProcess
from ctdbpy.host.process.children import Children


class Fencer:
    """Runs one process for all built-in devices. Without such devices, none runs."""

    def __init__(self, children: Children, *, realtime: bool) -> None:
        self._realtime = realtime
        self._devices: tuple[Device, ...] = ()
        self._process = PreallocatedProcess(
            children, "ctdbpy.daemon.helpers.fencer", "the process for built-in fence devices"
        )

    def set_devices(self, devices: Sequence[Device]) -> None:
        """Have a process ready for these devices."""
        if tuple(devices) == self._devices:
            return
        self._devices = tuple(devices)
        self._process.stop("the configuration of the fence devices has changed")
        if self._devices:
            self._process.start(FencerHello(self._devices, self._realtime))

    def stop(self) -> None:
        self._devices = ()
        self._process.stop("this daemon ends")

    async def request(
        self,
        device: Device,
        action: FenceAction,
        timeout_s: float,
        register_cancel: Callable[[Callable[[], None]], None],
    ) -> FenceReply:
        """Send a request to a device. `register_cancel` gets a function that cancels the request."""
        return await self._process.request(self._devices.index(device), action, timeout_s, register_cancel)
