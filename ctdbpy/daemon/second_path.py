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
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.core.inputs import WarningChanged
from ctdbpy.errors import HostError
from ctdbpy.host.ip import netlink
from ctdbpy.host.ip.announcements import pack_address
from ctdbpy.host.process.children import Children
from ctdbpy.net.links import second_routes as routes
from ctdbpy.net.links.node_links import NodeLinks
from ctdbpy.net.links.path_choice import PathChoice

#: A node is probed at this interval while anything is wrong with its paths. That is also a probe's timeout.
INTERVAL_S: Final = 0.4
REHEARSAL_INTERVAL_S: Final = 10.0
_IP_TIMEOUT_S: Final = 5.0
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)
_STRICT: Final = 1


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
        self._reported: Condition | None = None

    async def run(self) -> None:
        loop, rehearsal_s = asyncio.get_running_loop(), 0.0
        await self.remove_routes()
        while True:
            began_s, peers = loop.time(), self.peers()
            if peers.keys() != self._choices.keys():
                self._routes, rehearsal_s = [], began_s
            self._choices = {pnn: self._choices.get(pnn, PathChoice()) for pnn in peers}
            if is_rehearsal := began_s >= rehearsal_s:
                rehearsal_s = began_s + REHEARSAL_INTERVAL_S
                await self._prepare(peers)
            due = [pnn for pnn in peers if is_rehearsal or self._is_in_doubt(pnn)]
            await asyncio.gather(*(self._probe(pnn, peers[pnn][0]) for pnn in due))
            await self._set_routes(peers)
            if (found := self._describe()) != self._reported:
                self._reported = found
                self.report(WarningChanged("second path", found))
            await asyncio.sleep(began_s + INTERVAL_S - loop.time())

    async def remove_routes(self) -> None:
        await self._run_ip(routes.removal(self.address, self.port))

    def _is_in_doubt(self, pnn: int) -> bool:
        return self._choices[pnn].is_in_doubt or not self.links.is_acknowledged(pnn)

    async def _prepare(self, peers: Mapping[int, tuple[str, str]]) -> None:
        try:
            self._obstacle = await asyncio.to_thread(self._find_obstacle)
        except (OSError, HostError) as error:
            self._obstacle = f"cannot inspect the interfaces: {error}"
        # The kernel drops the routes of an interface that goes down.
        if self._error or not self._routes or any(each.second.failures for each in self._choices.values()):
            self._routes = []
            await self._run_ip(routes.rules("add", self.address, self.port, peers))  # It fails if they exist.
            await self._set_routes(peers)

    def _find_obstacle(self) -> str:
        if not self.links.is_security_required:
            return "it needs a cluster key and 'link security: require'"
        with closing(netlink.Netlink()) as kernel:
            links, indexes = netlink.links(kernel), {e.address: e.index for e in netlink.addresses(kernel)}
        for address in (self.second_address, self.address):
            if (link := links.get(indexes.get(pack_address(address), 0))) is None:
                return f"no interface has the address {address}"
            # Two nodes do not move at the same moment, so each must accept packets on both paths.
            files = (Path("/proc/sys/net/ipv4/conf", each, "rp_filter") for each in ("all", link.name))
            if ":" not in address and max(int(each.read_bytes()) for each in files) == _STRICT:
                return f"it needs the sysctl net/ipv4/conf/{link.name}/rp_filter=2"
        return ""

    async def _probe(self, pnn: int, address: str) -> None:
        first, second = await asyncio.gather(
            self._answers(address, routes.FIRST_PROBE_PORT), self._answers(address, routes.SECOND_PROBE_PORT)
        )
        self._choices[pnn].add(first, second and not self._obstacle)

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
            with os.fdopen(os.memfd_create("routes"), "wb", buffering=0) as batch:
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
        if moved := [pnn for pnn, each in self._choices.items() if each.uses_second]:
            return codes.SECOND_PATH_IN_USE(peers=moved)
        cut = [pnn for pnn, each in self._choices.items() if each.second.is_down and each.first.successes > 1]
        return codes.SECOND_PATH_DOWN(peers=cut) if cut else None
