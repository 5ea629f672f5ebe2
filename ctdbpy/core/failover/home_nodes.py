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
from ctdbpy.core.procedures import Pending, Runner
from ctdbpy.core.state import State

#: Timeout for reading the file: addresses must move even if the disk hangs.
_LIMIT_S: Final = 1.0


class Homes:
    """Reads the home nodes. If the file cannot be read, the homes read before stay in force."""

    def __init__(self, state: State, runner: Runner) -> None:
        self._state = state
        self._runner = runner
        self._known: Mapping[str, int] = {}
        self._reads: Pending[HomeNodesRead] = Pending()

    async def read(self) -> Mapping[str, int]:
        """The home node of each listed address; empty unless the allocation is deterministic."""
        state = self._state
        if Algorithm.of(state.tunables.ip_alloc_algorithm) is not Algorithm.DETERMINISTIC:
            return {}
        read_id, promise = self._reads.new()
        state.emit(ReadHomeNodes(read_id))
        late = HomeNodesRead(read_id, (), f"the file was not read within {_LIMIT_S:g} s")
        read = await self._runner.limit(promise, _LIMIT_S, late)
        self._reads.resolve(read_id, read)
        if read.error:
            state.log(LogLevel.ERROR, f"the previous home nodes stay in force: {read.error}")
        else:
            self._known = dict(read.homes)
        return self._known

    def file_read(self, read: HomeNodesRead) -> None:
        """Handle the result of `ReadHomeNodes`."""
        self._reads.resolve(read.read_id, read)
