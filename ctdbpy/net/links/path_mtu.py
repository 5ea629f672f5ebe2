# SPDX-License-Identifier: GPL-3.0-or-later
"""Detects MTU black holes: paths that deliver small packets and drop large ones.

Heartbeats pass such a path, but a link on it hangs at its first large packet. So a node has a link only while
its segments of full size arrive. Each node tests its own direction with a *probe*: a new TCP connection that
begins with such segments. The handshake shows that small packets pass, and the other host's kernel
acknowledges the segments, whichever daemon runs there and however busy it is.

A node probes before it makes a link, and when TCP retransmits on a link without progress.
docs/decisions/025-links-need-packets-of-full-size.md gives the reasons.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.errors import HostError
from ctdbpy.net.links.connector import CONNECT_TIMEOUT_S, dial
from ctdbpy.net.links.peers import LinkPeer
from ctdbpy.net.links.pending_accepts import PendingAccept
from ctdbpy.net.links.tcp_info import tcp_info
from ctdbpy.wire import mtu
from ctdbpy.wire.mtu import LossReport, MtuFault

#: Segments in a probe. One that arrives is enough, so random loss rarely fails a probe.
SEGMENTS: Final = 3
#: A probe waits for an ACK this long, plus two RTTs.
ACK_TIMEOUT_S: Final = 0.1
#: A path is faulty after this many failed probes in a row.
FAILURES: Final = 3
#: Interval for checking in TCP_INFO whether the links make progress.
POLL_INTERVAL_S: Final = 0.1
#: Delay after a successful probe of an established link.
PROBE_INTERVAL_S: Final = 1.0
#: How long a loss report is valid. A node repeats it with each failed probe, about once a second.
REPORT_TTL_S: Final = 5.0
#: Minimum and maximum backoff after an unanswered loss report. ctdbd mistakes a report
#: for a link that breaks at once. This release, too, drops a report while it closes a link.
REPORT_BACKOFF_S: Final = (1.0, 60.0)

#: Unless this is 0, TCP discovers the path MTU by itself. The setting applies to IPv6, too.
_MTU_PROBING: Final = Path("/proc/sys/net/ipv4/tcp_mtu_probing")
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)


class ProbeLost(HostError):
    """The other host has accepted a connection, but no segment of full size has arrived there."""


class PathMtu:
    """Tests the paths to the other nodes.

    own: this node's number and address. peers: by pnn, as `net.links.node_links` keeps them.
    link_fd(link_id): the descriptor of a connection, -1 if it has ended.
    tear_down(peer, reason): close the link to a node.
    ask_to_probe(pnn, suspect): ask a node to call its `check(suspect)`.
    on_fault(pnn, fault): a fault of the path to a node was found or has changed; None when it is over.
    """

    def __init__(
        self,
        own: tuple[int, str],
        port: int,
        peers: Mapping[int, LinkPeer],
        *,
        link_fd: Callable[[int], int],
        tear_down: Callable[[LinkPeer, str], None],
        ask_to_probe: Callable[[int, int], None],
        on_fault: Callable[[int, MtuFault | None], None],
        spawn: Callable[..., asyncio.Task[None]],
    ) -> None:
        self._pnn, self._address = own
        self._port = port
        self._peers = peers
        self._link_fd = link_fd
        self._tear_down = tear_down
        self._ask_to_probe = ask_to_probe
        self._on_fault = on_fault
        self._spawn = spawn
        #: By link_id: bytes acknowledged, and the number of retransmissions when that count last grew.
        self._progress: dict[int, tuple[int, int]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def stop(self) -> None:
        """Stop watching the links."""
        if self._timer is not None:
            self._timer.cancel()

    # -- before a link is up ----------------------------------------------------------------

    async def dial(self, peer: LinkPeer) -> socket.socket:
        """Open an unencrypted link's connection, which doubles as the probe. Raises ProbeLost, OSError."""
        if _kernel_probes_mtu():
            self._clear_outbound_fault(peer)
            return await dial(self._address, peer.address, self._port)
        return await self._probe(peer, partial(mtu.padding, self._pnn, peer.pnn))

    async def probe_before_tls(self, peer: LinkPeer) -> None:
        """Probe before a TLS link, whose handshake has only small packets. Raises as `dial` does."""
        if _kernel_probes_mtu():
            self._clear_outbound_fault(peer)
        else:
            _reset(await self._probe(peer, mtu.probe))

    def link_up(self, peer: LinkPeer) -> None:
        """Clear the fault and watch the link: it is up, so the probes of both nodes have passed."""
        self._set_fault(peer, MtuFault())
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(POLL_INTERVAL_S, self._poll)

    # -- while a link is up -----------------------------------------------------------------

    def _poll(self) -> None:
        """Probe each link on which TCP has retransmitted without progress since the last poll."""
        before, self._progress = self._progress, {}
        for peer in self._peers.values():
            if not peer.is_up:
                continue
            info = tcp_info(self._link_fd(peer.outgoing))
            acked, retransmitted = before.get(peer.outgoing, (-1, 0))
            if info.bytes_acked != acked:
                retransmitted = info.total_retrans
            elif info.total_retrans != retransmitted or (info.probes and info.notsent_bytes):
                # A segment that this host itself drops counts as not sent. TCP repeats it as a window probe.
                self.check(peer.pnn, is_stalled=True)
            self._progress[peer.outgoing] = (info.bytes_acked, retransmitted)
        self._timer = (
            asyncio.get_running_loop().call_later(POLL_INTERVAL_S, self._poll) if self._progress else None
        )

    def check(self, pnn: int, *, is_stalled: bool = False) -> None:
        """Probe the path of an established link, and close the link if large packets are lost."""
        peer = self._peers.get(pnn)
        if peer is not None and peer.is_up and (peer.probe_task is None or peer.probe_task.done()):
            peer.probe_task = self._spawn(f"probe the path to node {pnn}", self._check(peer, is_stalled))

    async def _check(self, peer: LinkPeer, is_stalled: bool) -> None:
        link_id = peer.outgoing
        link = tcp_info(self._link_fd(link_id))
        while peer.outgoing == link_id and link.is_established and not _kernel_probes_mtu():
            try:
                # An MTU may have been raised since the link was made. The link keeps its segment size.
                connection = await self._probe(peer, mtu.probe, link.snd_mss, escalates=is_stalled)
            except ProbeLost as error:
                if is_stalled and tcp_info(self._link_fd(link_id)).bytes_acked != link.bytes_acked:
                    # The path is congested or lossy, and TCP copes.
                    self._clear_outbound_fault(peer)
                    break
                if peer.failed_probes >= FAILURES and peer.outgoing == link_id:
                    self._tear_down(peer, str(error))
                    return
                continue
            except OSError:
                # Small packets are lost, too. Heartbeats detect that.
                break
            mss = tcp_info(connection.fileno()).snd_mss
            _reset(connection)
            now = tcp_info(self._link_fd(link_id))
            if is_stalled and 0 < mss < now.snd_mss and now.bytes_acked == link.bytes_acked:
                # TCP agrees on the segment size only when it connects. A new link will work.
                self._tear_down(peer, f"the MTU of {peer.address} has become smaller")
                return
            break
        await asyncio.sleep(PROBE_INTERVAL_S)

    # -- probes -----------------------------------------------------------------------------

    async def _probe(
        self, peer: LinkPeer, fill: Callable[[int], bytes], mss_max: int = 0xFFFF, *, escalates: bool = True
    ) -> socket.socket:
        """Connect, and send `fill(size)`. Raises ProbeLost and OSError.

        escalates: if the probe fails, the other paths of both nodes are probed, too.
        """
        try:
            connection = await dial(self._address, peer.address, self._port, defers_ack=True)
        except OSError:
            self._clear_outbound_fault(peer)
            raise
        info = tcp_info(connection.fileno())
        mss = min(info.snd_mss, mss_max)
        try:
            has_arrived = await _send_and_await_ack(connection, fill(SEGMENTS * mss), mss)
        except BaseException:
            _reset(connection)
            raise
        if has_arrived:
            self._clear_outbound_fault(peer)
            return connection
        _reset(connection)
        size = mss + info.header_bytes + (40 if connection.family == socket.AF_INET6 else 20)
        peer.failed_probes += 1
        if peer.failed_probes == 1 and escalates:
            self._probe_other_paths(peer)
        if peer.failed_probes >= FAILURES:
            self._set_fault(peer, replace(peer.mtu_fault, outbound=size))
        raise ProbeLost(codes.WRONG_MTU(size=size, direction=f"from node {self._pnn} to node {peer.pnn}"))

    def _clear_outbound_fault(self, peer: LinkPeer) -> None:
        """Clear the outbound fault: there is no sign that only large packets are lost."""
        peer.failed_probes = 0
        self._set_fault(peer, replace(peer.mtu_fault, outbound=0))

    def _probe_other_paths(self, suspect: LinkPeer) -> None:
        """Probe all paths of both nodes now, so that the faulty node loses its links at the same time.

        Otherwise it would keep its idle links, and could become leader without the node that found the fault.
        """
        for peer in self._peers.values():
            if peer is not suspect and peer.is_up:
                self.check(peer.pnn)
                self._ask_to_probe(peer.pnn, suspect.pnn)

    # -- reports ----------------------------------------------------------------------------

    async def report(self, peer: LinkPeer) -> None:
        """Send a loss report if large packets do not reach a node, which cannot detect that itself."""
        loop = asyncio.get_running_loop()
        if not peer.mtu_fault.outbound or loop.time() < peer.next_report_s:
            return
        report = LossReport(peer.mtu_fault.outbound, not any(each.is_up for each in self._peers.values()))
        with suppress(OSError), await dial(self._address, peer.address, self._port) as connection:
            answer = b""
            with suppress(ConnectionError):
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    await loop.sock_sendall(connection, report.pack())
                    # ctdbd would wait for more, and count the connection as a link meanwhile.
                    connection.shutdown(socket.SHUT_WR)
                    answer = await loop.sock_recv(connection, len(mtu.NOTED))
            first_s, last_s = REPORT_BACKOFF_S
            wait_s = min(max(4 * peer.report_wait_s, first_s), last_s)
            peer.report_wait_s = 0.0 if answer == mtu.NOTED else wait_s
            peer.next_report_s = loop.time() + peer.report_wait_s

    def handle_probe(self, pending: PendingAccept, head: bytes) -> None:
        """Handle a connection that begins with `mtu.MARK`: a probe or a loss report."""
        peer, report = self._peers[pending.pnn], LossReport.unpack(head)
        if not report.size:
            return
        with suppress(OSError):
            # With unread bytes, closing would reset the connection, and the answer might be lost.
            pending.connection.recv(len(head))
            pending.connection.send(mtu.NOTED)
        if peer.is_up:
            # A node closes its link before it reports. Any program on its host may have sent this.
            return
        self._set_fault(peer, replace(peer.mtu_fault, inbound=report.size, is_alone=report.is_alone))
        if peer.report_timer is not None:
            peer.report_timer.cancel()
        peer.report_timer = asyncio.get_running_loop().call_later(REPORT_TTL_S, self._expire_report, peer)

    def _expire_report(self, peer: LinkPeer) -> None:
        self._set_fault(peer, MtuFault(outbound=peer.mtu_fault.outbound))

    def _set_fault(self, peer: LinkPeer, fault: MtuFault) -> None:
        if fault != peer.mtu_fault:
            peer.mtu_fault = fault
            self._on_fault(peer.pnn, fault if fault != MtuFault() else None)


