# SPDX-License-Identifier: GPL-3.0-or-later
"""Controls of our own, for the leader and our tools. Upstream's daemons refuse them."""

from __future__ import annotations

from ctdbpy.core.effects import GetScriptStatus, InspectConfiguration
from ctdbpy.core.inputs import (
    ClientGone,
    ConfigurationInspected,
    LinkUp,
    NodesFileEntry,
    PeerState,
    PeerStateChanged,
    PublicAddressEntry,
    ScriptStatusRead,
    TimeElapsed,
)
from ctdbpy.core.messaging.requests import ControlReply
from ctdbpy.core.model.event_log import EVENT_LOG_MAX
from ctdbpy.core.procedures import Promise
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import INVALID_GENERATION, UNKNOWN_PNN, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import EVENTS_TOLD_MAX
from ctdbpy.wire.structures import (
    ConfigurationOperation,
    ConfigurationRequest,
    Connection,
    DbGeneration,
    DbGenerations,
    EventsWanted,
    NodeEvents,
    ServedConnections,
    SockAddr,
)
from tests.unit.core.clusters import Cluster
from tests.unit.core.fakes import Harness, one_node


def generations(harness: Harness) -> dict[int, int]:
    reply = harness.ask(Control.GET_DB_GENERATIONS)
    assert reply.status == 0
    return {each.db_id: each.generation for each in DbGenerations.unpack(reply.data).entries}


def test_a_node_tells_the_generation_of_each_database() -> None:
    harness = Harness()
    assert generations(harness) == {}
    volatile = harness.attach("locking.tdb")
    persistent = harness.attach("secrets.tdb", Control.DB_ATTACH_PERSISTENT)
    current = harness.node.state.generation
    assert current != INVALID_GENERATION
    assert generations(harness) == {volatile: current, persistent: current}


def test_after_leaving_a_node_has_no_valid_generation() -> None:
    harness = Harness()
    volatile = harness.attach("locking.tdb")
    harness.ask(Control.STOP_NODE)
    assert generations(harness) == {volatile: INVALID_GENERATION}


def test_another_node_may_ask() -> None:
    cluster = Cluster(2)
    cluster.advance(5)
    status, data = cluster.ask(0, Control.DB_ATTACH, b"locking.tdb\0")
    assert status == 0
    db_id = U32.unpack(data)
    routing = cluster.nodes[1].node.components.routing
    answer = routing.call(0, Control.GET_DB_GENERATIONS)
    cluster.advance(1)
    current = cluster.nodes[0].node.state.generation
    assert DbGenerations.unpack(answer.result().data).entries == (DbGeneration(db_id, current),)


def test_the_number_of_served_connections_is_reported_when_it_changes() -> None:
    cluster = Cluster(2, public_addresses=(PublicAddressEntry("192.0.2.1", 24, ("eth0",)),))
    for harness in cluster.nodes:
        harness.give(harness.host.seen())
    cluster.advance(10)
    state = cluster.nodes[0].node.state
    serving = next(pnn for pnn in range(2) if cluster.nodes[pnn].host.carried)
    asking = cluster.nodes[1 - serving].node.components.routing
    assert state.runstate is RunState.RUNNING

    def ask(known: int) -> Promise[ControlReply]:
        answer = asking.call(serving, Control.GET_CONNECTIONS, U32.pack(known))
        cluster.give(1 - serving, TimeElapsed())
        return answer

    def count(answer: Promise[ControlReply]) -> int:
        return ServedConnections.unpack(answer.result().data).count

    assert count(ask(7)) == 0
    answer = ask(0)
    assert not answer.done
    ends = Connection(SockAddr("192.0.2.99", 40000), SockAddr("192.0.2.1", 445))
    assert cluster.ask(serving, Control.TCP_CLIENT, ends.pack())[0] == 0
    assert count(answer) == 1
    answer = ask(1)
    cluster.advance(0.9)
    assert not answer.done
    cluster.advance(0.2)
    assert count(answer) == 1
    answer = ask(1)
    (client_id,) = cluster.nodes[serving].node.state.clients
    cluster.give(serving, ClientGone(client_id, "it ends"))
    assert count(answer) == 0


def events_after(harness: Harness, number: int) -> NodeEvents:
    return NodeEvents.unpack(harness.ask(Control.GET_EVENTS, EventsWanted(number).pack()).data)


def test_a_node_numbers_its_own_events_and_tells_those_after_a_number() -> None:
    harness = Harness(one_node(first_event=5000))
    before = events_after(harness, 0).entries
    assert [each.number for each in before] == list(range(5000, 5000 + len(before)))
    harness.ask(Control.STOP_NODE)
    after = events_after(harness, before[-1].number).entries
    assert after[0].number == before[-1].number + 1
    assert any("asked for by process" in each.event.text for each in after)
    assert events_after(harness, after[-1].number).entries == ()


