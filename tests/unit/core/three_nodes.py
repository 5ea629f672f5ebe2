# SPDX-License-Identifier: GPL-3.0-or-later
"""The stable cluster from which tests of late packets and lost leases start."""

from __future__ import annotations

from ctdbpy.core.state import Quorum
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control
from tests.unit.core.delays import DelayingCluster
from tests.unit.core.test_clusters import VOLATILE, agree, attach

LEADER = 2


class ThreeNodes(DelayingCluster):
    """Three nodes with a majority quorum and one volatile database. Node `LEADER` leads."""

    def __init__(self):
        super().__init__(3, quorum=Quorum.MAJORITY)
        self.advance(10)
        self.db_id = attach(self, 0, VOLATILE, Control.DB_ATTACH)
        self.advance(5)
        agree(self, 0, 1, 2)
        assert self.nodes[0].node.state.leader == LEADER

    def recover(self):
        """Ask the leader for a recovery, as `ctdb recover` does."""
        self.ask(LEADER, Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))

    def generation(self, pnn):
        return self.nodes[pnn].node.state.generation

    def is_frozen(self, pnn):
        """True if the node's record engine does not serve the database."""
        return self.nodes[pnn].records.databases[self.db_id].frozen
