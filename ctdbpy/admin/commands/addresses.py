# SPDX-License-Identifier: GPL-3.0-or-later
"""Public addresses: their nodes, interfaces and client connections."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from ctdbpy.admin.commands import forwarded
from ctdbpy.admin.commands.answers import Answer, Done, pnn_or_none
from ctdbpy.admin.commands.confirmation import predict, warned
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.holders import HolderList, to_answer
from ctdbpy.admin.commands.pause import is_paused
from ctdbpy.client import addresses
from ctdbpy.client.connection import Refused
from ctdbpy.client.forwarding import kept_by_node, why_not_kept
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.client.quorum import profiles_of
from ctdbpy.client.targets import reasons_of, resolve_node, short_timeout_s
from ctdbpy.conditions import codes
from ctdbpy.errors import ClientError, InvalidArgument, NotFound
from ctdbpy.maintenance import holders, impact
from ctdbpy.wire.addresses import AddrInfo, Connection, IfaceList, PublicIpInfo, SockAddr, TickleList
from ctdbpy.wire.constants import UNKNOWN_PNN, NodeFlag, flag_names
from ctdbpy.wire.controls import Control
from ctdbpy.wire.extensions import Placements
from ctdbpy.wire.forwarding import KeptClients
from ctdbpy.wire.profiles import GUARDED_FAILBACK
from ctdbpy.wire.srvids import SRVID_FAILBACK_NOW

_TEMPORARY = "until its daemon restarts; to keep this, change the configuration too"


@dataclass(frozen=True, slots=True)
class Address(Answer):
    """A public address and the node that serves it, if any.

    Attributes:
        confirmed: That node itself reports the address. Otherwise this is only the queried node's view.
    """

    address: str
    node: int | None
    name: str | None = None
    node_state: str | None = None
    confirmed: bool = False


@dataclass(frozen=True, slots=True)
class AddressList(Answer):
    """All public addresses in numeric order, IPv4 first."""

    addresses: tuple[Address, ...]


@dataclass(frozen=True, slots=True)
class AddressInterface(Answer):
    """An interface that may host an address.

    Attributes:
        link: `up` or `down`.
        addresses_there: The number of public addresses on the interface.
        has_it: The address is currently on this interface.
    """

    interface: str
    link: str
    addresses_there: int
    has_it: bool


@dataclass(frozen=True, slots=True)
class AddressInfo(Answer):
    """The state of an address, as seen by the node `asked`."""

    asked: int
    address: str
    node: int | None
    interfaces: tuple[AddressInterface, ...]
    name: str | None = None
    asked_name: str | None = None


@dataclass(frozen=True, slots=True)
class Interface(Answer):
    """An interface for public addresses.

    Attributes:
        link: `up` or `down`.
        addresses: The number of public addresses on the interface.
    """

    interface: str
    link: str
    addresses: int


@dataclass(frozen=True, slots=True)
class Interfaces(Answer):
    """The interfaces of a node."""

    node: int
    interfaces: tuple[Interface, ...]
    name: str | None = None


@dataclass(frozen=True, slots=True)
class ClientConnection(Answer):
    """A client's TCP connection to a public address."""

    client: str
    client_port: int
    address: str
    port: int


@dataclass(frozen=True, slots=True)
class Connections(Answer):
    """The tickle list of an address: the client connections to reset after a takeover."""

    address: str
    count: int
    connections: tuple[ClientConnection, ...]


@command("Addresses", Role.VIEW)
def list_(cluster: Cluster, *, node: int | None = None) -> AddressList:
    """Show all public addresses and their nodes.

    Args:
        node: Show only this node's view.
    """
    connection = cluster.connection
    if node is not None:
        ips = addresses.addresses_of(connection, resolve_node(connection, node))
        return AddressList(tuple(Address(each.address.host, pnn_or_none(each.pnn)) for each in ips))
    entries = cluster.nodes()
    reply = addresses.all_addresses(connection, active(entries), short_timeout_s(connection))
    local_view = {each.address: each.pnn for each in addresses.addresses_of(connection, connection.pnn)}
    reported = {each.address.host for each in reply}
    for each in addresses.unreported(addresses.address_hosts(connection), reported, active(entries)):
        local_view[each.address] = each.pnn
        reply.append(replace(each, pnn=UNKNOWN_PNN))
    flags = {each.pnn: each.flags for each in entries}
    answers = []
    for each in addresses.in_order(reply):
        # If no node claims the address, fall back to this node's view.
        pnn = each.pnn if each.pnn != UNKNOWN_PNN else local_view.get(each.address, UNKNOWN_PNN)
        state = flag_names(NodeFlag(flags[pnn])) if pnn in flags else None
        answers.append(
            Address(each.address.host, pnn_or_none(pnn), node_state=state, confirmed=each.pnn != UNKNOWN_PNN)
        )
    return AddressList(tuple(answers))


