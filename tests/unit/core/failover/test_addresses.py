# SPDX-License-Identifier: GPL-3.0-or-later
"""One node's public addresses: its answers, its changes to the host, and their order."""

from __future__ import annotations

import errno
from typing import Any

import pytest

from ctdbpy.core.effects import (
    AddAddress,
    AnnounceAddress,
    DrainConnections,
    Effect,
    HoldReplies,
    HoldRequests,
    RemoveAddress,
    ReplyToClient,
    RunEvent,
    SendMessage,
    StopAnnouncing,
    WaitForIdleClients,
)
from ctdbpy.core.failover.addresses import ADDRESS_REFUSED, IN_RECOVERY
from ctdbpy.core.inputs import (
    AddressesSilenced,
    DuplicateIpDetected,
    EventEnded,
    HostAddress,
    InterfacesChanged,
    LinkState,
    MessageArrived,
    PublicAddressEntry,
    ShutdownRequested,
)
from ctdbpy.core.inputs import PublicAddressesRead as Read
from ctdbpy.core.state import NOBODY
from ctdbpy.wire.codecs import U32
from ctdbpy.wire.constants import ControlFlag, NodeFlag, RecoveryMode, RunState
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_NFS_PORT, SRVID_RELEASE_IP, SRVID_TAKE_IP, SRVID_TAKEOVER_RUN
from ctdbpy.wire.structures import (
    AddrInfo,
    Connection,
    Iface,
    IfaceList,
    PublicIp,
    PublicIpInfo,
    PublicIpList,
    SockAddr,
    TunableValue,
)
from ctdbpy.wire.tunables import Tunables
from tests.unit.core.fakes import Harness, of_kind

ONE = "192.0.2.1"
TWO = "192.0.2.2"
SIX = "2001:db8::1"
LINES = (
    PublicAddressEntry(ONE, 24, ("eth0",)),
    PublicAddressEntry(TWO, 24, ("eth0", "eth1")),
    PublicAddressEntry(SIX, 64, ("eth1",)),
)
ORDER = [AddAddress, RemoveAddress, AnnounceAddress, StopAnnouncing, SendMessage, RunEvent, ReplyToClient]


def alone(**changes: Any) -> Harness:
    """A healthy node that serves no address yet, because takeover runs are disabled."""
    harness = Harness(start=False, **({"public_addresses": LINES} | changes))
    harness.node.components.takeovers.disable(1000)
    harness.begin()
    harness.give(harness.host.seen())
    harness.advance(3)
    assert harness.node.state.runstate is RunState.RUNNING
    harness.effects.clear()
    harness.events.clear()
    return harness


def take(harness: Harness, address: str = ONE) -> ReplyToClient:
    return harness.ask(Control.TAKEOVER_IP, PublicIp(harness.config.pnn, SockAddr(address)).pack())


def release(harness: Harness, address: str = ONE, pnn: int = 1) -> ReplyToClient:
    return harness.ask(Control.RELEASE_IP, PublicIp(pnn, SockAddr(address)).pack())


def ips(harness: Harness, flags: int = 0) -> dict[str, int]:
    reply = harness.ask(Control.GET_PUBLIC_IPS, flags=flags)
    return {ip.address.host: ip.pnn for ip in PublicIpList.unpack(reply.data).ips}


def info(harness: Harness, address: str) -> PublicIpInfo:
    return PublicIpInfo.unpack(harness.ask(Control.GET_PUBLIC_IP_INFO, SockAddr(address).pack()).data)


def available(harness: Harness) -> set[str]:
    return set(ips(harness, int(ControlFlag.PUBLIC_IP_ONLY_AVAILABLE)))


def order(effects: list[Effect]) -> list[str]:
    """Changes to addresses, messages to programs and events for scripts, in order."""
    names = []
    for effect in effects:
        match effect:
            case SendMessage(srvid=srvid) if srvid in (SRVID_TAKE_IP, SRVID_RELEASE_IP):
                names.append("TAKE_IP" if srvid == SRVID_TAKE_IP else "RELEASE_IP")
            case RunEvent(name=name):
                names.append(name)
            case AddAddress() | RemoveAddress() | AnnounceAddress() | StopAnnouncing() | ReplyToClient():
                names.append(type(effect).__name__)
            case HoldRequests() | WaitForIdleClients() | HoldReplies() | DrainConnections():
                names.append(type(effect).__name__)
            case _:
                pass
    return names


