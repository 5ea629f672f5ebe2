# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds out whether a cluster needs a higher PauseTolerance, for `config check`."""

from __future__ import annotations

from collections.abc import Iterator

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.configuration import Configuration
from ctdbpy.config.importer import keepalive_tolerance_s


def pause_warnings(configuration: Configuration) -> Iterator[Condition]:
    """Warn if ctdbd's keepalive tunables ask for more patience than the heartbeats have."""
    seconds, tolerance_s = (
        keepalive_tolerance_s(configuration.tunables),
        configuration.tunables.pause_tolerance,
    )
    if seconds <= tolerance_s or sum(not node.deleted for node in configuration.nodes) < 2:
        return
    repair = (
        f"run 'ctdbctl config set PauseTolerance {seconds}s'"
        if configuration.cluster is not None
        else f"add 'PauseTolerance={seconds}' to '{configuration.paths.tunables}' on all nodes"
    )
    yield codes.PAUSE_TOLERANCE_LOW(tolerance=tolerance_s, wanted=seconds, command=repair)