@command("Addresses", Role.VIEW)
def info(cluster: Cluster, *, address: str, node: int | None = None) -> AddressInfo:
    """Show which node serves an address, and which interfaces may host it."""
    pnn = resolve_node(cluster.connection, node)
    ip = addresses.parse_address(address)
    try:
        reply: PublicIpInfo = cluster.connection.ask(Control.GET_PUBLIC_IP_INFO, ip, destnode=pnn)
    except Refused:
        raise NotFound(f"cannot find {address}: node {pnn} does not know it") from None
    interfaces = (
        AddressInterface(
            each.name, "up" if each.link_state else "down", each.references, index == reply.active_idx
        )
        for index, each in enumerate(reply.ifaces)
    )
    return AddressInfo(pnn, reply.ip.address.host, pnn_or_none(reply.ip.pnn), tuple(interfaces))


@command("Addresses", Role.VIEW)
def interfaces(cluster: Cluster, *, node: int | None = None) -> Interfaces:
    """Show the interfaces for public addresses."""
    pnn = resolve_node(cluster.connection, node)
    reply: IfaceList = cluster.connection.ask(Control.GET_IFACES, destnode=pnn)
    answers = (
        Interface(each.name, "up" if each.link_state else "down", each.references) for each in reply.ifaces
    )
    return Interfaces(pnn, tuple(answers))


@command("Addresses", Role.VIEW)
def connections(cluster: Cluster, *, address: str, port: int = 0, node: int | None = None) -> Connections:
    """Show the client connections to an address. They are tickled after a takeover.

    Args:
        port: Show only connections to this port.
    """
    endpoint = SockAddr(addresses.parse_address(address).host, port)
    pnn = resolve_node(cluster.connection, node)
    reply: TickleList = cluster.connection.ask(Control.GET_TCP_TICKLE_LIST, endpoint, destnode=pnn)
    answers = tuple(
        ClientConnection(each.src.host, each.src.port, each.dst.host, each.dst.port)
        for each in reply.connections
    )
    return Connections(reply.address.host, len(answers), answers)


# -- changes ------------------------------------------------------------------------------------------


@command(
    "Addresses",
    Role.OPERATE,
    audit=("address/{address}", "moved"),
    labels={"node": "To node", "now": "Cut SMB clients off"},
)
def move(cluster: Cluster, *, address: str, node: int, now: bool = False) -> Done:
    """Move an address to a node. Its SMB clients stay on their node, and keep their locks and open files.

    Their packets are forwarded until they have been idle for long without open files. If that is not
    possible, they are cut off, and the command says why. A later takeover run may move the address again.

    Args:
        now: Cut the address's SMB clients off, also those that are forwarded already. The locks and writers
            that this breaks are named first.
    """
    pnn = resolve_node(cluster.connection, node)
    ip = addresses.parse_address(address)
    if all(each.address != ip for each in addresses.addresses_of(cluster.connection, pnn)):
        raise NotFound(f"cannot move {ip} to node {pnn}: it is not among the public addresses of that node")
    sources = [each.node for each in list_(cluster).addresses if each.address == ip.host and each.node != pnn]
    source = next((each for each in sources if each is not None), None)
    backends = {each.node for each in forwarded.collect(cluster) if each.address == ip.host} - {pnn}
    obstacle = "" if now or source is None else why_not_kept(cluster.connection, source)
    at_risk = {source, *backends} if now else {source}
    found = holders.before_move(cluster, [each for each in at_risk if each is not None], ip.host)
    warning = _warn_first(cluster, _describe_cut(obstacle, found)) if now or obstacle else None
    problem = _move(cluster, ip, pnn, keeps_clients=not now)
    if now:
        forwarded.cut(cluster, lambda each: each.address == ip.host, "'ctdbctl ip move --now'")
    elif problem and not obstacle:
        warning = _describe_cut(problem, found) or f"SMB clients were cut off, because {problem}"
    stays = forwarded.describe(each for each in forwarded.collect(cluster) if each.address == ip.host)
    done = f"{ip} is on node {pnn}" + (f"; {stays}" if stays else "")
    broken = to_answer(found).holders if now or problem else ()
    return Done(done, pnn, address=ip.host, warning=warning, holders=broken)