def test_the_newest_address_and_interface_are_listed_first() -> None:
    harness = alone()
    reply = harness.ask(Control.GET_PUBLIC_IPS)
    assert [ip.address.host for ip in PublicIpList.unpack(reply.data).ips] == [SIX, TWO, ONE]
    assert set(ips(harness).values()) == {NOBODY}
    ifaces = IfaceList.unpack(harness.ask(Control.GET_IFACES).data).ifaces
    assert ifaces == (Iface("eth1", 1, 0), Iface("eth0", 1, 0))
    assert info(harness, TWO) == PublicIpInfo(
        PublicIp(NOBODY, SockAddr(TWO)), NOBODY, (Iface("eth0", 1), Iface("eth1", 1))
    )


def test_an_address_is_added_and_announced_before_scripts_run() -> None:
    harness = alone()
    harness.effects.clear()
    assert take(harness).status == 0
    assert order(harness.effects) == ["AddAddress", "AnnounceAddress", "TAKE_IP", "ReplyToClient", "takeip"]
    assert harness.host.carried == {ONE: (24, "eth0")}
    assert harness.events[0].args == ("eth0", ONE, "24")
    assert ips(harness)[ONE] == 0
    assert info(harness, ONE).active_idx == 0
    assert info(harness, ONE).ifaces == (Iface("eth0", 1, 1),)


def test_an_address_is_removed_before_scripts_run() -> None:
    harness = alone()
    take(harness)
    harness.effects.clear()
    assert release(harness).status == 0
    steps = ["RemoveAddress", "StopAnnouncing", "RELEASE_IP", "releaseip", "ReplyToClient"]
    assert order(harness.effects) == steps
    assert harness.host.carried == {}
    assert ips(harness)[ONE] == 1
    assert harness.events[-1].args == ("eth0", ONE, "24")
    (message,) = [each for each in of_kind(harness.effects, SendMessage) if each.srvid == SRVID_RELEASE_IP]
    assert (message.destnode, message.data) == (0, ONE.encode() + b"\0")


def with_smb_client():
    harness = alone()
    take(harness)
    client = harness.connect()
    connection = Connection(SockAddr("203.0.113.9", 4001), SockAddr(ONE, 445))
    assert harness.ask(Control.TCP_CLIENT, connection.pack(), client_id=client).status == 0
    harness.effects.clear()
    return harness


def test_an_idle_client_hears_nothing_until_the_next_node_has_its_address():
    harness = with_smb_client()
    assert release(harness).status == 0
    steps = ["WaitForIdleClients", "RemoveAddress", "StopAnnouncing", "RELEASE_IP", "releaseip"]
    assert order(harness.effects) == [*steps, "ReplyToClient"]


def test_clients_are_told_if_no_node_takes_their_address():
    harness = with_smb_client()
    assert harness.ask(Control.RELEASE_IP, PublicIp(NOBODY, SockAddr(ONE)).pack()).status == 0
    assert order(harness.effects)[:4] == ["HoldReplies", "StopAnnouncing", "RELEASE_IP", "DrainConnections"]


def test_a_busy_client_gets_its_answer_before_its_address_leaves() -> None:
    harness = with_smb_client()
    harness.host.has_busy_client = True
    assert release(harness).status == 0
    steps = ["HoldReplies", "StopAnnouncing", "RELEASE_IP", "DrainConnections", "RemoveAddress", "releaseip"]
    assert order(harness.effects) == ["WaitForIdleClients", *steps, "ReplyToClient"]
    (hold,) = of_kind(harness.effects, HoldReplies)
    assert (hold.address, hold.ports) == (ONE, (445,))


