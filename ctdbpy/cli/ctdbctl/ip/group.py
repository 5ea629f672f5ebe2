# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbctl ip`: public addresses, the interfaces they are on, and clients' connections to them."""

from __future__ import annotations

import click

from ctdbpy.admin.commands import addresses as commands
from ctdbpy.cli.ctdbctl.framework.commands import (
    NODE,
    Answer,
    group,
    node_option,
    prints_result,
    wait_option,
    watch_option,
    yes_option,
)
from ctdbpy.cli.ctdbctl.framework.completers import complete_addresses, complete_interfaces
from ctdbpy.cli.ctdbctl.framework.session import Session
from ctdbpy.client import addresses

ip = group(
    "Public addresses, their interfaces and connections.",
    "ctdbpy.cli.ctdbctl.ip.connections",
    aliases={"link": "link-state"},
)


@ip.command("list")
@node_option
@watch_option
@prints_result
def list_(session: Session, node: int | None) -> Answer | commands.AddressList:
    """Show all public addresses and their nodes. With --node, show what that node knows about them."""
    if node is None:
        return session.run(commands.list_)
    found = session.run(commands.list_, node=node).addresses
    return {"addresses": [{"address": each.address, "node": each.node} for each in found]}


@ip.command("info")
@click.argument("address", shell_complete=complete_addresses)
@node_option
@prints_result
def info(session: Session, address: str, node: int | None) -> commands.AddressInfo:
    """Show what a node knows about an address: its node, and the interfaces it may be on."""
    return session.run(commands.info, address=address, node=node)


@ip.command("interfaces")
@node_option
@prints_result
def interfaces(session: Session, node: int | None) -> commands.Interfaces:
    """Show the interfaces for public addresses."""
    return session.run(commands.interfaces, node=node)


@ip.command("link-state")
@click.argument("interface", shell_complete=complete_interfaces)
@click.argument("state", type=click.Choice(("up", "down")))
@node_option
@click.pass_obj
def link(session: Session, interface: str, state: str, node: int | None) -> None:
    """Mark an interface as up or down, until an event script reports its state."""
    session.show_result(session.run(commands.link_state, interface=interface, state=state, node=node))


@ip.command("move")
@click.argument("address", shell_complete=complete_addresses)
@click.argument("pnn", type=NODE, metavar="NODE")
@click.pass_obj
def move(session: Session, address: str, pnn: int) -> None:
    """Move an address to a node; a later takeover run may move it again."""
    session.show_result(session.run(commands.move, address=address, node=pnn))


@ip.command("add")
@click.argument("network", metavar="ADDRESS/BITS")
@click.argument("interface", shell_complete=complete_interfaces)
@node_option
@wait_option
@click.pass_obj
def add(session: Session, network: str, interface: str, node: int | None) -> None:
    """Add an address to a node until its daemon exits, and redistribute addresses."""
    wait = session.wait is not False
    device, colon, _label = interface.partition(":")
    if device and colon:
        click.echo(f"note: '{interface}' is a label, not an interface; {device} is used", err=True)
        interface = device
    session.show_result(session.run(commands.add, network=network, interface=interface, node=node, wait=wait))


@ip.command("delete")
@click.argument("address", shell_complete=complete_addresses)
@node_option
@yes_option
@wait_option
@click.pass_obj
def delete(session: Session, address: str, node: int | None) -> None:
    """Delete an address from a node until its daemon exits, and redistribute addresses."""
    parsed = addresses.parse_address(address)
    session.confirm(f"{parsed} can no longer be on {'this node' if node is None else f'node {node}'}")
    wait = session.wait is not False
    session.show_result(session.run(commands.delete, address=address, node=node, wait=wait))


@ip.command("reload")
@click.argument("nodes", nargs=-1, type=NODE, metavar="[NODE]...")
@wait_option
@click.pass_obj
def reload(session: Session, nodes: tuple[int, ...]) -> None:
    """Have nodes (all by default) read their public addresses again, and distribute the addresses."""
    session.show_result(session.run(commands.reload, nodes=nodes))


@ip.command("distribute")
@click.pass_obj
def distribute(session: Session) -> None:
    """Redistribute the public addresses (a takeover run), and wait until that is done."""
    session.show_result(session.run(commands.distribute))


@ip.command("announce")
@click.argument("address", shell_complete=complete_addresses)
@click.argument("interface", shell_complete=complete_interfaces)
@node_option
@click.pass_obj
def announce(session: Session, address: str, interface: str, node: int | None) -> None:
    """Tell the network that an address is at this interface (gratuitous ARP)."""
    session.show_result(session.run(commands.announce, address=address, interface=interface, node=node))


@ip.command("gateway")
@click.argument("what", type=click.Choice(("leader", "list", "status")))
@click.option("--lvs", is_flag=True, help="Ask about LVS, not about the NAT gateway.")
def gateway(what: str, lvs: bool) -> int:
    """Show which node is the NAT gateway of this node's group, or with --lvs the LVS director."""
    from ctdbpy.cli.ctdbctl.ip.service_programs import run_program

    return run_program("ctdb_lvs" if lvs else "ctdb_natgw", what)
