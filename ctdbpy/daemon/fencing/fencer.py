# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's interface to the fencer, the helper process for built-in fence devices."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ctdbpy.daemon.helpers.fencer.ipc import Answer, Deed, Device, Hello
from ctdbpy.daemon.processes.reserved_process import ReservedProcess
from ctdbpy.host.process.children import Children


class Fencer:
    """Runs one process for all built-in devices. Without such devices, none runs."""

    def __init__(self, children: Children, *, realtime: bool) -> None:
        self._realtime = realtime
        self._devices: tuple[Device, ...] = ()
        self._process = ReservedProcess(
            children, "ctdbpy.daemon.helpers.fencer", "the process for built-in fence devices"
        )

    @property
    def pid(self) -> int | None:
        """The process id, None while none runs."""
        return self._process.pid

    def use(self, devices: Sequence[Device]) -> None:
        """Have a process ready for these devices."""
        if tuple(devices) == self._devices:
            return
        self._devices = tuple(devices)
        self._process.stop("the configuration of the fence devices has changed")
        if self._devices:
            self._process.start(Hello(self._devices, self._realtime))

    def stop(self) -> None:
        """Stop the process."""
        self._devices = ()
        self._process.stop("this daemon ends")

    async def order(
        self, device: Device, deed: Deed, limit_s: float, on_begin: Callable[[Callable[[], None]], None]
    ) -> Answer:
        """Send a request to a device. `register_cancel` gets a function that cancels the request."""
        return await self._process.order(self._devices.index(device), deed, limit_s, on_begin)