def test_an_nfs_server_answers_its_requests_before_scripts_reset_the_connections() -> None:
    harness = alone()
    harness.verdicts["monitor"] = (0, "", False, True)
    harness.advance(20)
    take(harness)
    harness.effects.clear()
    assert release(harness).status == 0
    steps = ["HoldRequests", "releaseip", "RemoveAddress", "StopAnnouncing", "RELEASE_IP", "ReplyToClient"]
    assert order(harness.effects) == steps
    (hold,) = of_kind(harness.effects, HoldRequests)
    assert (hold.address, hold.ports) == (ONE, (2049,))


@pytest.mark.parametrize(("told", "held"), [(20490, 20490), (0, 2049), (1 << 16, 2049)])
def test_requests_are_held_at_the_port_that_the_hand_over_has_told(told: int, held: int) -> None:
    harness = alone()
    harness.verdicts["monitor"] = (0, "", False, True)
    harness.advance(20)
    take(harness)
    harness.give(MessageArrived(0, SRVID_NFS_PORT, U32.pack(told)))
    assert release(harness).status == 0
    assert [each.ports for each in of_kind(harness.effects, HoldRequests)] == [(held,)]


def test_a_monitor_event_that_fails_during_a_release_counts_only_if_it_fails_afterwards() -> None:
    harness = alone()
    harness.ask(Control.SET_TUNABLE, TunableValue("MonitorInterval", 1).pack())
    harness.advance(20)
    take(harness)
    harness.host.is_held = True
    harness.send(harness.connect(), Control.RELEASE_IP, PublicIp(1, SockAddr(ONE)).pack())
    harness.events.clear()
    harness.verdicts["monitor"] = (1, "no answer")
    harness.advance(2)
    assert "monitor" in [each.name for each in harness.events]
    assert not harness.node.state.own.flags
    harness.release_deeds()
    harness.advance(1)
    assert harness.node.state.own.flags == NodeFlag.UNHEALTHY


def test_a_node_that_shuts_down_does_not_delay_a_takeover_run() -> None:
    """Its own scripts stop services, which takes them a while."""
    harness = alone(scripts_first=True)
    harness.hold_events = True
    harness.give(ShutdownRequested("for a test"))
    harness.effects.clear()
    assert harness.ask(Control.START_IPREALLOCATE).status == 0
    assert "startipreallocate" not in order(harness.effects)


def test_with_scripts_first_nothing_moves_before_they_have_run() -> None:
    harness = alone(scripts_first=True)
    harness.effects.clear()
    take(harness)
    assert order(harness.effects) == ["takeip", "AddAddress", "AnnounceAddress", "TAKE_IP", "ReplyToClient"]
    harness.effects.clear()
    release(harness)
    steps = ["releaseip", "RemoveAddress", "StopAnnouncing", "RELEASE_IP", "ReplyToClient"]
    assert order(harness.effects) == steps
    harness.verdicts["takeip"] = (errno.ENOEXEC, "06.nfs failed")
    assert take(harness).status == -1
    assert harness.host.carried == {}


def test_a_failed_script_fails_the_run_and_is_run_again() -> None:
    harness = alone()
    harness.verdicts["takeip"] = (errno.ENOEXEC, "60.nfs failed")
    harness.hold_events = True
    reqid, effects = harness.send(harness.connect(), Control.TAKEOVER_IP, PublicIp(0, SockAddr(ONE)).pack())
    assert harness.replies(effects, reqid)[0].status == 0
    reqid, effects = harness.send(7, Control.IPREALLOCATED)
    assert harness.replies(effects, reqid) == []
    harness.hold_events = False
    effects = harness.give(EventEnded(harness.events[0].event_id, errno.ENOEXEC, "60.nfs failed"))
    (reply,) = harness.replies(effects, reqid)
    assert (reply.status, "60.nfs failed" in reply.error) == (ADDRESS_REFUSED, True)
    assert harness.host.carried == {ONE: (24, "eth0")}
    harness.verdicts.clear()
    harness.events.clear()
    assert take(harness).status == 0
    assert take(harness).status == 0
    assert [event.name for event in harness.events] == ["takeip"]
    assert harness.ask(Control.IPREALLOCATED).status == 0


