# SPDX-License-Identifier: GPL-3.0-or-later
"""Commands of `ctdb` about TCP: tickle ACKs, tickle lists, and whether a port is free."""

from __future__ import annotations

import errno
import socket
import sys
from collections.abc import Iterator

from ctdbpy.cli.compat.ctdb.addresses import parse_ip
from ctdbpy.cli.compat.ctdb.tool import BadUsage, CommandFailed, Tool, leading_number, warn
from ctdbpy.client.addresses import parse_endpoint
from ctdbpy.errors import ClientError, HostError
from ctdbpy.host.ip.announcements import pack_address
from ctdbpy.host.ip.connections import RawSender
from ctdbpy.host.ip.raw_packets import tickle
from ctdbpy.wire.addresses import Connection, SockAddr, TickleList
from ctdbpy.wire.controls import Control


def do_tickle(_tool: Tool, *endpoints: str) -> None:
    connections = _connections(endpoints)
    failed = 0
    try:
        sender = RawSender()
    except (OSError, HostError):
        failed = len(connections)
    else:
        for each in connections:
            client, server = pack_address(each.src.host), pack_address(each.dst.host)
            try:
                # The packet's source is the first address, and its destination the second.
                sender.send(tickle(client, each.src.port, server, each.dst.port), server)
            except OSError:
                failed += 1
        sender.close()
    if failed:
        raise CommandFailed(
            1, "Failed to send tickle ack" if endpoints else f"Failed to send {failed} tickles"
        )


def do_gettickles(tool: Tool, text: str, port_text: str = "0") -> None:
    if not port_text.isdecimal():
        raise CommandFailed(errno.EINVAL)
    address = parse_ip(text)
    with tool.on_error("Failed to get list of connections"):
        reply: TickleList = tool.ask(
            Control.GET_TCP_TICKLE_LIST, SockAddr(address.host, int(port_text) & 0xFFFF)
        )
    if tool.options.is_machine:
        # The titles of upstream's newest release. 4.17 misspells "Destination".
        tool.print_row("Source IP", "Port", "Destination IP", "Port")
        for each in reply.connections:
            tool.print_row(each.src.host, each.src.port, each.dst.host, each.dst.port)
        return
    print(f"Connections for IP: {reply.address.host}")
    print(f"Num connections: {len(reply.connections)}")
    for each in reply.connections:
        print(f"SRC: {_format_endpoint(each.src)}   DST: {_format_endpoint(each.dst)}")


def do_addtickle(tool: Tool, *endpoints: str) -> None:
    _for_each(tool, endpoints, Control.TCP_ADD_DELAYED_UPDATE, "add", "register")


def do_deltickle(tool: Tool, *endpoints: str) -> None:
    _for_each(tool, endpoints, Control.TCP_REMOVE, "remove", "unregister")


def do_checktcpport(_tool: Tool, port_text: str) -> int:
    port = leading_number(port_text)
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        try:
            probe.bind(("0.0.0.0", port & 0xFFFF))
        except OSError as error:
            warn(f"Failed to bind to TCP port {port}")
            return error.errno or 1
    return 0


def _for_each(
    tool: Tool, endpoints: tuple[str, ...], opcode: Control, batch_verb: str, single_verb: str
) -> None:
    failed = 0
    for connection in _connections(endpoints):
        try:
            tool.ask(opcode, connection)
        except ClientError:
            failed += 1
    if failed:
        action = f"{single_verb} connection" if endpoints else f"{batch_verb} {failed} tickles"
        raise CommandFailed(1, f"Failed to {action}")


def _connections(endpoints: tuple[str, ...]) -> list[Connection]:
    """The connection between the two ends. Without arguments, those from standard input, one on a line."""
    if len(endpoints) not in (0, 2):
        raise BadUsage
    return [_parse_connection(*endpoints)] if endpoints else list(_read_stdin())


def _read_stdin() -> Iterator[Connection]:
    for line in sys.stdin:
        words = line.split("#", 1)[0].split()
        if not words:
            continue
        if len(words) != 2:
            raise CommandFailed(errno.EINVAL)
        yield _parse_connection(*words)


def _parse_connection(src: str, dst: str) -> Connection:
    endpoints = []
    for text in (src, dst):
        try:
            endpoints.append(parse_endpoint(text))
        except ClientError:
            raise CommandFailed(1, f"Invalid IP address {text}") from None
    return Connection(endpoints[0], endpoints[1])


def _format_endpoint(address: SockAddr) -> str:
    return f"[{address.host}]:{address.port}" if address.is_ipv6 else f"{address.host}:{address.port}"