def _move(cluster: Cluster, ip: SockAddr, pnn: int, *, keeps_clients: bool) -> str:
    """Returns why clients were cut off although they should stay, or ""."""
    problems = []
    try:
        addresses.keep_trying(
            cluster.connection,
            lambda: problems.append(addresses.move(cluster, ip, pnn, keeps_clients=keeps_clients)),
            lambda error: cluster.progress(f"it can be moved: {error}"),
        )
    except ClientError:
        # Perhaps no node has the address now. Distribute the addresses again.
        with suppress(ClientError):
            cluster.take_over()
        raise
    return problems[-1]


def _describe_cut(obstacle: str, found: holders.HeldFiles) -> str | None:
    text = holders.describe(found)
    return f"SMB clients cannot stay on their node, because {obstacle}; {text}" if text and obstacle else text


def _warn_first(cluster: Cluster, warning: str | None) -> str | None:
    """Show a warning before the change. Returns it if it has to be a part of the answer instead."""
    if warning and cluster.announce is not None:
        cluster.announce(warning)
        return None
    return warning


@command("Addresses", Role.ADMINISTER, audit=("address/{network}", "added"))
def add(
    cluster: Cluster, *, network: str, interface: str, node: int | None = None, wait: bool = True
) -> Done:
    """Add an address to a node until its daemon restarts, and redistribute the addresses.

    Args:
        network: The address and its prefix length, as in 192.0.2.1/24.
    """
    pnn = resolve_node(cluster.connection, node)
    address, bits = addresses.parse_network(network)
    if not addresses.add(cluster.connection, pnn, address, bits, interface):
        return Done(f"node {pnn} has {address} already", pnn)
    if wait:
        cluster.take_over()
    return Done(f"{address} is added to node {pnn} {_TEMPORARY}", pnn)


@command(
    "Addresses",
    Role.ADMINISTER,
    confirm="{address} can no longer be on {node}",
    impact="disable",
    audit=("address/{address}", "removed"),
)
def delete(cluster: Cluster, *, address: str, node: int | None = None, wait: bool = True) -> Done:
    """Delete an address from a node until its daemon restarts, and redistribute the addresses."""
    ip = addresses.parse_address(address)
    pnn = resolve_node(cluster.connection, node)
    with warned(cluster, delete, pnn, ip.host) as warning:
        if not addresses.delete(cluster.connection, pnn, ip):
            raise NotFound(f"cannot delete {ip}: node {pnn} does not know it")
        if wait:
            cluster.take_over()
    return Done(f"{ip} is deleted from node {pnn} {_TEMPORARY}", pnn, warning=warning)


@command("Addresses", Role.ADMINISTER, audit=("addresses/all", "reloaded"))
def reload(cluster: Cluster, *, nodes: tuple[int, ...] = ()) -> Done:
    """Reload the public addresses of nodes (all by default), and redistribute the addresses."""
    active_pnns = active(cluster.nodes())
    for pnn in nodes:
        if resolve_node(cluster.connection, pnn) not in active_pnns:
            raise ClientError(f"cannot reload the addresses of node {pnn}: it is not active")
    before = _served(cluster)
    addresses.reload(cluster, nodes or active_pnns)
    lost = sorted(before - _served(cluster))
    warning = f"service has ended at {', '.join(lost)}" if lost else None
    return Done("the public addresses are loaded again and distributed", warning=warning)


def _served(cluster: Cluster) -> set[str]:
    return {each.address for each in list_(cluster).addresses if each.confirmed}


