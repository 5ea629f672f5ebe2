# SPDX-License-Identifier: GPL-3.0-or-later
"""Home nodes of public addresses, from the leader's file home_nodes.

Only the deterministic allocation uses them. As with upstream, the leader reads the file in each takeover run.
After a change of the file on all nodes, `ctdb ipreallocate` is enough to apply it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ctdbpy.core.effects import LogLevel, ReadHomeNodes
from ctdbpy.core.failover.allocation import Algorithm
from ctdbpy.core.inputs import HomeNodesRead
from ctdbpy.core.procedures import PendingRequests, Runner
from ctdbpy.core.state import State

#: Timeout for reading the file: addresses must move even if the disk hangs.
_READ_TIMEOUT_S: Final = 1.0


class HomeNodes:
    """Reads the home nodes. If the file cannot be read, the homes read before stay in force."""

    def __init__(self, state: State, runner: Runner) -> None:
        self._state = state
        self._runner = runner
        self._homes: Mapping[str, int] = {}
        self._reads: PendingRequests[HomeNodesRead] = PendingRequests()

    async def read(self) -> Mapping[str, int]:
        """The home node of each listed address; empty unless the allocation is deterministic."""
        state = self._state
        if Algorithm.of(state.tunables.ip_alloc_algorithm) is not Algorithm.DETERMINISTIC:
            return {}
        read_id, promise = self._reads.new()
        state.emit(ReadHomeNodes(read_id))
        timed_out = HomeNodesRead(read_id, (), f"the file was not read within {_READ_TIMEOUT_S:g} s")
        result = await self._runner.with_timeout(promise, _READ_TIMEOUT_S, timed_out)
        self._reads.resolve(read_id, result)
        if result.error:
            state.log(LogLevel.ERROR, f"the previous home nodes stay in force: {result.error}")
        else:
            self._homes = dict(result.homes)
        return self._homes

    def on_file_read(self, result: HomeNodesRead) -> None:
        """Handle the result of `ReadHomeNodes`."""
        self._reads.resolve(result.read_id, result)