def test_a_node_asked_for_later_events_answers_when_there_is_one() -> None:
    cluster = Cluster(2)
    cluster.advance(5)
    last = events_after(cluster.nodes[1], 0).entries[-1].number

    def ask() -> Promise[ControlReply]:
        wanted = EventsWanted(last, wait_ms=3000)
        answer = cluster.nodes[0].node.components.routing.call(1, Control.GET_EVENTS, wanted.pack())
        cluster.give(0, TimeElapsed())
        return answer

    answer = ask()
    cluster.advance(2.5)
    assert not answer.done
    cluster.advance(1)
    assert NodeEvents.unpack(answer.result().data).entries == ()
    answer = ask()
    cluster.ask(1, Control.DISABLE_NODE)
    (told,) = NodeEvents.unpack(answer.result().data).entries[:1]
    assert (told.number, told.event.source) == (last + 1, 1)


def test_a_node_says_which_events_it_has_forgotten() -> None:
    harness = Harness()
    harness.connect()
    for number in range(EVENT_LOG_MAX + 5):
        harness.node.state.record_event("test", 0, f"event {number}")
    found = events_after(harness, 0)
    assert found.forgotten == found.entries[0].number - 1 > 0
    assert len(found.entries) == EVENTS_TOLD_MAX


def test_every_node_reports_the_leader_or_that_there_is_none() -> None:
    cluster = Cluster(3)
    leaders = {cluster.ask(pnn, Control.GET_LEADER) for pnn in range(3)}
    assert leaders == {(0, U32.pack(UNKNOWN_PNN))}
    cluster.advance(5)
    leaders = {cluster.ask(pnn, Control.GET_LEADER) for pnn in range(3)}
    ((status, data),) = leaders
    assert status == 0
    assert {each.node.state.leader for each in cluster.nodes} == {U32.unpack(data)} <= {0, 1, 2}


def test_a_configuration_is_compared_with_the_running_one() -> None:
    harness = Harness(public_addresses=(PublicAddressEntry("10.1.0.1", 24, ("eth0",)),))
    asked = ConfigurationRequest(ConfigurationOperation.CHECK, "nodes: []").pack()
    reqid, effects = harness.send(harness.connect(), Control.CONFIGURE, asked)
    (look,) = (each for each in effects if isinstance(each, InspectConfiguration))
    assert (look.operation, look.text) == (ConfigurationOperation.CHECK, "nodes: []")
    assert look.nodes == (NodesFileEntry(0, "10.0.0.1"),)
    assert look.public_addresses == (PublicAddressEntry("10.1.0.1", 24, ("eth0",)),)
    assert look.tunables == harness.node.state.tunables
    assert harness.replies(effects, reqid) == []
    (reply,) = harness.replies(harness.give(ConfigurationInspected(look.request_id, b"report")), reqid)
    assert (reply.status, reply.data) == (0, b"report")


def test_any_node_tells_how_the_scripts_of_an_event_ended() -> None:
    harness = Harness()
    for status, data in ((0, b"results"), (-1, None)):
        reqid, effects = harness.send(harness.connect(), Control.GET_SCRIPTS, b"monitor\0")
        (look,) = (each for each in effects if isinstance(each, GetScriptStatus))
        assert look.event == "monitor"
        (reply,) = harness.replies(harness.give(ScriptStatusRead(look.request_id, data)), reqid)
        assert (reply.status, reply.data) == (status, data or b"")


def test_nodes_without_arriving_heartbeats_are_named() -> None:
    harness = Harness(nodes=tuple(NodesFileEntry(pnn, f"10.0.0.{pnn + 1}") for pnn in range(3)))
    for pnn in (1, 2):
        harness.give(LinkUp(pnn))
    harness.give(PeerStateChanged(1, PeerState.LIVE, "a heartbeat came"))
    _reqid, effects = harness.send(harness.connect(), Control.CONFIGURE, ConfigurationRequest(0).pack())
    (look,) = (each for each in effects if isinstance(each, InspectConfiguration))
    assert look.without_heartbeats == (2,)


def test_an_action_that_does_not_exist_is_refused() -> None:
    harness = Harness()
    reply = harness.ask(Control.CONFIGURE, ConfigurationRequest(99).pack())
    assert (reply.status, reply.error) == (-1, "there is no action 99 on a configuration")
    assert not any(isinstance(each, InspectConfiguration) for each in harness.effects)