@command(
    "Addresses", Role.OPERATE, audit=("addresses/all", "distributed"), labels={"now": "Cut SMB clients off"}
)
def distribute(cluster: Cluster, *, now: bool = False) -> Done:
    """Redistribute the public addresses, and wait for the takeover run to finish.

    SMB clients stay on their node when their address moves. Where that is not possible, a failback waits for
    their locks and writers.

    Args:
        now: Let no failback wait, and cut off all forwarded SMB clients but those of a drain. The locks and
            writers that this breaks are named first.
    """
    broken, warning = _fail_back_now(cluster) if now else _take_over(cluster)
    if is_paused(cluster):
        return Done("the cluster is paused, so addresses stay on their nodes until 'ctdbctl cluster resume'")
    done = "the public addresses are distributed"
    report = reasons_of(cluster.connection)
    for each in report.standing.entries if report else ():
        if each.condition and each.condition.code == codes.FAILBACK_WAITS:
            done += f", but {each.text}; see 'ctdbctl ip holders'"
    if stays := forwarded.describe(forwarded.collect(cluster)):
        done += f"; {stays}"
    return Done(done, warning=warning, holders=to_answer(broken).holders)


def _take_over(cluster: Cluster) -> tuple[holders.HeldFiles, str | None]:
    """Make an ordinary takeover run. Returns what has broken, and a warning about it."""
    connection = cluster.connection
    before = _placement(cluster)
    if not _may_break_locks(cluster, before):
        cluster.take_over()
        return holders.HeldFiles(), None
    found = holders.before_move(cluster, active(cluster.nodes()))
    cluster.take_over()
    cut = _places_left(cluster, before) - {(each.node, each.address) for each in forwarded.collect(cluster)}
    broken = holders.select(found, lambda each: (each.node, each.address) in cut)
    if not broken.holders:
        return holders.HeldFiles(), None
    pnn = broken.holders[0].node
    kept = kept_by_node(connection, [pnn], short_timeout_s(connection)).get(pnn, KeptClients())
    return broken, _describe_cut(why_not_kept(connection, pnn) or kept.problem, broken)


def _may_break_locks(cluster: Cluster, placement: Mapping[str, int | None]) -> bool:
    """True if the addresses are not evenly spread, and no failback waits. Only then are locks listed."""
    counts = Counter(placement.values())
    shares = [counts[each.pnn] for each in cluster.nodes() if not each.flags]
    is_even = max(shares, default=0) - min(shares, default=0) <= 1
    return not is_even and cluster.connection.try_ask(Control.GET_TUNABLE, "NoIPFailback") == 0


def _placement(cluster: Cluster) -> dict[str, int | None]:
    return {each.address: each.node for each in list_(cluster).addresses}


def _places_left(cluster: Cluster, before: Mapping[str, int | None]) -> set[tuple[int | None, str]]:
    """The addresses that have moved since, each after its former node."""
    now = _placement(cluster)
    return {(pnn, address) for address, pnn in before.items() if now.get(address) != pnn}


@command("Addresses", Role.VIEW)
def distribute_holders(cluster: Cluster) -> HolderList:
    """Show the SMB locks and writers that `distribute --now` would break. This gives up after 8 s."""
    found = holders.before_move(cluster, active(cluster.nodes()))
    return to_answer(holders.select(found, _predict_cuts(cluster)))


def _predict_cuts(cluster: Cluster) -> Callable[[holders.HeldFile], bool]:
    """A test for holders: their client is forwarded, or their address is to return to another node."""
    places = {(each.node, each.address) for each in forwarded.collect(cluster) if not each.is_draining}
    healthy = {each.pnn for each in cluster.nodes() if not each.flags}
    placements = cluster.connection.try_ask(Control.GET_PLACEMENTS, SockAddr("0.0.0.0")) or Placements()
    for each in placements.entries:
        if each.reason.flags - 1 in healthy:
            places.add((each.reason.pnn, each.address.host))
    return lambda holder: (holder.node, holder.address) in places


