# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls that only ctdbpy has. ctdbd refuses them with status -1."""

from __future__ import annotations

from ctdbpy.core.components import Components
from ctdbpy.core.controls.handlers import Handler, local_clients_only
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.inputs import PublicAddressEntry
from ctdbpy.core.messaging.requests import OK, ControlReply, ControlRequest, refuse
from ctdbpy.core.quorum import forced_config, parse_quorum_config
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import ACTION_BYTES_MAX, ACTION_FAILED, CONNECTIONS_NAMED_MAX
from ctdbpy.wire.structures import (
    ConfigurationOperation,
    ConfigurationRequest,
    DbGeneration,
    DbGenerations,
    EventsWanted,
    PauseRequest,
    Profile,
    Profiles,
    ServedConnections,
    SockAddr,
    TrialRequest,
)
from ctdbpy.wire.text import reason_text

#: GET_CONNECTIONS is answered after this time, even if the number of connections has not changed.
_CONNECTIONS_WAIT_S = 1.0
#: GET_EVENTS waits no longer than this for a new event. It is far shorter than any control timeout.
_EVENTS_WAIT_S = 10.0
#: Later requests need room for higher numbers.
_PAUSE_SERIAL_LIMIT = 1 << 63
#: In GET_PLACEMENTS this address asks for all addresses.
_ALL_ADDRESSES = "0.0.0.0"


