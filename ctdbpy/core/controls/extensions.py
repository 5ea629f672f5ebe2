# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls that only ctdbpy has. ctdbd refuses them with status -1."""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import PublicAddress
from ctdbpy.core.messaging.requests import OK, Reply, Request, refuse
from ctdbpy.core.quorum import parse_agreement
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import CONNECTIONS_NAMED_MAX
from ctdbpy.wire.structures import (
    ConfigurationAction,
    ConfigurationRequest,
    DbGeneration,
    DbGenerations,
    EventsWanted,
    Profile,
    Profiles,
    ServedConnections,
    SockAddr,
    TrialRequest,
)

#: GET_CONNECTIONS is answered after this time, even if the number of connections has not changed.
_CONNECTIONS_WAIT_S = 1.0
#: GET_EVENTS waits no longer than this for a new event. It is far shorter than any control timeout.
_EVENTS_WAIT_S = 10.0
#: In GET_PLACEMENTS this address asks for all addresses.
_ALL = "0.0.0.0"


async def _generations(components: Components, _request: Request, _value: None) -> Reply:
    # A commit that is still running changes the generation of its database.
    await components.freezes.finish_commits()
    databases = components.state.databases.values()
    entries = (DbGeneration(each.db_id, each.generation) for each in databases)
    return Reply(data=DbGenerations(tuple(entries)).pack())


async def _left_generations(components: Components, _request: Request, _value: None) -> Reply:
    await components.freezes.finish_commits()
    left = await components.freezes.left()
    entries = (DbGeneration(each.db_id, each.left_generation) for each in left)
    return Reply(data=DbGenerations(tuple(entries)).pack())


def _reasons(components: Components, _request: Request, pnn: int) -> Reply:
    if pnn != UNKNOWN_PNN and components.state.peer(pnn) is None:
        return refuse(f"there is no node {pnn}")
    return Reply(data=components.self_reports.report(pnn).pack())


def _placements(components: Components, _request: Request, address: SockAddr) -> Reply:
    host = address.canonical().host
    return Reply(data=components.placement_reasons.report(None if host == _ALL else host).pack())


async def _connections(components: Components, _request: Request, known: int) -> Reply:
    """List the served connections as soon as their number differs from `known`, or after _CONNECTIONS_WAIT_S.

    A drain uses this to wait until clients have left, and asks again after each answer. The wait is far
    shorter than any control timeout.
    """
    state = components.state
    until_s = state.now_s + _CONNECTIONS_WAIT_S
    while len(served := components.connections.served()) == known and state.now_s < until_s:
        await components.runner.limit(components.connections.changes(), until_s - state.now_s, None)
    return Reply(data=ServedConnections(len(served), tuple(served[:CONNECTIONS_NAMED_MAX])).pack())


async def _events(components: Components, _request: Request, wanted: EventsWanted) -> Reply:
    """List this node's own events after `wanted.after`, as soon as there is one."""
    state, own = components.state, components.state.history.own
    until_s = state.now_s + min(wanted.wait_ms / 1000, _EVENTS_WAIT_S)
    while not (found := own.after(wanted.after)).entries and state.now_s < until_s:
        await components.runner.limit(own.changes(), until_s - state.now_s, None)
    return Reply(data=found.pack())


def _leader(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=U32.pack(components.state.leader))


def _profiles(components: Components, _request: Request, _value: None) -> Reply:
    known = components.state.profiles
    return Reply(data=Profiles(tuple(known[pnn] for pnn in sorted(known))).pack())


def _node_names(components: Components, _request: Request, _value: None) -> Reply:
    named = []
    for node in components.state.nodes:
        fields = {"name": node.name, "site": node.site, "remote": "yes" if node.is_remote else ""}
        if (round_trip_s := components.state.sites.round_trip_s.get(node.pnn)) and node.is_connected:
            fields["round_trip_ms"] = f"{1000 * round_trip_s:.0f}"
        if given := {field: text for field, text in fields.items() if text}:
            named.append(Profile.of(node.pnn, **given))
    return Reply(data=Profiles(tuple(named)).pack())


async def _configure(components: Components, request: Request, wanted: ConfigurationRequest) -> Reply:
    try:
        action = ConfigurationAction(wanted.action)
    except ValueError:
        return refuse(f"there is no action {wanted.action} on a configuration")
    if action is ConfigurationAction.STORE:
        asker = components.self_reports.asked_by(request)
        components.state.log(LogLevel.NOTICE, f"a new cluster file is to be stored here: {asker}")
    is_trusted = _is_trusted(components, request)
    seen = await components.configuration.look(wanted, _public_addresses(components), is_trusted=is_trusted)
    return Reply(data=seen.report)


async def _try_configuration(components: Components, request: Request, wanted: TrialRequest) -> Reply:
    if components.state.link_states.has_key and not _is_trusted(components, request):
        return refuse("a node with a cluster key accepts no change of its configuration over a plain link")
    problem = await components.trials.take(wanted, _public_addresses(components))
    return refuse(problem, TrialRequest.REFUSED) if problem else OK


