# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl ip`: public addresses, the interfaces they are on, and clients' connections to them."""

from __future__ import annotations

import sys
from contextlib import closing

import click

from ctdbpy.admin.commands import addresses as commands
from ctdbpy.admin.commands import holders
from ctdbpy.cli.ctdbctl.framework.commands import (
    Answer,
    group,
    node_option,
    prints_result,
    wait_option,
    watch_option,
    yes_option,
)
from ctdbpy.cli.ctdbctl.framework.completers import complete_addresses, complete_interfaces
from ctdbpy.cli.ctdbctl.framework.derived import confirm, derive
from ctdbpy.cli.ctdbctl.framework.remote import supports_api
from ctdbpy.cli.ctdbctl.framework.session import Session, print_note
from ctdbpy.cli.ctdbctl.framework.tables import format_table
from ctdbpy.cli.ctdbctl.ip.service_programs import run_helper
from ctdbpy.client import addresses
from ctdbpy.client.addresses import parse_endpoint
from ctdbpy.errors import ClientError, HostError
from ctdbpy.host.ip import connections
from ctdbpy.host.ip.announcements import pack_address
from ctdbpy.host.ip.connections import RawSender
from ctdbpy.host.ip.netlink import Netlink
from ctdbpy.host.ip.raw_packets import tickle
from ctdbpy.wire.addresses import Connection
from ctdbpy.wire.text import printable

ip = group(
    "Public addresses, their interfaces and connections.",
    sections={
        "Show": ("list", "holders", "interfaces", "gateway"),
        "Move": ("move", "distribute", "reload"),
        "Change": ("add", "remove"),
        "Change until the daemon restarts": ("delete",),
    },
    plumbing=(
        *("info", "connections", "connection-add", "connection-delete"),
        *("kill", "wake", "announce", "link-state"),
    ),
)


@ip.command("list")
@supports_api
@node_option
@watch_option
@prints_result
def list_(session: Session, node: int | None) -> Answer | commands.AddressList:
    """Show all public addresses and their nodes. With --node, show what that node knows about them."""
    if node is None:
        return session.run(commands.list_)
    found = session.run(commands.list_, node=node).addresses
    return {"addresses": [{"address": each.address, "node": each.node} for each in found]}


@ip.command("add")
@supports_api
@click.argument("network", metavar="ADDRESS/BITS")
@click.argument("interface", required=False, shell_complete=complete_interfaces)
@click.option(
    "--interface",
    "interfaces",
    multiple=True,
    metavar="NAME",
    help="An interface for it. Default: each node's interface in its network.",
)
@click.option("--skip-unreachable", is_flag=True, help="Go on without the nodes that cannot be reached.")
@node_option
@wait_option
@click.option("-y", "--yes", is_flag=True, expose_value=False, hidden=True)
@click.pass_obj
def add(
    session: Session,
    network: str,
    interface: str | None,
    interfaces: tuple[str, ...],
    skip_unreachable: bool,
    node: int | None,
) -> None:
    """Add a public address for all nodes to cluster.yaml, and serve it.

    With the argument INTERFACE, it is added to one node only, and only until that node's daemon exits.
    """
    if (interfaces or skip_unreachable) if interface else node is not None:
        raise click.UsageError(
            "give INTERFACE and --node for a temporary address, or --interface for a lasting one"
        )
    if not interface:
        # Imported here because it loads the YAML parser, which the other commands do not need.
        from ctdbpy.admin.commands.membership import create

        session.show_result(
            session.run(create, network=network, interface=interfaces, skip_unreachable=skip_unreachable)
        )
        return
    wait = session.wait is not False
    device, colon, _label = interface.partition(":")
    if device and colon:
        print_note(f"note: '{interface}' is a label, not an interface; {device} is used")
        interface = device
    session.show_result(session.run(commands.add, network=network, interface=interface, node=node, wait=wait))


@ip.command("remove")
@supports_api
@click.argument("address", shell_complete=complete_addresses)
@click.option("--skip-unreachable", is_flag=True, help="Go on without the nodes that cannot be reached.")
@yes_option
@click.pass_obj
def remove(session: Session, address: str, skip_unreachable: bool) -> None:
    """Remove a public address from cluster.yaml, and from the node that serves it."""
    from ctdbpy.admin.commands.membership import destroy

    confirm(session, destroy, address=address)
    session.show_result(session.run(destroy, address=address, skip_unreachable=skip_unreachable))


@ip.command("delete")
@supports_api
@click.argument("address", shell_complete=complete_addresses)
@node_option
@yes_option
@wait_option
@click.pass_obj
def delete(session: Session, address: str, node: int | None) -> None:
    """Delete an address from a node until its daemon exits, and redistribute addresses."""
    confirm(session, commands.delete, address=addresses.parse_address(address), node=node)
    wait = session.wait is not False
    session.show_result(session.run(commands.delete, address=address, node=node, wait=wait))


@ip.command("gateway")
@click.argument("what", type=click.Choice(("leader", "list", "status")))
@click.option("--lvs", is_flag=True, help="Ask about LVS, not about the NAT gateway.")
@click.pass_obj
def gateway(session: Session, what: str, lvs: bool) -> int:
    """Show which node is the NAT gateway of this node's group, or with --lvs the LVS director."""
    capture = session.as_json or bool(session.only)
    result = run_helper("ctdb_lvs" if lvs else "ctdb_natgw", what, capture=capture)
    if capture:
        lines = result.stdout.decode(errors="replace").splitlines()
        session.show({"lines": lines, "exit_code": result.status})
    return result.status