def test_scripts_that_a_recovery_delayed_run_after_it() -> None:
    harness = alone()
    harness.hold_events = True
    take(harness)
    running = harness.events[0]
    harness.hold_events = False
    harness.ask(Control.SET_RECMODE, U32.pack(RecoveryMode.ACTIVE))
    harness.give(EventEnded(running.event_id, errno.ECANCELED, "event 'takeip' was cancelled"))
    names = [event.name for event in harness.events]
    assert names.count("takeip") == 2
    assert names.index("recovered") < len(names) - 1 - names[::-1].index("takeip")


def test_a_node_reports_another_machine_with_its_address() -> None:
    harness = alone()
    take(harness)
    harness.give(DuplicateIpDetected(ONE, "02:00:00:00:00:07"))
    (trouble,) = harness.node.state.history.warnings
    assert trouble.text.startswith(f"another machine, with MAC address 02:00:00:00:00:07, has {ONE} too")
    harness.give(DuplicateIpDetected(ONE, ""))
    assert harness.node.state.history.warnings == ()


def test_a_node_names_interfaces_without_a_link() -> None:
    harness = alone()
    harness.host.links["eth1"] = False
    harness.give(harness.host.seen())
    assert [each.text for each in harness.node.state.history.warnings] == ["interface eth1 has no link"]
    harness.host.links["eth1"] = True
    harness.give(harness.host.seen())
    assert harness.node.state.history.warnings == ()


def test_an_address_goes_to_the_interface_with_fewest() -> None:
    harness = alone()
    take(harness, ONE)
    take(harness, TWO)
    assert harness.host.carried[TWO] == (24, "eth1")
    take(harness, SIX)
    assert (
        harness.ask(Control.GET_IFACES).data == IfaceList((Iface("eth1", 1, 2), Iface("eth0", 1, 1))).pack()
    )


@pytest.mark.parametrize("by_script", [True, False])
def test_an_address_leaves_an_interface_that_goes_down(by_script: bool) -> None:
    harness = alone()
    take(harness, TWO)
    harness.effects.clear()
    if by_script:
        assert harness.ask(Control.SET_IFACE_LINK_STATE, Iface("eth0", 0).pack()).status == 0
    else:
        harness.host.links["eth0"] = False
        harness.give(harness.host.seen())
    assert harness.host.carried[TWO] == (24, "eth1")
    assert harness.events[-1].args == ("eth0", "eth1", TWO, "24")
    assert info(harness, TWO).active_idx == 1
    assert available(harness) == {TWO, SIX}
    assert asked_for_runs(harness) == 1
    assert take(harness, ONE).status == -1


def asked_for_runs(harness: Harness) -> int:
    return sum(each.srvid == SRVID_TAKEOVER_RUN for each in of_kind(harness.effects, SendMessage))


def test_an_interface_state_other_than_up_or_down_is_refused() -> None:
    harness = alone()
    for wrong in (Iface("eth9", 1), Iface("eth0", 2), Iface("eth0", 1, 3)):
        assert harness.ask(Control.SET_IFACE_LINK_STATE, wrong.pack()).status == -1


def test_addresses_that_were_changed_by_hand_are_restored() -> None:
    harness = alone()
    take(harness)
    harness.host.carried = {TWO: (24, "eth1")}
    harness.give(harness.host.seen())
    assert harness.host.carried == {ONE: (24, "eth0")}
    harness.host.carried = {ONE: (24, "eth1"), "203.0.113.9": (24, "eth0")}
    harness.give(harness.host.seen())
    assert harness.host.carried == {ONE: (24, "eth1"), "203.0.113.9": (24, "eth0")}
    harness.advance(1)
    assert harness.host.carried == {ONE: (24, "eth0"), "203.0.113.9": (24, "eth0")}