def _fail_back_now(cluster: Cluster) -> tuple[holders.HeldFiles, str | None]:
    """Make a takeover run in which no failback waits. Returns what has broken, and a warning about it."""
    leader = cluster.wait_for_leader()
    profile = profiles_of(cluster.connection).get(leader)
    if profile is None or GUARDED_FAILBACK not in profile.features:
        raise ClientError(
            f"cannot fail back now: the leader, node {leader}, runs an older release; use 'ctdbctl ip move'"
        )
    before = _placement(cluster)
    found = holders.before_move(cluster, active(cluster.nodes()))
    expected = holders.select(found, _predict_cuts(cluster))
    is_announced = _warn_first(cluster, holders.describe(expected)) is None
    cluster.take_over(SRVID_FAILBACK_NOW)
    cut = _places_left(cluster, before)
    ended = forwarded.cut(cluster, lambda each: not each.is_draining, "'ctdbctl ip distribute --now'")
    cut |= {(each.node, each.address) for each in ended}
    broken = (
        holders.select(found, lambda each: (each.node, each.address) in cut) if cut else holders.HeldFiles()
    )
    return broken, None if is_announced and broken.holders == expected.holders else holders.describe(broken)


@command("Addresses", Role.ADMINISTER, audit=("interface/{interface}", "marked"))
def link_state(cluster: Cluster, *, interface: str, state: str, node: int | None = None) -> Done:
    """Mark an interface as `up` or `down`, until an event script reports its state."""
    if state not in ("up", "down"):
        raise InvalidArgument(f"cannot mark interface '{interface}' as '{state}': there are up and down")
    pnn = resolve_node(cluster.connection, node)
    reply: IfaceList = cluster.connection.ask(Control.GET_IFACES, destnode=pnn)
    for each in reply.ifaces:
        if each.name == interface:
            warning = None
            if each.link_state and state == "down":
                warning = predict(
                    cluster, lambda now: impact.without_interface(cluster.connection, now, pnn, interface)
                )
            updated = replace(each, link_state=int(state == "up"), references=0)
            cluster.connection.ask(Control.SET_IFACE_LINK_STATE, updated, destnode=pnn)
            return Done(f"interface {interface} of node {pnn} counts as {state}", pnn, warning=warning)
    known = ", ".join(each.name for each in reply.ifaces) or "none"
    raise NotFound(f"cannot find interface '{interface}' on node {pnn}: there are {known}")


@command("Addresses", Role.ADMINISTER)
def announce(cluster: Cluster, *, address: str, interface: str, node: int | None = None) -> Done:
    """Send a gratuitous ARP for an address on an interface."""
    pnn = resolve_node(cluster.connection, node)
    request = AddrInfo(addresses.parse_address(address), 0, interface)
    cluster.connection.ask(Control.SEND_GRATUITOUS_ARP, request, destnode=pnn)
    return Done(f"node {pnn} announces {request.address} on {interface}", pnn)


@command("Addresses", Role.ADMINISTER)
def connection_add(
    cluster: Cluster, *, connections: tuple[ClientConnection, ...], node: int | None = None
) -> Done:
    """Add client connections to the tickle list of their address."""
    return _update_tickle_list(cluster, connections, node, Control.TCP_ADD_DELAYED_UPDATE, "added to")


@command("Addresses", Role.ADMINISTER)
def connection_delete(
    cluster: Cluster, *, connections: tuple[ClientConnection, ...], node: int | None = None
) -> Done:
    """Delete client connections from the tickle list of their address."""
    return _update_tickle_list(cluster, connections, node, Control.TCP_REMOVE, "deleted from")


def _update_tickle_list(
    cluster: Cluster, entries: tuple[ClientConnection, ...], node: int | None, opcode: Control, verb: str
) -> Done:
    pnn = resolve_node(cluster.connection, node)
    # The daemon ignores connections to other addresses without an error.
    public = {each.address for each in addresses.addresses_of(cluster.connection, pnn)}
    pairs = []
    for each in entries:
        client, address = addresses.parse_address(each.client), addresses.parse_address(each.address)
        if address not in public:
            raise NotFound(f"cannot use {address.host}: it is not a public address of node {pnn}")
        pairs.append(Connection(replace(client, port=each.client_port), replace(address, port=each.port)))
    for pair in pairs:
        cluster.connection.ask(opcode, pair, destnode=pnn)
    count = "1 connection is" if len(pairs) == 1 else f"{len(pairs)} connections are"
    return Done(f"{count} {verb} those of node {pnn}")