_PAIR = "[CLIENT:PORT ADDRESS:PORT]"


@ip.command("connection-add")
@supports_api
@click.argument("ends", nargs=-1, metavar=_PAIR)
@node_option
@click.pass_obj
def connection_add(session: Session, ends: tuple[str, ...], node: int | None) -> None:
    """Add a connection to the tickle list. Without arguments, read them from stdin."""
    session.show_result(
        session.run(commands.connection_add, connections=_client_connections(ends), node=node)
    )


@ip.command("connection-delete")
@supports_api
@click.argument("ends", nargs=-1, metavar=_PAIR)
@node_option
@click.pass_obj
def connection_delete(session: Session, ends: tuple[str, ...], node: int | None) -> None:
    """Delete a connection from the tickle list. Without arguments, read them from stdin."""
    session.show_result(
        session.run(commands.connection_delete, connections=_client_connections(ends), node=node)
    )


@ip.command("wake")
@click.argument("ends", nargs=-1, metavar="[FROM:PORT TO:PORT]")
@click.pass_obj
def wake(session: Session, ends: tuple[str, ...]) -> None:
    """Send a tickle ACK for a connection. Without arguments, read them from stdin."""
    pairs = _read_connections(ends)
    try:
        sender = RawSender()
    except (OSError, HostError) as error:
        raise ClientError(f"cannot send raw packets: {error}; this needs root") from error
    try:
        for each in pairs:
            to = pack_address(each.dst.host)
            sender.send(tickle(pack_address(each.src.host), each.src.port, to, each.dst.port), to)
    except OSError as error:
        raise ClientError(f"cannot wake {each.dst.host} port {each.dst.port}: {error.strerror}") from error
    finally:
        sender.close()
    session.done(f"{len(pairs)} connections are woken")


@ip.command("kill")
@click.argument("ends", nargs=-1, metavar=_PAIR)
@yes_option
@click.pass_obj
def kill(session: Session, ends: tuple[str, ...]) -> None:
    """Kill clients' connections to addresses of this host. Without arguments, read them from stdin."""
    pairs = _read_connections(ends)
    session.confirm(f"{len(pairs)} connections of clients will end")
    requested = {
        (pack_address(each.dst.host), each.dst.port, pack_address(each.src.host), each.src.port)
        for each in pairs
    }
    try:
        with closing(Netlink(connections.FAMILY)) as netlink:
            sockets = [
                each
                for each in connections.list_sockets(netlink, {address for address, *_ in requested})
                if (each.address, each.port, each.client, each.client_port) in requested
            ]
            failure = connections.destroy(netlink, sockets)
    except OSError as error:
        failure = error
    if failure is not None:
        raise ClientError(f"cannot end connections: {failure.strerror}; this needs root") from failure
    session.done(f"{len(sockets)} of {len(pairs)} connections were there, and have ended", ended=len(sockets))


def _client_connections(ends: tuple[str, ...]) -> tuple[commands.ClientConnection, ...]:
    return tuple(
        commands.ClientConnection(each.src.host, each.src.port, each.dst.host, each.dst.port)
        for each in _read_connections(ends)
    )


def _read_connections(ends: tuple[str, ...]) -> list[Connection]:
    if ends:
        return [_parse_connection(list(ends))]
    lines = (line.split("#", 1)[0].split() for line in sys.stdin)
    return [_parse_connection(words) for words in lines if words]


def _parse_connection(words: list[str]) -> Connection:
    if len(words) != 2:
        raise click.UsageError("a connection is two ends, each an address and a port")
    return Connection(parse_endpoint(words[0]), parse_endpoint(words[1]))


derive(ip, commands.info)
derive(ip, commands.interfaces)


def _show_holders(session: Session, result: holders.HolderList) -> None:
    session.show(result, _format_holders, verbatim=True)
    for warning in result.warnings:
        print_note(session.format_message(f"warning: {warning}"))


def _format_holders(answer: Answer) -> str:
    rows = [
        {
            "address": each["address"],
            "node": each.get("name", each["node"]),
            "client": each["client"],
            "user": printable(each["user"]),
            "holds": ", ".join(each["holds"]),
            "path": printable(each["path"]),
        }
        for each in answer["holders"]
    ]
    if not rows:
        return "" if answer["warnings"] else "no SMB client has a lock or a file open for writing\n"
    more = answer["total"] - len(rows)
    return format_table(rows) + (f"and {more} more\n" if more else "")


derive(ip, holders.holders, positional=["address"], show=_show_holders)
derive(ip, commands.link_state, overrides={"state": {"type": click.Choice(("up", "down"))}})
# It asks no question, but scripts add --yes to whatever cuts clients off.
derive(ip, commands.move).params.append(
    click.Option(["-y", "--yes"], is_flag=True, expose_value=False, hidden=True)
)
derive(ip, commands.reload, positional=["nodes"], wait=True)
derive(ip, commands.distribute)
derive(ip, commands.announce)
derive(ip, commands.connections, overrides={"port": {"type": click.IntRange(0, 65535)}})
