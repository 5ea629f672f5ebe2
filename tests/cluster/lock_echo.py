# SPDX-License-Identifier: GPL-3.0-or-later
"""Stand-ins for a lock manager and its client, for lab hosts.

serve             at port 599 by TCP and UDP: answers with the host's name and the address that it sees
ask ADDRESS [SOURCE]   for each line, "udp" or "tcp": asks there, each time from the same port or over the
same connection; prints the answer, "silence", or "reset" (it connects again then, from the same port, as
Linux does). The line "port" prints its TCP port
tickle ADDRESS CLIENT PORT   as a node does that has taken the address
apply|add|ensure|probe|shutdown PNN LOCK PUBLIC NODE…   does a node's part; LOCK may be "-"; if it begins with
"=", only the rules change. PUBLIC is a list with commas; with `add`, all but the first are new.
Without a NODE, the other nodes are unknown
advertise         sends a router advertisement on pub0
"""

from __future__ import annotations

import os
import socket
import struct
import sys
import threading
from contextlib import suppress
from dataclasses import replace

from ctdbpy.host.ip import nftables
from ctdbpy.runtime import commands
from ctdbpy.servers.nfs.handover import notices
from ctdbpy.servers.nfs.locking import nlm_forwarding
from ctdbpy.servers.nfs.locking.forwarding import rules
from ctdbpy.servers.nfs.locking.nlm_forwarding import LockRouting

PORT = 599
_LIMIT_S = 0.5
#: Over a connection that got no answer: the kernel repeats lost packets after pauses that double.
_LIMIT_AGAIN_S = 10.0
#: The first SYN may only end the server's old socket.
_LIMIT_RECONNECT_S = 2.5


def serve() -> None:
    """Answer for ever."""
    name = os.uname().nodename
    datagrams = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    datagrams.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    datagrams.bind(("::", PORT))
    listener = socket.create_server(("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True)

    def answer(sender: str) -> bytes:
        return f"{name} {sender.removeprefix('::ffff:')}".encode()

    def talk(connection: socket.socket, sender: str) -> None:
        with connection, suppress(ConnectionError):
            while connection.recv(100):
                connection.sendall(answer(sender))

    def accept() -> None:
        while True:
            connection, sender = listener.accept()
            threading.Thread(target=talk, args=(connection, sender[0]), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    print("ready", flush=True)
    while True:
        _message, ancillary, _flags, sender = datagrams.recvmsg(100, 100)
        asked = next(data[:16] for _level, kind, data in ancillary if kind == socket.IPV6_PKTINFO)
        # As real servers do: the answer comes from the address that was asked.
        place = [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, asked + bytes(4))]
        datagrams.sendmsg([answer(sender[0])], place, 0, sender)


def ask(address: str, source: str = "") -> None:
    """Ask as the lines say."""
    kinds = {"udp": socket.SOCK_DGRAM, "tcp": socket.SOCK_STREAM}
    open_: dict[str, socket.socket] = {}
    ports = dict.fromkeys(kinds, 0)
    _tell("ready")
    for line in sys.stdin:
        protocol = line.strip()
        if protocol == "port":
            _tell(str(ports["tcp"]))
            continue
        try:
            if protocol not in open_:
                made = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kinds[protocol])
                made.settimeout(_LIMIT_RECONNECT_S if ports[protocol] else _LIMIT_S)
                made.bind((source, ports[protocol]))
                made.connect((address, PORT))
                made.settimeout(_LIMIT_S)
                ports[protocol] = made.getsockname()[1]
                open_[protocol] = made
            open_[protocol].send(b"?")
            # The socket is connected, so it receives only answers from the address that was asked.
            answer = open_[protocol].recv(100).decode() or "reset"
        except TimeoutError:
            answer = "silence"
            if protocol == "tcp" and protocol in open_:
                open_[protocol].settimeout(_LIMIT_AGAIN_S)
        except ConnectionError:
            answer = "reset"
        if answer == "reset":
            open_.pop(protocol).close()
        _tell(answer)


def _tell(line: str) -> None:
    """Print a line. Standard input is a socket, and takes the output, too."""
    os.write(0, f"{line}\n".encode())


def advertise() -> None:
    """Offer this host as a default router for ten minutes."""
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as raw:
        raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        raw.sendto(struct.pack("!B5xH8x", 134, 600), ("ff02::1", 0, 0, socket.if_nametoindex("pub0")))


def act(verb: str, pnn: str, lock_node: str, public: str, *nodes: str) -> None:
    """Do a node's part."""
    number = lock_node.removeprefix("=")
    wanted = LockRouting(
        int(pnn),
        dict(enumerate(nodes)),
        None if number == "-" else int(number),
        tuple(public.split(",")),
        (PORT,),
    )
    match verb:
        case "apply" if number != lock_node:
            nftables.load(commands.run, rules.table(wanted, {}))
        case "apply":
            nlm_forwarding.apply(wanted)
        case "add":
            nlm_forwarding.apply(wanted, replace(wanted, public=wanted.public[:1]))
        case "ensure":
            print("restored" if nlm_forwarding.ensure_routes(wanted) else "")
        case "probe":
            print(*nlm_forwarding.check_path(wanted))
        case "shutdown":
            nlm_forwarding.shut_down(wanted.ports)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve"]:
            serve()
        case ["ask", *addresses]:
            ask(*addresses)
        case ["tickle", address, client, port]:
            nlm_forwarding.flush_conntrack([PORT], address)
            notices.tickle(address, PORT, [(client, int(port))])
        case ["advertise"]:
            advertise()
        case words:
            act(*words)