def _is_trusted(components: Components, request: Request) -> bool:
    return request.client is not None or request.pnn in components.state.link_states.secure


def _public_addresses(components: Components) -> tuple[PublicAddress, ...]:
    return tuple(
        PublicAddress(each.address, each.prefix, each.interfaces)
        for each in components.addresses.table.entries.values()
        if not each.is_leaving
    )


async def _scripts(components: Components, _request: Request, event: str) -> Reply:
    status = (await components.events.look(event)).status
    return refuse(f"event {event!r} has never run here") if status is None else Reply(data=status)


def _confirm_fenced(components: Components, request: Request, pnn: int) -> Reply:
    if components.state.peer(pnn) is None:
        return refuse(f"there is no node {pnn}")
    if not components.state.is_leader:
        return refuse("only the leader waits for nodes to be fenced")
    problem = components.fencing.confirm(pnn, components.self_reports.asked_by(request))
    return refuse(problem) if problem else OK


def _leave_out(components: Components, request: Request, pnn: int) -> Reply:
    state = components.state
    if request.client is not None or not state.is_led or request.pnn != state.leader:
        return refuse("only the leader of this node may request the isolation of a node")
    if state.peer(pnn) is None or pnn in (state.pnn, state.leader):
        return refuse(f"node {pnn} cannot be left out")
    return Reply(int(components.third_nodes.leave_out(pnn)))


async def _start_release(components: Components, request: Request, pnn: int) -> Reply:
    if request.client is not None or request.pnn != components.state.leader:
        return refuse("only the leader of this node may have a node released")
    if not components.state.scripts_first:
        return OK
    # A lock request that waits for the lost node has passed the check for a grace period already. It has to
    # end while the file system still denies it.
    error = await components.storage.disconnect(pnn)
    result = await components.events.run("startrelease")
    problem = error if result.is_good else result.text
    return refuse(problem) if problem else OK


def _fences(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=components.fence_checks.states().pack())


async def _check_fence(components: Components, _request: Request, pnn: int) -> Reply:
    state = components.state
    if (node := state.peer(pnn)) is None or node.flags & NodeFlag.DELETED:
        return refuse(f"there is no node {pnn}")
    if pnn == state.pnn:
        return refuse(f"node {pnn} does not fence itself")
    return Reply(data=(await components.fence_checks.check(pnn)).pack())


def _silences(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=components.watchdogs.silences().pack())


async def _agree(components: Components, request: Request, text: str) -> Reply:
    """AGREE: store a new quorum configuration.

    Only the leader may change it. Otherwise nodes could agree to two different rules at once.
    """
    state = components.state
    if request.client is not None or request.pnn not in (state.leader, state.pnn):
        return refuse(f"only its leader may change the quorum configuration of node {state.pnn}")
    agreement = parse_agreement(text)
    if agreement is None or not agreement.number:
        return refuse(f"cannot parse the quorum configuration {text!r}")
    reason = await components.agreements.take(agreement)
    return refuse(reason) if reason else OK


async def _keys(components: Components, request: Request, _value: None) -> Reply:
    """Give another daemon this node's keys. Clients never get them, not even through another daemon."""
    if request.client is not None or request.control.client_id or request.pnn == components.state.pnn:
        return refuse("only daemons give each other cluster keys")
    given = await components.keys.give(request.pnn)
    return refuse(given.error) if given.error else Reply(data=given.text)


def _heartbeats(components: Components, _request: Request, _value: None) -> Reply:
    return Reply(data=components.refusals.report().pack())


async def _renew_link(components: Components, _request: Request, pnn: int) -> Reply:
    renewed = await components.keys.renew(pnn)
    return refuse(renewed.error) if renewed.error else OK


HANDLERS: dict[Control, Handler] = {
    Control.GET_DB_GENERATIONS: _generations,
    Control.GET_REASONS: _reasons,
    Control.GET_PLACEMENTS: _placements,
    Control.GET_CONNECTIONS: _connections,
    Control.GET_LEADER: _leader,
    Control.CONFIGURE: _configure,
    Control.TRY_CONFIGURATION: _try_configuration,
    Control.CONFIRM_FENCED: _confirm_fenced,
    Control.LEAVE_OUT: _leave_out,
    Control.START_RELEASE: _start_release,
    Control.GET_PROFILES: _profiles,
    Control.AGREE: _agree,
    Control.GET_NODE_NAMES: _node_names,
    Control.GET_LEFT_GENERATIONS: _left_generations,
    Control.GET_KEYS: _keys,
    Control.GET_HEARTBEATS: _heartbeats,
    Control.RENEW_LINK: _renew_link,
    Control.GET_EVENTS: _events,
    Control.GET_SCRIPTS: _scripts,
    Control.GET_FENCES: _fences,
    Control.CHECK_FENCE: _check_fence,
    Control.GET_SILENCES: _silences,
}