def test_scripts_hear_of_an_address_that_was_put_back() -> None:
    harness = alone()
    harness.node.components.takeovers.disable(0)
    harness.advance(3)
    harness.events.clear()
    del harness.host.carried[ONE]
    harness.give(harness.host.seen())
    harness.advance(1)
    events = [(each.name, *each.args) for each in harness.events if each.name != "monitor"]
    assert events == [("takeip", "eth0", ONE, "24"), ("ipreallocated",)]


def test_addresses_of_an_earlier_run_are_removed_at_the_start() -> None:
    harness = Harness(start=False, public_addresses=LINES)
    harness.node.components.takeovers.disable(1000)
    harness.begin()
    links = (LinkState("eth0", True), LinkState("eth1", True))
    effects = harness.give(
        InterfacesChanged(links, (HostAddress(ONE, 24, "eth0"), HostAddress("10.0.0.1", 8, "eth0")))
    )
    assert [each.address for each in of_kind(effects, RemoveAddress)] == [ONE]


def test_an_address_of_the_host_itself_is_neither_added_nor_removed() -> None:
    harness = alone()
    own = "192.0.2.77"
    harness.host.carried[own] = (24, "eth0")
    harness.give(harness.host.seen())
    harness.addresses_file = Read(0, (*LINES, PublicAddressEntry(own, 24, ("eth0",))))
    added = harness.ask(Control.ADD_PUBLIC_IP, AddrInfo(SockAddr(own), 24, "eth0").pack())
    for reply in (added, harness.ask(Control.RELOAD_PUBLIC_IPS)):
        assert f"{own} is an address of this host itself" in reply.error
    harness.give(harness.host.seen())
    assert own in harness.host.carried


def test_an_address_that_the_host_refuses_is_not_served() -> None:
    harness = alone()
    harness.host.refusing.add(ONE)
    reply = take(harness)
    assert reply.status == -1
    assert "the kernel refuses" in reply.error
    assert ips(harness)[ONE] == NOBODY
    harness.host.refusing.clear()
    assert take(harness).status == 0


def test_a_hanging_host_fails_the_order_after_a_time_limit() -> None:
    harness = alone(tunables=Tunables(takeover_timeout=2, pause_tolerance=0))
    harness.host.is_held = True
    reqid, effects = harness.send(harness.connect(), Control.TAKEOVER_IP, PublicIp(0, SockAddr(ONE)).pack())
    assert harness.replies(effects, reqid) == []
    (reply,) = harness.replies(harness.advance(2.1), reqid)
    assert reply.status == -1
    assert ips(harness)[ONE] == NOBODY
    harness.release_deeds()
    assert harness.host.carried == {}


def test_a_release_overtakes_a_take() -> None:
    harness = alone()
    harness.host.is_held = True
    client = harness.connect()
    taking, _ = harness.send(client, Control.TAKEOVER_IP, PublicIp(0, SockAddr(ONE)).pack())
    releasing, _ = harness.send(client, Control.RELEASE_IP, PublicIp(1, SockAddr(ONE)).pack())
    effects = harness.release_deeds()
    assert harness.replies(effects, taking)[0].status == -1
    assert harness.replies(effects, releasing)[0].status == 0
    assert harness.host.carried == {}
    assert ips(harness)[ONE] == 1


def test_two_clients_that_order_the_same_release_both_get_a_reply() -> None:
    harness = alone()
    take(harness)
    harness.host.is_held = True
    body = PublicIp(1, SockAddr(ONE)).pack()
    asked = [harness.send(harness.connect(), Control.RELEASE_IP, body)[0] for _ in range(2)]
    effects = harness.release_deeds()
    assert [harness.replies(effects, reqid)[0].status for reqid in asked] == [0, 0]
    assert len(of_kind(harness.effects, RemoveAddress)) == 1


