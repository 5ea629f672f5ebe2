# SPDX-License-Identifier: GPL-3.0-or-later
"""Moves links and heartbeats to a second network while the private one fails.

It changes routes, not connections. So the links, the guard and the core see only a short loss of packets.

Source: docs/decisions/036.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy import syscalls
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.core.inputs import WarningChanged
from ctdbpy.errors import HostError
from ctdbpy.host.ip import netlink, stand_in
from ctdbpy.host.ip.announcements import pack_address
from ctdbpy.host.process.children import Children
from ctdbpy.net.links import second_routes as routes
from ctdbpy.net.links.node_links import NodeLinks
from ctdbpy.net.links.path_choice import PathChoice

#: A node is probed at this interval while anything is wrong with its paths. That is also a probe's timeout.
INTERVAL_S: Final = 0.4
REHEARSAL_INTERVAL_S: Final = 10.0
#: A repair discards the events that it causes, and perhaps one of another program. So it is repeated.
_CHECKS_PER_CHANGE: Final = 2
_IP_TIMEOUT_S: Final = 5.0
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)
_STRICT: Final = 1


@contextmanager
def private_address_kept(address: str, second_address: str) -> Iterator[None]:
    """Let a daemon start although the host lacks its private address. Raises HostError."""
    # A host with neither address may not be this node at all.
    if is_local_address(second_address):
        stand_in.update(address)
    try:
        yield
    finally:
        with suppress(HostError):  # The next daemon removes it.
            stand_in.remove(address)


@dataclass(eq=False, repr=False)
class SecondPath:
    """peers: by pnn, the private and the second address of each other node that has one."""

    address: str
    second_address: str
    port: int
    peers: Callable[[], Mapping[int, tuple[str, str]]]
    links: NodeLinks
    children: Children
    report: Callable[[WarningChanged], None]

    def __post_init__(self) -> None:
        self._choices: dict[int, PathChoice] = {}
        self._routes: list[str] = []
        self._obstacle = self._error = ""
        #: The nodes to which the kernel would not send by the second path. A probe would prove nothing.
        self._misrouted: list[int] = []
        self._checks_due = 0
        self._reported: Condition | None = None

    async def run(self) -> None:
        await self.remove_routes()
        with (
            netlink.open_events(netlink.RULES) as self._rule_events,
            netlink.open_events(netlink.LINKS_AND_ADDRESSES | netlink.ROUTES) as self._route_events,
        ):
            await self._probe_periodically()

    async def remove_routes(self) -> None:
        await self._run_ip(routes.removal(self.address, self.second_address, self.port))

    async def _probe_periodically(self) -> None:
        loop, rehearsal_s = asyncio.get_running_loop(), 0.0
        while True:
            began_s, peers = loop.time(), self.peers()
            if peers.keys() != self._choices.keys():
                self._routes, rehearsal_s = [], began_s
            self._choices = {pnn: self._choices.get(pnn, PathChoice()) for pnn in peers}
            if is_rehearsal := began_s >= rehearsal_s:
                rehearsal_s = began_s + REHEARSAL_INTERVAL_S
            await self._prepare(peers, is_rehearsal=is_rehearsal)
            due = [pnn for pnn in peers if is_rehearsal or self._is_in_doubt(pnn)]
            await asyncio.gather(*(self._probe(pnn, peers[pnn][0]) for pnn in due))
            await self._set_routes(peers)
            if (found := self._describe()) != self._reported:
                self._reported = found
                self.report(WarningChanged("second path", found))
            await asyncio.sleep(began_s + INTERVAL_S - loop.time())

    def _is_in_doubt(self, pnn: int) -> bool:
        return self._choices[pnn].is_in_doubt or not self.links.is_acknowledged(pnn)

    async def _prepare(self, peers: Mapping[int, tuple[str, str]], *, is_rehearsal: bool) -> None:
        """Before a rehearsal, and after each change of the host's network, restore what the path lacks."""
        have_rules_changed = netlink.drain(self._rule_events)
        if netlink.drain(self._route_events) or have_rules_changed:
            self._checks_due = _CHECKS_PER_CHANGE
        if self._checks_due:
            self._checks_due -= 1
        elif not is_rehearsal:
            return
        await asyncio.to_thread(self._check_host, peers)
        if have_rules_changed or self._misrouted or self._error or not self._routes:
            self._routes = []
            # It fails for the rules that exist.
            await self._run_ip(routes.rules("add", self.address, self.second_address, self.port, peers))
            await self._set_routes(peers)
            netlink.drain(self._route_events)
            await asyncio.to_thread(self._check_host, peers)

    def _check_host(self, peers: Mapping[int, tuple[str, str]]) -> None:
        """Runs in a thread, because the kernel may be busy with another change of the network."""
        try:
            stand_in.update(self.address)
            with closing(netlink.Netlink()) as kernel:
                self._obstacle = self._find_obstacle(kernel)
                self._misrouted = [pnn for pnn in peers if not self._is_routed(kernel, pnn, *peers[pnn])]
        except HostError as error:
            self._obstacle = str(error)
        except OSError as error:
            self._obstacle = f"cannot inspect the interfaces: {error}"

    def _is_routed(self, kernel: netlink.Netlink, pnn: int, address: str, second_address: str) -> bool:
        """Whether the second path gets its probes, the answers to that node's, and traffic that has moved."""
        ports = [(routes.SECOND_PROBE_PORT, self.port), (self.port, routes.SECOND_PROBE_PORT)]
        if self._choices[pnn].uses_second:
            ports.append((self.port, self.port))
        own, other = pack_address(self.address), pack_address(address)
        gateways = {netlink.gateway_of(kernel, (own, source), (other, target)) for source, target in ports}
        return gateways == {pack_address(second_address)}

    def _find_obstacle(self, kernel: netlink.Netlink) -> str:
        if not self.links.is_security_required:
            return "it needs a cluster key and 'link security: require'"
        links, indexes = netlink.links(kernel), {e.address: e.index for e in netlink.addresses(kernel)}
        for address in (self.second_address, self.address):
            if (link := links.get(indexes.get(pack_address(address), 0))) is None:
                return f"no interface has the address {address}"
            if link.index == netlink.LOOPBACK_INDEX:
                continue  # No packet of another node arrives there.
            # Two nodes do not move at the same moment, so each must accept packets on both paths.
            files = (Path("/proc/sys/net/ipv4/conf", each, "rp_filter") for each in ("all", link.name))
            if ":" not in address and max(int(each.read_bytes()) for each in files) == _STRICT:
                return f"it needs the sysctl net/ipv4/conf/{link.name}/rp_filter=2"
        if indexes[pack_address(self.address)] == indexes[pack_address(self.second_address)]:
            return f"{self.second_address} is on the interface of the private address"
        return ""

    async def _probe(self, pnn: int, address: str) -> None:
        first, second = await asyncio.gather(
            self._answers(address, routes.FIRST_PROBE_PORT), self._answers(address, routes.SECOND_PROBE_PORT)
        )
        self._choices[pnn].add(first, second and not self._obstacle and pnn not in self._misrouted)

    async def _answers(self, address: str, source_port: int) -> bool:
        """Half a TCP handshake. The other host's kernel answers, and its daemon sees no connection."""
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with suppress(OSError), socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            probe.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
            probe.bind((self.address, source_port))
            async with asyncio.timeout(INTERVAL_S):
                await asyncio.get_running_loop().sock_connect(probe, (address, self.port))
            return True
        return False

    async def _set_routes(self, peers: Mapping[int, tuple[str, str]]) -> None:
        wanted = [
            line
            for pnn, addresses in peers.items()
            for line in routes.routes_to(pnn, *addresses, has_moved=self._choices[pnn].uses_second)
        ]
        if wanted != self._routes:
            self._routes, self._error = wanted, await self._run_ip(wanted)

    async def _run_ip(self, lines: Iterable[str]) -> str:
        """Returns the first error, or ""."""
        argv = ["ip", "-6" if ":" in self.address else "-4", "-force", "-batch", "-"]
        try:
            with os.fdopen(syscalls.memfd_create("routes"), "wb", buffering=0) as batch:
                os.pwrite(batch.fileno(), "".join(f"{each}\n" for each in lines).encode(), 0)
                child = self.children.spawn(argv, stdin=batch.fileno(), collect_output=True)
            ended = await child.finish(_IP_TIMEOUT_S)
        except (OSError, HostError) as error:
            return str(error)
        reason = ended.output.decode(errors="replace").partition("\n")[0] or ended
        return "" if ended.is_success else f"cannot add its routes: {reason}"

    def _describe(self) -> Condition | None:
        if reason := self._obstacle or self._error:
            return codes.SECOND_PATH_UNUSABLE(reason=reason)
        if self._misrouted:
            reason = (
                f"another routing rule comes first for packets to node {self._misrouted[0]}; see 'ip rule'"
            )
            return codes.SECOND_PATH_UNUSABLE(reason=reason)
        if moved := [pnn for pnn, each in self._choices.items() if each.uses_second]:
            return codes.SECOND_PATH_IN_USE(peers=moved)
        cut = [pnn for pnn, each in self._choices.items() if each.second.is_down and each.first.successes > 1]
        return codes.SECOND_PATH_DOWN(peers=cut) if cut else None
