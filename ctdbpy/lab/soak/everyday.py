# SPDX-License-Identifier: GPL-3.0-or-later
"""Lets an everyday event overlap with the faults of a soak."""

from __future__ import annotations

from contextlib import AbstractContextManager

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.everyday.scene import Scene
from ctdbpy.lab.soak.hardware import Hardware


class SceneAmongFaults(Scene):
    """It shares the hardware with the faults. What it cannot undo now, it adds to `to_undo` with the host."""

    def __init__(self, bed: Bed, node: str, hardware: Hardware, to_undo: set[tuple[str, str]]) -> None:
        super().__init__(bed, node)
        self._hardware = hardware
        self._to_undo = to_undo

    def cut(self, host: str, side: str, manner: str) -> AbstractContextManager[None]:
        return self._hardware.cut(host, side, manner)

    def unheard(self, host: str, peer: str, side: str) -> AbstractContextManager[None]:
        return self._hardware.unheard(host, peer, side)

    def paused(self, host: str) -> AbstractContextManager[None]:
        return self._hardware.paused(host, silent=True)

    def run_everywhere(self, script: str) -> list[str]:
        """Leave out the nodes that are off or paused."""
        return self.bed.on_all_nodes(lambda host: self.run(script, host) if self._runs(host) else "")

    def _check_health(self, host: str) -> None:
        if self._runs(host):
            super()._check_health(host)

    def _undo(self, script: str, host: str) -> None:
        try:
            super()._undo(script, host)
        except LabError:
            self._to_undo.add((host, f"set -e; {script}"))

    def _runs(self, host: str) -> bool:
        return self.lab.power(host) == "on"
