# SPDX-License-Identifier: GPL-3.0-or-later
"""Node links: two one-way TCP connections for each pair of nodes, reconnected when they break.

Each node connects to every other one, and sends on that connection. It receives on the connection that
the other node makes. A link is up when both connections exist. Until then nothing is read, because this
node could not answer.

Nodes with the same cluster key use TLS (`net.links.tls`). An unencrypted link is upgraded while in use: each
node opens a replacement connection, and closes the old one after its last packet. The peer reads the old one
to EOF, and then switches. So no packet is lost, and the core notices nothing.

If another connection arrives while the link is up, the link stays in use until the new connection has proved
the cluster key or delivered a packet of that node, or the old link turns out to be dead. An unencrypted
connection never replaces a live TLS connection.

A node connects only while its packets of full size reach the other one (`net.links.path_mtu`).

The file descriptors go to `on_connection` and are not used here any more. Nodes recognise each other by
address, so outgoing connections are bound to this node's own address.

Source: docs/reference 7.2.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from ctdbpy.errors import HostError
from ctdbpy.net.links.deleted_nodes import DeletedNodes
from ctdbpy.net.links.errno_hints import explain_close, explain_errno
from ctdbpy.net.links.handshakes import SILENCE_REASON, perform_handshake, send_ready
from ctdbpy.net.links.listener import BACKLOG
from ctdbpy.net.links.log_rate_limit import UNTRUSTED_LOG_INTERVAL_S, RateLimitedLog
from ctdbpy.net.links.path_mtu import PathMtu, ProbeLost
from ctdbpy.net.links.peers import RETRY_FIRST_S, LinkPeer
from ctdbpy.net.links.pending_accepts import PendingAccept, PendingAccepts
from ctdbpy.net.links.second_routes import FIRST_PROBE_PORT, SECOND_PROBE_PORT
from ctdbpy.net.links.security import TlsPolicy
from ctdbpy.net.links.source_ports import PRIVILEGED_PORTS
from ctdbpy.net.links.tcp_info import tcp_info
from ctdbpy.net.links.tls import HandshakeError, TlsConnection
from ctdbpy.wire.cluster_keys import ClusterKey
from ctdbpy.wire.deletions import DeletionNotice
from ctdbpy.wire.link_security import LinkSecurity, LinkStates
from ctdbpy.wire.mtu import MtuFault
from ctdbpy.wire.timeouts import link_allowance_s

RETRY_MAX_S: Final = 1.0
#: A link that was up for this long is rebuilt at once. One that breaks sooner is rebuilt after a delay.
STABLE_S: Final = 1.0
#: Pause before accepting again after an error, such as no free file descriptor.
ACCEPT_RETRY_S: Final = 0.2

#: While a link is up: how long another connection may stay idle, and how often the link is checked meanwhile.
PENDING_TIMEOUT_S: Final = 10.0
CHECK_INTERVAL_S: Final = 0.1
#: This release sends a packet right after connecting. A connection that is idle for longer is a port check,
#: or comes from Samba's ctdbd, which sends nothing until the link is up.
FIRST_PACKET_TIMEOUT_S: Final = 0.2
#: The link counts as dead after this many unanswered TCP retransmissions or probes in a row.
UNANSWERED_MAX: Final = 2
#: Delay before a failed upgrade to TLS is retried.
UPGRADE_RETRY_S: Final = 10.0
#: When TLS becomes required, links that are still unencrypted after this time are closed.
UPGRADE_GRACE_S: Final = 5.0
#: The record engine's reason for an orderly close by the peer.
CLOSED: Final = "closed by the other side"

#: A peer is gone if its machine acknowledges nothing for this time, which PauseTolerance extends. If only its
#: daemon hangs, the core's keepalives notice that.
USER_TIMEOUT_MS: Final = 10_000
#: Socket option (Linux 6.15) that caps the retransmission timeout, then its minimum and default.
_TCP_RTO_MAX_MS: Final = 44
_RTO_MAX_MS: Final = (1000, 120_000)
_OPTIONS: Final = (
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    # Each of the two connections carries data in one direction only. With quick acknowledgements, the
    # kernel would acknowledge every packet before it wakes this process. Without them it acknowledges
    # every second packet, after this process has read it.
    (socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 3),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 2),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
)


class NodeLinks:
    """Maintains the links to all peers. All callbacks run in the event loop.

    pnn: the number of this node.
    on_connection(link_id, pnn, outgoing, fd, tls): a connection was made; the callee owns the descriptor.
        Packets for the node go there from now on, through `tls` unless that is None.
    on_up(pnn), on_down(pnn, reason): both connections exist; one of them broke.
    on_states(states): the set of TLS links has changed.
    close(link_id, reason): close a connection that was handed over.
    finish(link_id): the same, after flushing its send buffer.
    send_key_ids(pnn, data): send `data` to the node's `handle_key_ids`.
    probe(pnn): send something over the link, so that the kernel finds out if it is dead.
    unanswered(link_id): consecutive unanswered TCP retransmissions or probes on this connection.
    link_fd, ask_to_probe, on_mtu_fault: see `PathMtu`.
    get_notice, on_notice: see `DeletedNodes`.
    only_privileged: refuse connections from unprivileged source ports.
    spawn(name, coroutine): the daemon's function to start a task.
    """

    def __init__(
        self,
        listener: socket.socket,
        pnn: int,
        own_address: str,
        port: int,
        *,
        on_connection: Callable[[int, int, bool, int, TlsConnection | None], None],
        on_up: Callable[[int], None],
        on_down: Callable[[int, str], None],
        on_states: Callable[[LinkStates], None],
        close: Callable[[int, str], None],
        finish: Callable[[int], None],
        send_key_ids: Callable[[int, bytes], None],
        probe: Callable[[int], None],
        unanswered: Callable[[int], int],
        link_fd: Callable[[int], int],
        ask_to_probe: Callable[[int, int], None],
        on_mtu_fault: Callable[[int, MtuFault | None], None],
        get_notice: Callable[[], DeletionNotice | None],
        on_notice: Callable[[int, DeletionNotice], None],
        log: Callable[[str], None],
        spawn: Callable[..., asyncio.Task[None]],
        only_privileged: bool = False,
        security: LinkSecurity = LinkSecurity.ALLOW,
    ) -> None:
        self._listener = listener
        self._pnn = pnn
        self._own_address = own_address
        self._port = port
        self._on_connection = on_connection
        self._on_up = on_up
        self._on_down = on_down
        self._close = close
        self._finish = finish
        self._send_key_ids = send_key_ids
        self._probe = probe
        self._unanswered = unanswered
        self._link_fd = link_fd
        self._allowance_s = 0
        self._log = log
        self._spawn = spawn
        self._only_privileged = only_privileged
        self._limited_log = RateLimitedLog(log)
        self._security = TlsPolicy((pnn, own_address), port, security, self._limited_log, on_states)
        self._peers: dict[int, LinkPeer] = {}
        self.path_mtu = PathMtu(
            (pnn, own_address),
            port,
            self._peers,
            link_fd=link_fd,
            tear_down=self._tear_down,
            ask_to_probe=ask_to_probe,
            on_fault=on_mtu_fault,
            spawn=spawn,
        )
        self._deleted_nodes = DeletedNodes(
            own_address, port, get_notice=get_notice, on_notice=on_notice, spawn=spawn
        )
        self._pending = PendingAccepts(
            self._start_handshake,
            self._handle_identified,
            self.path_mtu.handle_probe,
            self._handle_deletions,
            self._log_ignored,
        )
        self._next_link_id = 1
        self._owners: dict[int, tuple[int, bool]] = {}
        self._accept_timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Begin to accept connections. Calling it again does nothing."""
        asyncio.get_running_loop().add_reader(self._listener.fileno(), self._accept)

    def stop(self) -> None:
        """Stop accepting and connecting. The record engine closes the existing connections."""
        if self._accept_timer is not None:
            self._accept_timer.cancel()
        asyncio.get_running_loop().remove_reader(self._listener.fileno())
        self._listener.close()
        self._pending.stop()
        self.path_mtu.stop()
        for peer in self._peers.values():
            peer.stop()

    def set_limits(self, tunables: Mapping[str, int]) -> None:
        """Use a new PauseTolerance, also for the connections that exist. Called whenever tunables change."""
        before_s, self._allowance_s = self._allowance_s, link_allowance_s(tunables["PauseTolerance"])
        if self._allowance_s == before_s:
            return
        for link_id in self._owners:
            # The record engine may have closed the connection.
            if (fd := self._link_fd(link_id)) >= 0:
                with suppress(OSError), socket.fromfd(fd, socket.AF_INET, socket.SOCK_STREAM) as connection:
                    self._set_timeouts(connection, resets=True)

    def add_peer(self, pnn: int, address: str) -> None:
        """Connect to this node, and reconnect whenever the link breaks."""
        if pnn in self._peers:
            self._peers[pnn].address = address
            self._peers[pnn].refused_until_s = 0.0
            self._peers[pnn].retry_now.set()
            return
        self._peers[pnn] = LinkPeer(pnn, address)
        self._publish_states()
        self._connect_soon(self._peers[pnn])

    def drop(self, pnn: int, reason: str, *, forget: bool, refused_s: float = 0.0) -> None:
        """Close a link. Unless `forget` is set, reconnect after at least `refused_s`."""
        peer = self._peers.get(pnn)
        if peer is None:
            return
        if forget:
            del self._peers[pnn]
            peer.stop()
            self._pending.drop(pnn)
        if refused_s:
            peer.refused_until_s = self._now_s() + refused_s
            self._pending.drop(pnn)
        self._tear_down(peer, reason)

    def handle_closed(self, link_id: int, reason: str) -> None:
        """Note that a connection has ended, as the record engine reports."""
        pnn, outgoing = self._owners.pop(link_id, (-1, False))
        peer = self._peers.get(pnn)
        if peer is None or link_id != (peer.outgoing if outgoing else peer.incoming):
            return
        if not outgoing and reason == CLOSED and self._replace_incoming(peer):
            return
        direction = "to" if outgoing else "from"
        cause = explain_close(reason, self._port)
        if outgoing and not peer.incoming:
            self._limited_log.log(
                f"node {pnn} at {peer.address} port {self._port} accepted our connection, but did not "
                f"connect to this node before it ended: {cause}; is {self._own_address} in its nodes file?"
            )
        self._tear_down(peer, f"connection {direction} {peer.address} port {self._port}: {cause}")

    def _tear_down(self, peer: LinkPeer, reason: str) -> None:
        """Close both connections.

        One alone is useless, and the other node has to notice that it must connect again.
        """
        was_up, link_ids = peer.is_up, (peer.outgoing, peer.incoming)
        if was_up and self._now_s() - max(peer.outgoing_since_s, peer.incoming_since_s) >= STABLE_S:
            peer.next_try_s, peer.retry_s = 0.0, RETRY_FIRST_S
        peer.outgoing = peer.incoming = 0
        if peer.upgrade_task is not None:
            peer.upgrade_task.cancel()
        for pending in self._pending.from_node(peer.pnn):
            if pending.is_replacement:
                self._pending.close(pending)
            else:
                self._await_first_packet(pending)
        for link_id in link_ids:
            if link_id:
                self._close(link_id, reason)
        if was_up:
            self._on_down(peer.pnn, reason)
        self._publish_states()
        if self._peers.get(peer.pnn) is peer:
            self._connect_soon(peer)

    # -- connecting ---------------------------------------------------------------

    def _connect_soon(self, peer: LinkPeer) -> None:
        if peer.connect_task is None or peer.connect_task.done():
            peer.connect_task = self._spawn(f"link to node {peer.pnn}", self._connect(peer))

    async def _connect(self, peer: LinkPeer) -> None:
        while self._peers.get(peer.pnn) is peer and not peer.outgoing:
            wait_s = max(peer.next_try_s, peer.refused_until_s) - self._now_s()
            if wait_s > 0:
                if await _wait_for_event(peer.retry_now, wait_s):
                    peer.next_try_s = 0.0
                continue
            # Back off even if this attempt succeeds, because the link may break again at once.
            peer.next_try_s = self._now_s() + peer.retry_s
            peer.retry_s = min(peer.retry_s * 2, RETRY_MAX_S)
            try:
                await self._try_connect(peer)
            except ProbeLost:
                await self.path_mtu.report(peer)
            except HandshakeError as error:
                self._security.handle_failure(peer, error)
                self._publish_states()
            except HostError as error:
                self._limited_log.log(f"cannot use the connection to node {peer.pnn}: {error}")
            except OSError as error:
                if peer.refusal_reason:
                    self._security.handle_absence(peer)
                    self._publish_states()
                reason = explain_errno(error.errno or errno.EIO, self._port)
                # A host that is off causes these two errors in turns.
                kind = "host down" if error.errno in (errno.ETIMEDOUT, errno.EHOSTUNREACH) else reason
                if kind not in peer.logged_errors:
                    peer.logged_errors.add(kind)
                    where = f"node {peer.pnn} at {peer.address} port {self._port}"
                    self._log(f"cannot connect to {where}: {reason}")

    async def _try_connect(self, peer: LinkPeer) -> None:
        """Connect once. Raises ProbeLost, HandshakeError, HostError and OSError."""
        tls = None
        if self._security.should_use_tls(peer):
            await self.path_mtu.probe_before_tls(peer)
            connection, tls = await self._security.dial(peer)
        else:
            connection = await self.path_mtu.dial(peer)
        peer.logged_errors.clear()
        peer.outgoing = self._hand_over(peer.pnn, True, connection, tls)
        peer.outgoing_is_secure = tls is not None
        peer.outgoing_since_s = self._now_s()
        # This first packet also shows the peer that this is no port check, and whether TLS is used.
        self._send_key_ids(peer.pnn, self._security.key_ids())
        pending = self._pending.best(peer.pnn)
        if pending is not None:
            self._use_incoming(pending)

    # -- accepting -----------------------------------------------------------------

    def _accept(self) -> None:
        for _ in range(BACKLOG):
            try:
                connection, address = self._listener.accept()
            except (BlockingIOError, InterruptedError):
                return
            except OSError as error:
                cause = explain_errno(error.errno or 0, self._port)
                self._limited_log.log(f"cannot accept a node's connection: {cause}")
                loop = asyncio.get_running_loop()
                loop.remove_reader(self._listener.fileno())
                self._accept_timer = loop.call_later(ACCEPT_RETRY_S, self.start)
                return
            if address[1] in (FIRST_PROBE_PORT, SECOND_PROBE_PORT):
                connection.close()  # A busy node has not reset its probe before the kernel completed it.
            else:
                self._handle_accepted(connection, address[0], address[1])

    def _handle_accepted(self, connection: socket.socket, address: str, port: int) -> None:
        peer = next((peer for peer in self._peers.values() if peer.address == address), None)
        if peer is None:
            self._limited_log.log(
                f"refused a connection from '{address}': no node of the nodes file has this address",
                UNTRUSTED_LOG_INTERVAL_S,
            )
            connection.close()
            self._deleted_nodes.notify(address)
            return
        if self._only_privileged and port >= PRIVILEGED_PORTS:
            self._limited_log.log(
                f"refused a connection from node {peer.pnn} ({address}): it comes from a port that any user "
                "there can have, and '[cluster] privileged ports only' is set",
                UNTRUSTED_LOG_INTERVAL_S,
            )
            connection.close()
            return
        if self._now_s() < peer.refused_until_s:
            connection.close()
            return
        connection.setblocking(False)
        pending = self._pending.add(peer.pnn, connection, port)
        if peer.incoming:
            # After a restart, a node connects before this node has noticed the end of the old link.
            self._probe(peer.pnn)
            self._schedule_link_check(pending)
            return
        self._await_first_packet(pending)
        if not peer.outgoing:
            # The node is up, so skip the backoff.
            peer.retry_now.set()

    def _handle_deletions(self, pending: PendingAccept) -> None:
        """A notice is believed on the same terms as a link. Any program may send one beside a link."""
        if self._peers[pending.pnn].is_up:
            return
        is_required = self._security.is_required
        if cause := self._deleted_nodes.receive(pending.pnn, pending.connection, needs_signature=is_required):
            self._limited_log.log(
                f"node {pending.pnn} may have deleted this node: {cause}", UNTRUSTED_LOG_INTERVAL_S
            )

    def _await_first_packet(self, pending: PendingAccept) -> None:
        """Give a new connection some time to identify itself."""
        pending.set_timer(FIRST_PACKET_TIMEOUT_S, self._handle_idle)

    def _handle_idle(self, pending: PendingAccept) -> None:
        """Assume that an idle connection comes from a node: ctdbd sends nothing at first."""
        if pending.handshake_task is None:
            pending.is_idle = True
            self._use_incoming(pending)

    def _use_incoming(self, pending: PendingAccept) -> None:
        """Use an incoming connection: together with this node's own connection it completes the link."""
        peer = self._peers[pending.pnn]
        if pending.tls is None and self._security.is_required:
            self._pending.close(pending)
            self._security.refuse(peer, SILENCE_REASON if pending.is_idle else "")
            self._publish_states()
            return
        if peer.incoming or not peer.outgoing:
            return
        connection = self._pending.detach(pending)
        try:
            peer.incoming = self._hand_over(peer.pnn, False, connection, pending.tls)
        except OSError as error:
            # The connection has ended already.
            cause = explain_errno(error.errno or 0, self._port)
            self._limited_log.log(f"cannot take node {peer.pnn}'s connection: {cause}")
            return
        except HostError as error:
            self._limited_log.log(f"cannot use node {peer.pnn}'s connection: {error}")
            return
        peer.incoming_since_s = self._now_s()
        peer.incoming_is_privileged = pending.is_privileged
        peer.incoming_is_secure = pending.tls is not None
        peer.refusal_reason = ""
        for other in self._pending.from_node(peer.pnn):
            if other.is_identified:
                self._pending.reject(other, "a newer connection is in use")
            else:
                self._schedule_link_check(other)
        self._publish_states()
        self.path_mtu.link_up(peer)
        self._on_up(peer.pnn)
        if pending.tls is None:
            # If the peer's TLS handshake has failed, this makes it retry.
            self._send_key_ids(peer.pnn, self._security.key_ids())
        self._start_upgrade(peer)

    # -- further connections while a link is up ----------------------------------------

    def _schedule_link_check(self, pending: PendingAccept) -> None:
        pending.set_timer(CHECK_INTERVAL_S, self._check_old_link)

    def _check_old_link(self, pending: PendingAccept) -> None:
        """Check whether the existing link is dead, since its peer has connected again."""
        peer = self._peers[pending.pnn]
        if not peer.is_up:
            return
        unanswered = max(self._unanswered(peer.outgoing), self._unanswered(peer.incoming))
        # With PauseTolerance, a live link may have unanswered retransmissions, too. A rebooted host resets
        # the link at the next retransmission anyway.
        if unanswered >= UNANSWERED_MAX and not self._allowance_s:
            self._tear_down(peer, f"{peer.address} connected again, and the old link is dead")
        elif self._now_s() - pending.since_s >= PENDING_TIMEOUT_S and not pending.is_replacement:
            cause = (
                "the link uses TLS, and this connection does not"
                if pending.is_identified
                else "it sent no packet"
            )
            self._pending.reject(pending, cause)
        else:
            self._schedule_link_check(pending)

    def _handle_identified(self, pending: PendingAccept) -> None:
        """Handle a pending connection that has proved the cluster key or sent its first packet.

        It comes from the peer's daemon, so the old link must be dead, unless this is a planned replacement.
        """
        peer = self._peers[pending.pnn]
        if pending.tls is not None and not self._security.shares_key(peer):
            peer.key_ids = (pending.tls.key_id,)
        if pending.is_replacement:
            self._confirm_replacement(pending)
            return
        if not peer.is_up:
            self._use_incoming(pending)
            return
        if peer.incoming_is_secure and pending.tls is None:
            # Any process on that host could have sent this packet. `_check_old_link` detects a dead link.
            return
        if peer.incoming_is_privileged and not pending.is_privileged and pending.tls is None:
            self._pending.reject(
                pending, "the node's daemon connects from a port that needs root's privilege"
            )
            return
        if self._now_s() - peer.incoming_since_s >= STABLE_S:
            self._tear_down(peer, f"{peer.address} connected again")
            return
        # Perhaps both nodes have just started, and this node's own connection is as new as the
        # other's. If this node closed it, the other node would close this one, and so on. So replace
        # only the incoming connection.
        old, peer.incoming = peer.incoming, 0
        self._close(old, "the node connected again")
        self._on_down(pending.pnn, f"{peer.address} connected again")
        self._use_incoming(pending)

    def _log_ignored(self, pending: PendingAccept, cause: str) -> None:
        peer = self._peers.get(pending.pnn)
        if peer is not None and peer.is_up:
            self._limited_log.log(
                f"ignored a connection from {peer.address} beside the link of node {pending.pnn}: {cause} "
                "(a port scan or a monitoring check?)",
                UNTRUSTED_LOG_INTERVAL_S,
            )

    # -- TLS -----------------------------------------------------------------------------

    def set_keys(self, keys: tuple[ClusterKey, ...]) -> None:
        """Use the first of these keys for new connections, and accept all of them.

        Established links stay up. Unencrypted ones are upgraded if the peer has one of the keys.
        """
        self._security.set_keys(keys)
        self._deleted_nodes.set_keys(keys)
        self._renegotiate()

    def set_security(self, setting: LinkSecurity) -> None:
        """Apply the setting `link security`. Links that use TLS or can be upgraded stay up."""
        if setting is self._security.setting:
            return
        self._security.setting = setting
        self._renegotiate()
        if self._security.is_required:
            asyncio.get_running_loop().call_later(UPGRADE_GRACE_S, self._close_unencrypted)

    @property
    def is_security_required(self) -> bool:
        """True if this node refuses unencrypted links."""
        return self._security.is_required

    def is_secure(self, pnn: int) -> bool:
        """True if the link with a node is up and uses TLS in both directions."""
        peer = self._peers.get(pnn)
        return peer is not None and peer.is_up and peer.is_secure

    def is_acknowledged(self, pnn: int) -> bool:
        """True if the link with a node is up, and TCP does not have to repeat anything on it."""
        peer = self._peers.get(pnn)
        return peer is not None and peer.is_up and not self._unanswered(peer.outgoing)

    async def rekey(self, pnn: int) -> str:
        """Replace the outgoing connection of a TLS link with one that uses the current key.

        Returns an error text, or "" on success. No packet is lost, and the link stays up.
        """
        peer = self._peers.get(pnn)
        if peer is None or not peer.is_up or not peer.is_secure:
            return f"there is no secure link with node {pnn}"
        try:
            await self._replace_outgoing(peer)
        except (HostError, OSError) as error:
            return f"the link with node {pnn} keeps its old connection: {error}"
        return ""

    def handle_key_ids(self, pnn: int, data: bytes) -> None:
        """Handle a node's list of its cluster key ids."""
        if (peer := self._peers.get(pnn)) is not None:
            self._security.handle_key_ids(peer, data)
            self._start_upgrade(peer)

    def _renegotiate(self) -> None:
        """Send this node's key ids to all peers, and upgrade links to TLS where possible."""
        for peer in self._peers.values():
            peer.refusal_reason = ""
            peer.retry_now.set()
            if peer.outgoing:
                self._send_key_ids(peer.pnn, self._security.key_ids())
            self._start_upgrade(peer)
        self._publish_states()

    def _close_unencrypted(self) -> None:
        for peer in list(self._peers.values()):
            if self._security.is_required and peer.is_up and not peer.is_secure:
                self._security.refuse(peer)
                self._tear_down(peer, "it is unencrypted, and 'link security' is 'require' now")

    def _start_handshake(self, pending: PendingAccept) -> None:
        """Handle a ClientHello on a pending connection."""
        if self._security.keys:
            pending.handshake_task = self._spawn(
                f"handshake with node {pending.pnn}", self._accept_handshake(pending)
            )
        else:
            self._reject(pending, "it requests TLS, and this node has no cluster key")

    async def _accept_handshake(self, pending: PendingAccept) -> None:
        try:
            tls = TlsConnection(self._security.keys, self._pnn, pending.pnn, is_client=False)
            await perform_handshake(pending.connection, tls)
        except (HostError, OSError) as error:
            pending.handshake_task = None
            self._reject(pending, str(error))
            return
        pending.handshake_task, pending.tls, pending.is_identified = None, tls, True
        self._handle_identified(pending)

    def _reject(self, pending: PendingAccept, cause: str) -> None:
        self._pending.close(pending)
        where = f"{self._peers[pending.pnn].address} (node {pending.pnn})"
        self._limited_log.log(f"refused a connection from {where}: {cause}", UNTRUSTED_LOG_INTERVAL_S)

    def _start_upgrade(self, peer: LinkPeer) -> None:
        """Start upgrading the outgoing connection to TLS, if the peer shares a key."""
        can_upgrade = peer.is_up and self._security.shares_key(peer) and self._peers.get(peer.pnn) is peer
        if (
            can_upgrade
            and not peer.outgoing_is_secure
            and (peer.upgrade_task is None or peer.upgrade_task.done())
        ):
            peer.upgrade_task = self._spawn(f"secure link to node {peer.pnn}", self._upgrade(peer))

    async def _upgrade(self, peer: LinkPeer) -> None:
        try:
            await self._replace_outgoing(peer)
        except (HostError, OSError) as error:
            self._limited_log.log(
                f"the link to node {peer.pnn} at {peer.address} stays unencrypted for now: {error}"
            )
            asyncio.get_running_loop().call_later(UPGRADE_RETRY_S, self._start_upgrade, peer)
            return
        peer.outgoing_is_secure = True
        self._publish_states()

    async def _replace_outgoing(self, peer: LinkPeer) -> None:
        """Replace a link's outgoing connection with a new TLS connection. Raises HostError, OSError."""
        old = peer.outgoing
        connection, tls = await self._security.dial_replacement(peer)
        if peer.outgoing != old or not peer.is_up:
            connection.close()
            raise HostError("it broke meanwhile")
        peer.outgoing = self._hand_over(peer.pnn, True, connection, tls)
        self._finish(old)

    def _confirm_replacement(self, pending: PendingAccept) -> None:
        """Confirm to the peer that this connection will replace the link's incoming one."""
        try:
            if self._peers[pending.pnn].is_up and pending.tls is not None:
                send_ready(pending.connection, pending.tls)
                return
        except (HostError, OSError):
            pass
        self._pending.close(pending)

    def _replace_incoming(self, peer: LinkPeer) -> bool:
        """Switch to the peer's replacement connection; False if there is none."""
        pending = self._pending.find_replacement(peer.pnn)
        if pending is None:
            return False
        try:
            peer.incoming = self._hand_over(peer.pnn, False, self._pending.detach(pending), pending.tls)
        except (HostError, OSError):
            return False
        peer.incoming_is_secure = True
        self._publish_states()
        return True

    def _publish_states(self) -> None:
        self._security.publish_states(self._peers.values())

    def _hand_over(
        self, pnn: int, outgoing: bool, connection: socket.socket, tls: TlsConnection | None
    ) -> int:
        """Give a connection to the record engine; returns its link_id. Raises HostError and OSError."""
        try:
            for level, option, value in _OPTIONS:
                connection.setsockopt(level, option, value)
            self._set_timeouts(connection)
        except OSError:
            connection.close()
            raise
        link_id = self._next_link_id
        self._next_link_id += 1
        self._owners[link_id] = (pnn, outgoing)
        self._on_connection(link_id, pnn, outgoing, connection.detach(), tls)
        return link_id

    def _set_timeouts(self, connection: socket.socket, *, resets: bool = False) -> None:
        """Set TCP timeouts to survive tolerated pauses, and to resume soon after. Raises OSError.

        resets: the connection may have other timeouts, which must be overwritten.
        """
        timeout_ms = USER_TIMEOUT_MS + 1000 * self._allowance_s
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)
        if not self._allowance_s and not resets:
            return
        min_ms, default_ms = _RTO_MAX_MS
        # On a WAN link, an acknowledgement must have time to arrive.
        rto_max_ms = max(min_ms, 4 * tcp_info(connection.fileno()).rtt_us // 1000)
        # Older kernels do not have the option. The allowance covers their backoff.
        with suppress(OSError):
            connection.setsockopt(
                socket.IPPROTO_TCP, _TCP_RTO_MAX_MS, rto_max_ms if self._allowance_s else default_ms
            )

    @staticmethod
    def _now_s() -> float:
        return asyncio.get_running_loop().time()


async def _wait_for_event(event: asyncio.Event, timeout_s: float) -> bool:
    """Clear an event and wait until it is set. False on timeout."""
    event.clear()
    try:
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    except TimeoutError:
        return False