@pytest.mark.parametrize("reason", ["stopped", "banned", "left out", "shutdown", "no recovery"])
def test_a_node_that_must_not_serve_drops_everything(reason: str) -> None:
    changes: dict[str, Any] = {
        "scripts_first": True,
        "tunables": Tunables(recovery_drop_all_ips=7, pause_tolerance=0),
    }
    harness = alone(**changes)
    for address in (ONE, TWO, SIX):
        take(harness, address)
    harness.hold_events = True
    harness.effects.clear()
    match reason:
        case "stopped":
            harness.send(7, Control.STOP_NODE)
        case "banned":
            harness.node.components.flags.ban(10, "a test")
            harness.advance(0)
            harness.give(harness.host.seen())
        case "left out":
            harness.give(AddressesSilenced("a test"))
        case "shutdown":
            harness.give(ShutdownRequested("a test"))
        case "no recovery":
            harness.pause_recoveries()
            harness.advance(6.9)
            assert len(harness.host.carried) == 3
            harness.advance(0.2)
    # Addresses leave first, even with `scripts_first`.
    assert harness.host.carried == {}
    assert set(ips(harness).values()) == {NOBODY}
    steps = [each for each in order(harness.effects) if each != "ReplyToClient"]
    assert steps[:3] == ["RemoveAddress", "StopAnnouncing", "RELEASE_IP"]


def test_a_node_in_recovery_takes_no_address() -> None:
    harness = alone()
    harness.pause_recoveries()
    assert take(harness).error == IN_RECOVERY
    assert release(harness).status == 0


def test_an_address_is_added_and_deleted() -> None:
    harness = alone()
    new = AddrInfo(SockAddr("192.0.2.9"), 24, "eth0,eth1")
    assert harness.ask(Control.ADD_PUBLIC_IP, new.pack()).status == 0
    assert harness.ask(Control.ADD_PUBLIC_IP, new.pack()).status == -1
    unknown = AddrInfo(SockAddr("192.0.2.10"), 24, "eth7")
    assert "no interface 'eth7'" in harness.ask(Control.ADD_PUBLIC_IP, unknown.pack()).error
    assert "192.0.2.9" in available(harness)
    assert harness.ask(Control.DEL_PUBLIC_IP, new.pack()).status == 0
    assert harness.ask(Control.DEL_PUBLIC_IP, new.pack()).status == -1
    assert "192.0.2.9" not in ips(harness)


def test_an_address_deleted_while_it_is_here_is_forgotten_with_its_release() -> None:
    harness = alone()
    take(harness, SIX)
    harness.effects.clear()
    assert harness.ask(Control.DEL_PUBLIC_IP, AddrInfo(SockAddr(SIX)).pack()).status == 0
    assert ips(harness)[SIX] == 0
    assert SIX not in available(harness)
    assert asked_for_runs(harness) == 1
    release(harness, SIX, NOBODY)
    assert SIX not in ips(harness)
    assert harness.ask(Control.DEL_PUBLIC_IP, AddrInfo(SockAddr(TWO)).pack()).status == 0
    # No node uses the address any more.
    assert [each.name for each in IfaceList.unpack(harness.ask(Control.GET_IFACES).data).ifaces] == ["eth0"]


def test_the_file_is_read_again() -> None:
    harness = alone()
    take(harness, ONE)
    new = PublicAddressEntry("192.0.2.9", 24, ("eth1",))
    harness.addresses_file = Read(0, (PublicAddressEntry(TWO, 25, ("eth1",)), new))
    assert harness.ask(Control.RELOAD_PUBLIC_IPS).status == 0
    assert set(ips(harness)) == {ONE, TWO, "192.0.2.9"}
    assert info(harness, TWO).ifaces == (Iface("eth1", 1),)
    release(harness, ONE, NOBODY)
    assert set(ips(harness)) == {TWO, "192.0.2.9"}
    harness.addresses_file = Read(0, (), "it is not there")
    assert harness.ask(Control.RELOAD_PUBLIC_IPS).status == 1
    assert set(ips(harness)) == {TWO, "192.0.2.9"}


def test_a_file_with_an_unknown_interface_changes_nothing() -> None:
    harness = alone()
    take(harness, ONE)
    wrong = PublicAddressEntry(ONE, 24, ("vl0",))
    harness.addresses_file = Read(0, (wrong, PublicAddressEntry("192.0.2.9", 24, ("eth1",))))
    reply = harness.ask(Control.RELOAD_PUBLIC_IPS)
    assert reply.status == 1
    assert f"none is changed: this host has no interface 'vl0' for {ONE}" in reply.error
    assert set(ips(harness)) == {ONE, TWO, SIX}
    assert info(harness, ONE).ifaces == (Iface("eth0", 1, 1),)