async def _send_and_await_ack(connection: socket.socket, data: bytes, mss: int) -> bool:
    """Send `data` on a new connection. False if none of its first segments is acknowledged in time."""
    loop = asyncio.get_running_loop()
    first = tcp_info(connection.fileno())
    sent = 0
    # If the other end has closed, the caller finds that out as with any connection.
    with suppress(BlockingIOError, ConnectionError):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for _ in range(SEGMENTS):
            # MSG_EOR keeps the segments apart. Virtual switches pass a batch of segments whatever its size.
            sent += connection.send(data[sent : sent + mss], socket.MSG_EOR)
    until_s = loop.time() + ACK_TIMEOUT_S + 2 * first.rtt_us / 1e6
    pause_s = 0.0005
    while True:
        # Read the clock first: this process may be held up, and the acknowledgement arrive meanwhile.
        left_s = until_s - loop.time()
        info = tcp_info(connection.fileno())
        if info.bytes_acked > first.bytes_acked or info.sacked or not info.is_established:
            break
        if left_s <= 0:
            return False
        # Poll, because an ACK does not wake this process.
        await asyncio.sleep(min(pause_s, left_s))
        pause_s = min(2 * pause_s, 0.02)
    with suppress(ConnectionError):
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            await loop.sock_sendall(connection, data[sent:])
    return True


def _reset(connection: socket.socket) -> None:
    """Close a connection with RST, so that the kernel stops retransmitting."""
    with connection, suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)


def _kernel_probes_mtu() -> bool:
    """True if TCP makes its segments smaller when large ones are lost, so that a link works after a while."""
    try:
        return _MTU_PROBING.read_bytes().strip() != b"0"
    except OSError:
        return False