async def _get_db_generations(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    # A commit that is still running changes the generation of its database.
    await components.freezes.wait_for_commits()
    databases = components.state.databases.values()
    entries = (DbGeneration(each.db_id, each.generation) for each in databases)
    return ControlReply(data=DbGenerations(tuple(entries)).pack())


async def _get_left_generations(
    components: Components, request: ControlRequest, _value: None
) -> ControlReply:
    await components.freezes.wait_for_commits()
    databases = await components.freezes.inactive_copies(request.pnn)
    entries = (DbGeneration(each.db_id, each.inactive_generation) for each in databases)
    return ControlReply(data=DbGenerations(tuple(entries)).pack())


def _get_reasons(components: Components, _request: ControlRequest, pnn: int) -> ControlReply:
    if pnn != UNKNOWN_PNN and components.state.peer(pnn) is None:
        return refuse(f"there is no node {pnn}")
    return ControlReply(data=components.flag_reasons.report(pnn).pack())


def _set_requester(_components: Components, request: ControlRequest, text: str) -> ControlReply:
    assert request.client is not None
    request.client.requester = reason_text(text)
    return OK


def _get_placements(components: Components, _request: ControlRequest, address: SockAddr) -> ControlReply:
    host = address.canonical().host
    return ControlReply(
        data=components.placement_reasons.report(None if host == _ALL_ADDRESSES else host).pack()
    )


async def _get_connections(
    components: Components, _request: ControlRequest, known_count: int
) -> ControlReply:
    """List the served connections once their number is not `known_count`, or after _CONNECTIONS_WAIT_S.

    A drain uses this to wait until clients have left, and asks again after each answer. The wait is far
    shorter than any control timeout.
    """
    state = components.state
    deadline_s = state.now_s + _CONNECTIONS_WAIT_S
    while len(served := components.connections.served()) == known_count and state.now_s < deadline_s:
        await components.runner.with_timeout(
            components.connections.next_change(), deadline_s - state.now_s, None
        )
    return ControlReply(data=ServedConnections(len(served), tuple(served[:CONNECTIONS_NAMED_MAX])).pack())


async def _get_events(components: Components, _request: ControlRequest, args: EventsWanted) -> ControlReply:
    """List this node's own events after `args.after`, as soon as there is one."""
    state, own = components.state, components.state.history.own
    deadline_s = state.now_s + min(args.wait_ms / 1000, _EVENTS_WAIT_S)
    while not (events := own.after(args.after)).entries and state.now_s < deadline_s:
        await components.runner.with_timeout(own.next_change(), deadline_s - state.now_s, None)
    return ControlReply(data=events.pack())


def _get_leader(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=U32.pack(components.state.leader))


def _get_profiles(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    known = components.state.profiles
    return ControlReply(data=Profiles(tuple(known[pnn] for pnn in sorted(known))).pack())


def _get_node_names(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    profiles = []
    for node in components.state.nodes:
        fields = {"name": node.name, "site": node.site, "remote": "yes" if node.is_remote else ""}
        if (rtt_s := components.state.sites.rtt_s.get(node.pnn)) and node.is_connected:
            fields["round_trip_ms"] = f"{1000 * rtt_s:.0f}"
        if components.sites.has_left_out(node.pnn):
            fields["left_out"] = "yes"
        if nonempty := {field: text for field, text in fields.items() if text}:
            profiles.append(Profile.of(node.pnn, **nonempty))
    return ControlReply(data=Profiles(tuple(profiles)).pack())


async def _configure(
    components: Components, request: ControlRequest, args: ConfigurationRequest
) -> ControlReply:
    try:
        operation = ConfigurationOperation(args.operation)
    except ValueError:
        return refuse(f"there is no action {args.operation} on a configuration")
    if operation is ConfigurationOperation.STORE:
        requester = components.flag_reasons.pop_attribution(request)
        components.state.log(LogLevel.NOTICE, f"a new cluster file is to be stored here: {requester}")
    is_trusted = _is_trusted(components, request)
    if operation is ConfigurationOperation.RESTORE and not is_trusted:
        return refuse("a node restores no files for a request over a plain link")
    result = await components.configuration.inspect(
        args, _public_addresses(components), is_trusted=is_trusted
    )
    return ControlReply(data=result.report)


async def _try_configuration(
    components: Components, request: ControlRequest, args: TrialRequest
) -> ControlReply:
    if components.state.link_states.has_key and not _is_trusted(components, request):
        return refuse("a node with a cluster key accepts no change of its configuration over a plain link")
    failure = await components.rollback.handle_request(args, _public_addresses(components))
    return refuse(failure, TrialRequest.REFUSED) if failure else OK


def _is_trusted(components: Components, request: ControlRequest) -> bool:
    return request.client is not None or request.pnn in components.state.link_states.secure


def _public_addresses(components: Components) -> tuple[PublicAddressEntry, ...]:
    return tuple(
        PublicAddressEntry(each.address, each.prefix, each.interfaces)
        for each in components.addresses.table.entries.values()
        if not each.is_deleted
    )


async def _get_scripts(components: Components, _request: ControlRequest, event: str) -> ControlReply:
    status = (await components.events.script_status(event)).status
    return refuse(f"event {event!r} has never run here") if status is None else ControlReply(data=status)


async def _run_action(components: Components, request: ControlRequest, _text: str) -> ControlReply:
    data = bytes(request.control.data)
    if len(data) > ACTION_BYTES_MAX:
        return refuse(f"the request has more than {ACTION_BYTES_MAX} bytes", ACTION_FAILED)
    finished = await components.events.run_action(data, is_trusted=_is_trusted(components, request))
    return refuse(finished.error, ACTION_FAILED) if finished.error else ControlReply(data=finished.result)


async def _pause_cluster(
    components: Components, _request: ControlRequest, args: PauseRequest
) -> ControlReply:
    if args.serial >= _PAUSE_SERIAL_LIMIT:
        return refuse(f"the serial number {args.serial} is too high")
    if args.serial:
        components.cluster_pause.on_request(args)
        return OK
    failure = await components.cluster_pause.request(args)
    return refuse(failure) if failure else OK


def _confirm_fenced(components: Components, request: ControlRequest, pnn: int) -> ControlReply:
    if components.state.peer(pnn) is None:
        return refuse(f"there is no node {pnn}")
    if not components.state.is_leader:
        return refuse("only the leader waits for nodes to be fenced")
    failure = components.fencing.confirm(pnn, components.flag_reasons.pop_attribution(request))
    return refuse(failure) if failure else OK


def _leave_out(components: Components, request: ControlRequest, pnn: int) -> ControlReply:
    state = components.state
    if request.client is not None or not state.is_following or request.pnn != state.leader:
        return refuse("only the leader of this node may request the isolation of a node")
    if state.peer(pnn) is None or pnn in (state.pnn, state.leader):
        return refuse(f"node {pnn} cannot be left out")
    return ControlReply(int(components.indirect_isolation.leave_out(pnn)))


async def _start_release(components: Components, request: ControlRequest, pnn: int) -> ControlReply:
    if request.client is not None or request.pnn != components.state.leader:
        return refuse("only the leader of this node may have a node released")
    if not components.state.scripts_first:
        return OK
    # A lock request that waits for the lost node has passed the check for a grace period already. It has to
    # end while the file system still denies it.
    error = await components.storage.disconnect(pnn)
    result = await components.events.run("startrelease")
    failure = error if result.is_good else result.text
    return refuse(failure) if failure else OK


def _get_fences(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=components.fence_monitor.states().pack())


async def _check_fence(components: Components, _request: ControlRequest, pnn: int) -> ControlReply:
    state = components.state
    if (node := state.peer(pnn)) is None or node.flags & NodeFlag.DELETED:
        return refuse(f"there is no node {pnn}")
    if pnn == state.pnn:
        return refuse(f"node {pnn} does not fence itself")
    return ControlReply(data=(await components.fence_monitor.check(pnn)).pack())


def _get_silences(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=components.watchdogs.silences().pack())


async def _set_quorum_config(components: Components, request: ControlRequest, text: str) -> ControlReply:
    """AGREE: store a new quorum configuration.

    Only the leader may change it. Otherwise nodes could agree to two different rules at once.
    """
    state = components.state
    if request.client is not None or request.pnn not in (state.leader, state.pnn):
        return refuse(f"only its leader may change the quorum configuration of node {state.pnn}")
    config = parse_quorum_config(text)
    if config is None or not config.version:
        return refuse(f"cannot parse the quorum configuration {text!r}")
    reason = await components.quorum_store.accept(config)
    return refuse(reason) if reason else OK


def _retire(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    components.state.is_retiring = True
    components.shut_down(f"it is removed: {components.flag_reasons.pop_attribution(request)}")
    return OK


async def _force_quorum(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    """An administrator says that the absent nodes are off. Each connected node gets this control."""
    state = components.state
    requester = components.flag_reasons.pop_attribution(request)
    if state.removal:
        return refuse("it was removed from the cluster; if that cluster is lost, name its nodes with --lost")
    if reason := await components.reload_nodes():
        return refuse(f"cannot reload the nodes file: {reason}")
    if state.has_majority:
        # Another node was forced first, and has told this one.
        return OK
    has_lock = bool(state.cluster_lock) and not state.config.watchdog_ms
    config = forced_config(state.quorum_config, state.configured_rule, state.connected(), has_lock=has_lock)
    if config is None:
        return refuse(f"its files ask for {state.configured_rule}, and no cluster lock can decide instead")
    state.log(LogLevel.WARNING, f"the quorum is forced: {requester}")
    components.stale_copies.give_up_absent()
    reason = await components.quorum_store.accept(config)
    return refuse(reason) if reason else OK


async def _get_keys(components: Components, request: ControlRequest, _value: None) -> ControlReply:
    """Give another daemon this node's keys. Clients never get them, not even through another daemon."""
    if request.client is not None or request.control.client_id or request.pnn == components.state.pnn:
        return refuse("only daemons give each other cluster keys")
    result = await components.keys.export(request.pnn)
    return refuse(result.error) if result.error else ControlReply(data=result.text)


def _get_heartbeats(components: Components, _request: ControlRequest, _value: None) -> ControlReply:
    return ControlReply(data=components.rejected_heartbeats.report().pack())


async def _renew_link(components: Components, _request: ControlRequest, pnn: int) -> ControlReply:
    renewed = await components.keys.renew_link(pnn)
    return refuse(renewed.error) if renewed.error else OK


HANDLERS: dict[Control, Handler] = {
    Control.GET_DB_GENERATIONS: _get_db_generations,
    Control.GET_REASONS: _get_reasons,
    Control.SET_REQUESTER: local_clients_only(_set_requester),
    Control.GET_PLACEMENTS: _get_placements,
    Control.GET_CONNECTIONS: _get_connections,
    Control.GET_LEADER: _get_leader,
    Control.CONFIGURE: _configure,
    Control.TRY_CONFIGURATION: _try_configuration,
    Control.CONFIRM_FENCED: _confirm_fenced,
    Control.LEAVE_OUT: _leave_out,
    Control.START_RELEASE: _start_release,
    Control.GET_PROFILES: _get_profiles,
    Control.AGREE: _set_quorum_config,
    Control.RETIRE: _retire,
    Control.FORCE_QUORUM: _force_quorum,
    Control.GET_NODE_NAMES: _get_node_names,
    Control.GET_LEFT_GENERATIONS: _get_left_generations,
    Control.GET_KEYS: _get_keys,
    Control.GET_HEARTBEATS: _get_heartbeats,
    Control.RENEW_LINK: _renew_link,
    Control.GET_EVENTS: _get_events,
    Control.GET_SCRIPTS: _get_scripts,
    Control.RUN_ACTION: _run_action,
    Control.PAUSE_CLUSTER: _pause_cluster,
    Control.GET_FENCES: _get_fences,
    Control.CHECK_FENCE: _check_fence,
    Control.GET_SILENCES: _get_silences,
}