def test_a_node_that_does_not_manage_addresses_only_reports_them() -> None:
    harness = alone(manages_interfaces=False)
    harness.effects.clear()
    assert take(harness).status == 0
    assert order(harness.effects) == ["TAKE_IP", "ReplyToClient", "takeip"]
    harness.give(harness.host.seen())
    assert ips(harness)[ONE] == 0
    assert release(harness).status == 0
    assert ips(harness)[ONE] == 1
    assert harness.host.carried == {}


def test_unhealthy_nodes_have_no_available_addresses() -> None:
    harness = alone()
    assert available(harness) == {ONE, TWO, SIX}
    harness.node.components.flags.change_own(NodeFlag.UNHEALTHY, NodeFlag(0), "a test")
    assert available(harness) == set()
    assert harness.node.components.addresses.why_not_take() == ""


def test_a_stopped_node_retries_until_the_host_has_removed_its_address():
    harness = alone()
    take(harness)
    harness.host.stuck.add(ONE)
    harness.send(7, Control.STOP_NODE)
    harness.advance(3)
    assert ONE in harness.host.carried
    assert "releaseip" not in [each.name for each in harness.events]
    harness.host.stuck.clear()
    harness.advance(3)
    assert harness.host.carried == {}
    assert [each.name for each in harness.events].count("releaseip") == 1


def test_a_node_that_shuts_down_takes_no_address():
    harness = alone()
    harness.connect()
    harness.hold_events = True
    harness.give(ShutdownRequested("a test"))
    harness.effects.clear()
    assert take(harness).status == -1
    assert not of_kind(harness.effects, AddAddress)


def test_a_failed_move_to_another_interface_is_retried():
    harness = alone()
    take(harness, TWO)
    harness.host.refusing.add(TWO)
    harness.host.links["eth0"] = False
    harness.give(harness.host.seen())
    harness.advance(2)
    assert harness.host.carried[TWO] == (24, "eth0")
    harness.host.refusing.clear()
    harness.advance(2)
    assert harness.host.carried[TWO] == (24, "eth1")


def test_an_address_that_is_released_while_its_takeip_script_runs_is_never_added():
    harness = alone(scripts_first=True)
    harness.hold_events = True
    client = harness.connect()
    taking, _ = harness.send(client, Control.TAKEOVER_IP, PublicIp(0, SockAddr(ONE)).pack())
    harness.send(client, Control.RELEASE_IP, PublicIp(1, SockAddr(ONE)).pack())
    harness.hold_events = False
    for event in list(harness.events):
        harness.give(EventEnded(event.event_id, 0, ""))
    assert harness.replies(harness.effects, taking)[0].status == -1
    assert not of_kind(harness.effects, AddAddress)
    assert ips(harness)[ONE] == 1


def test_a_take_overtakes_a_release():
    harness = alone()
    take(harness)
    harness.host.is_held = True
    releasing, _ = harness.send(7, Control.RELEASE_IP, PublicIp(1, SockAddr(ONE)).pack())
    taking, _ = harness.send(7, Control.TAKEOVER_IP, PublicIp(0, SockAddr(ONE)).pack())
    effects = harness.release_deeds()
    assert harness.replies(effects, releasing)[0].status == -1, "or node 1 would take it, too"
    assert harness.replies(effects, taking)[0].status == 0
    assert (list(harness.host.carried), ips(harness)[ONE]) == ([ONE], 0)


@pytest.mark.parametrize("prefix", [24, 25])
def test_an_address_that_is_listed_again_before_its_release_stays(prefix):
    harness = alone()
    take(harness)
    for lines in ((), (PublicAddressEntry(ONE, prefix, ("eth0",)),)):
        harness.addresses_file = Read(0, lines)
        assert harness.ask(Control.RELOAD_PUBLIC_IPS).status == 0
    assert available(harness) == {ONE}
