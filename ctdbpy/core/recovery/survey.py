# SPDX-License-Identifier: GPL-3.0-or-later
"""Before a recovery, the leader asks the nodes of the main site which copies of the databases they have."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import TypeVar

from ctdbpy.core.effects import LogLevel
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Promise
from ctdbpy.core.progress import LEAVING_STEP_TIMEOUT_S
from ctdbpy.core.recovery.generations import latest
from ctdbpy.core.recovery.inactive_copies import INACTIVE_STEP_TIMEOUT_S, CopyGenerations, report_lost_copy
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.codecs import Structure
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.directory import RebuildState
from ctdbpy.wire.profiles import DIRECTORY_REBUILD
from ctdbpy.wire.structures import DbGenerations

_S = TypeVar("_S", bound=Structure)
_Answers = Mapping[int, Promise[ControlReply]]


@dataclass(frozen=True, slots=True)
class Survey:
    """The answers, by pnn. Nodes that refuse a question, as C daemons do, are missing."""

    #: By database: the generation of an active node's copy.
    active: dict[int, dict[int, int]]
    #: The same for the copies with which a node was banned or stopped.
    inactive: dict[int, dict[int, int]]
    states: Mapping[int, RebuildState]
    #: Nodes that do not know directory rebuilds.
    older_nodes: tuple[int, ...] = ()
    #: Members of the last recovery that are drained or shut down.
    leaving: tuple[int, ...] = ()

    def with_inactive(self, chosen: Mapping[int, Collection[int]]) -> CopyGenerations:
        """`active`, together with these databases of `inactive`."""
        generations = {pnn: dict(by_db) for pnn, by_db in self.active.items()}
        for pnn, db_ids in chosen.items():
            for db_id in db_ids:
                generations.setdefault(pnn, {})[db_id] = self.inactive[pnn][db_id]
        return generations

    def count_prepared_copies(self) -> None:
        """Give all sources of a partly committed directory rebuild its generation, so that they count.

        A node that has committed has only its own records, unlike after a full rebuild. So it must not make
        the copies of the other sources look stale.
        """
        copies = [*self.active.items(), *self.inactive.items()]
        plans = {plan for state in self.states.values() for plan in state.prepared}
        committed = [
            plan for plan in plans if any(by_db.get(plan.db_id) == plan.generation for _, by_db in copies)
        ]
        # Two rebuilds may have begun with the same copies. Only the later one counts.
        for plan in committed:
            if plan.generation != latest(each.generation for each in committed if each.db_id == plan.db_id):
                continue
            for pnn, by_db in copies:
                if pnn in plan.sources and by_db.get(plan.db_id) == plan.base:
                    by_db[plan.db_id] = plan.generation


async def survey_copies(state: State, routing: ControlRouter, members: Collection[int]) -> Survey:
    """Ask the members of the coming recovery, and the banned and stopped nodes."""
    connected = [pnn for pnn in state.connected() if pnn not in state.sites.remote]
    older = tuple(pnn for pnn in connected if not state.has_feature(pnn, DIRECTORY_REBUILD))
    leaving = tuple(pnn for pnn in connected if _is_leaving(state, pnn))
    departed = _departed_members(state)
    states, active, inactive = {}, {}, {}
    for pnn in connected:
        inactive_s = inactive_timeout_s(pnn, leaving)
        timeout_s = state.tunables.recover_timeout if pnn in members else inactive_s
        if pnn not in older:
            # First, because the node then prepares nothing for an earlier recovery any more.
            states[pnn] = routing.call(pnn, Control.GET_REBUILD_STATE, timeout_s=timeout_s)
        if pnn in members:
            active[pnn] = routing.call(pnn, Control.GET_DB_GENERATIONS, timeout_s=timeout_s)
        inactive[pnn] = routing.call(pnn, Control.GET_LEFT_GENERATIONS, timeout_s=inactive_s)
    survey = Survey(
        active=await _collect_generations(state, active),
        inactive=await _collect_generations(state, inactive),
        states=await _collect(state, RebuildState, states),
        older_nodes=older,
        leaving=leaving,
    )
    survey.count_prepared_copies()
    for pnn in departed:
        why = "it has not offered its copy in time" if pnn in connected else "it is disconnected"
        for database in state.databases.values():
            if database.is_volatile and database.db_id not in survey.inactive.get(pnn, {}):
                report_lost_copy(state, pnn, database.db_id, why)
    return survey


def inactive_timeout_s(pnn: int, leaving: Collection[int]) -> float:
    """The timeout for one step on a banned or stopped node."""
    return LEAVING_STEP_TIMEOUT_S if pnn in leaving else INACTIVE_STEP_TIMEOUT_S


def _departed_members(state: State) -> list[int]:
    """The members of the last recovery that have been banned or stopped since."""
    members = [node for node in state.nodes if node.pnn in state.membership.admitted and not node.is_remote]
    return [node.pnn for node in members if node.flags & (NodeFlag.BANNED | NodeFlag.STOPPED)]


def _is_leaving(state: State, pnn: int) -> bool:
    node = state.nodes[pnn]
    shuts_down = pnn in state.leaving and not node.is_active
    return pnn in state.membership.admitted and (node.is_drained or shuts_down)


async def _collect_generations(state: State, answers: _Answers) -> dict[int, dict[int, int]]:
    return {
        pnn: {entry.db_id: entry.generation for entry in generations.entries}
        for pnn, generations in (await _collect(state, DbGenerations, answers)).items()
    }


async def _collect(state: State, structure: type[_S], answers: _Answers) -> dict[int, _S]:
    decoded = {}
    for pnn, answer in answers.items():
        reply = await answer
        if not reply.is_good:
            continue
        try:
            decoded[pnn] = structure.unpack(reply.data)
        except ProtocolError as reason:
            state.log(LogLevel.WARNING, f"ignored what node {pnn} reported about its copies: {reason}")
    return decoded
