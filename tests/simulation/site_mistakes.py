# SPDX-License-Identifier: GPL-3.0-or-later
"""Deliberate mistakes in the rules for remote nodes: each function puts one in place of the right code."""

from __future__ import annotations

import pytest

from ctdbpy.core.records.commits import Commits
from ctdbpy.core.records.remote_commits import RemoteCommits
from ctdbpy.core.recovery.rebuild import Rebuild
from ctdbpy.core.sites import remote_nodes
from ctdbpy.core.sites.remote_nodes import RemoteNodes
from ctdbpy.sim.machine.records import MemoryRecords
from ctdbpy.sim.workloads.reads import ReadingClient
from ctdbpy.wire import packets
from ctdbpy.wire.records import RecordHeader


async def _done(*_arguments: object) -> bool:
    return True


def _nothing(*_arguments: object) -> None:
    pass


def remote_records_are_not_merged(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Rebuild, "_merge_nonmember", _done)


def a_remote_lease_is_not_waited_for(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RemoteNodes, "lease_wait_s", lambda _self: 0.0)


def commits_are_not_announced(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RemoteCommits, "_announce", _nothing)


def a_remote_client_is_answered_early(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Commits, "_wait_for_commit", _done)


def a_read_is_answered_from_the_local_copy(patch: pytest.MonkeyPatch) -> None:
    """The engine cannot be patched, so the copy claims for a moment that its node is the dmaster."""
    right = ReadingClient.send

    def send(self, packet):
        tdb = self.node.records.tdb(self.db_id) if isinstance(packet, packets.ReqCall) else None
        if tdb is None or not (stored := tdb.fetch(packet.key)):
            right(self, packet)
            return
        tdb.store(packet.key, RecordHeader(1, self.node.pnn).pack() + stored[RecordHeader.SIZE :])
        right(self, packet)
        tdb.store(packet.key, stored)

    patch.setattr(ReadingClient, "send", send)


def lost_calls_are_not_repeated(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(MemoryRecords, "repeat_calls", _nothing)


def a_returning_node_keeps_its_packets(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(MemoryRecords, "reset_peer_state", _nothing)


def a_returning_node_keeps_its_records(patch: pytest.MonkeyPatch) -> None:
    right = RemoteNodes._wipe

    async def empty(self, asking, pnn, db_id):
        if pnn not in self._state.shut_out_nodes():
            await right(self, asking, pnn, db_id)

    patch.setattr(RemoteNodes, "_wipe", empty)


def a_new_leader_counts_shut_out_copies(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(remote_nodes, "was_shut_out", lambda *_arguments: False)
