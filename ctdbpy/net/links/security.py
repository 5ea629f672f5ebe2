# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides which links use TLS, and with which key."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable

from ctdbpy.net.links.connector import dial_tls
from ctdbpy.net.links.handshakes import NO_TLS_REASON, NoAnswer, wait_for_ready
from ctdbpy.net.links.log_rate_limit import UNTRUSTED_LOG_INTERVAL_S, RateLimitedLog
from ctdbpy.net.links.peers import LinkPeer
from ctdbpy.net.links.tls import HandshakeError, TlsConnection
from ctdbpy.wire.cluster_keys import LINK, ClusterKey
from ctdbpy.wire.link_security import LinkSecurity, LinkStates, key_ids_text, parse_key_ids


class TlsPolicy:
    """The cluster keys of this node, and the setting `link security`.

    own: this node's pnn and address. on_states(states): called when the set of TLS links changes.
    """

    def __init__(
        self,
        own: tuple[int, str],
        port: int,
        setting: LinkSecurity,
        limited_log: RateLimitedLog,
        on_states: Callable[[LinkStates], None],
    ) -> None:
        self._own = own
        self._port = port
        self._limited_log = limited_log
        self._on_states = on_states
        self._states = LinkStates()
        self.setting = setting
        #: Id and derived secret of each key.
        self.keys: tuple[tuple[str, bytes], ...] = ()

    @property
    def is_required(self) -> bool:
        """True if unencrypted links are refused."""
        return self.setting is LinkSecurity.REQUIRE

    def set_keys(self, keys: Iterable[ClusterKey]) -> None:
        """Use the first of these keys from now on, and accept all of them."""
        self.keys = tuple((key.id, key.derive(LINK)) for key in keys)

    # -- connecting -------------------------------------------------------------------------

    def should_use_tls(self, peer: LinkPeer) -> bool:
        """True if the next connection to a node should use TLS."""
        return self.is_required or (
            bool(self.keys)
            # ctdbd mistakes a ClientHello for the start of a long packet, and waits for the rest.
            and (self.shares_key(peer) or (peer.key_ids is None and self.setting is LinkSecurity.PREFER))
        )

    async def dial(self, peer: LinkPeer) -> tuple[socket.socket, TlsConnection]:
        """Connect to a node with TLS. Raises HandshakeError and OSError."""
        return await dial_tls(self._own, (peer.pnn, peer.address), self._port, self._keys_for(peer))

    async def dial_replacement(self, peer: LinkPeer) -> tuple[socket.socket, TlsConnection]:
        """Open a TLS connection to replace the link's outgoing one. Raises HandshakeError and OSError."""
        connection, tls = await dial_tls(
            self._own, (peer.pnn, peer.address), self._port, self._keys_for(peer), is_replacement=True
        )
        try:
            await wait_for_ready(connection, tls)
        except BaseException:
            connection.close()
            raise
        return connection, tls

    def _keys_for(self, peer: LinkPeer) -> tuple[tuple[str, bytes], ...]:
        """The keys shared with a peer, in order of preference; all keys if none is known to be shared."""
        return tuple(key for key in self.keys if key[0] in (peer.key_ids or ())) or self.keys

    def handle_failure(self, peer: LinkPeer, error: HandshakeError) -> None:
        """After a failed handshake, retry at once without TLS, if that is allowed."""
        reason = str(error)
        if self.is_required:
            if isinstance(error, NoAnswer) and self.shares_key(peer):
                # It has had the key, so its silence says nothing about TLS.
                self._limited_log.log(f"cannot connect to node {peer.pnn} at {peer.address}: {reason}")
            else:
                self.refuse(peer, reason)
                peer.has_failed_handshake = True
            return
        peer.key_ids, peer.next_try_s = (), 0.0
        self._limited_log.log(f"the link to node {peer.pnn} at {peer.address} is unencrypted: {reason}")

    def handle_absence(self, peer: LinkPeer) -> None:
        """Nothing listens at a node's address any more, so its last handshake is no longer the problem."""
        if peer.has_failed_handshake:
            peer.refusal_reason, peer.has_failed_handshake = "", False

    # -- exchanging key ids -------------------------------------------------------------------

    def key_ids(self) -> bytes:
        """This node's key ids, encoded for its peers."""
        return key_ids_text(key_id for key_id, _secret in self.keys)

    def handle_key_ids(self, peer: LinkPeer, data: bytes) -> None:
        """Handle a node's list of its cluster key ids."""
        peer.key_ids = parse_key_ids(data)
        if self.keys and peer.key_ids and not self.shares_key(peer):
            theirs, ours = ", ".join(peer.key_ids), ", ".join(key_id for key_id, _secret in self.keys)
            self._limited_log.log(
                f"node {peer.pnn} has cluster key {theirs}, and this node has {ours}: "
                "copy one key file to all nodes"
            )

    def shares_key(self, peer: LinkPeer) -> bool:
        """True if a node is known to have one of this node's keys."""
        return any(key_id in (peer.key_ids or ()) for key_id, _secret in self.keys)

    def refuse(self, peer: LinkPeer, reason: str = "") -> None:
        """Record and log that a link is refused because TLS is required."""
        reason = reason or (NO_TLS_REASON if self.keys else "this node has no cluster key")
        peer.refusal_reason, peer.has_failed_handshake = reason, False
        self._limited_log.log(
            f"refused the link with node {peer.pnn} ({peer.address}): {reason}; 'link security' is 'require'",
            UNTRUSTED_LOG_INTERVAL_S,
        )

    def publish_states(self, peers: Iterable[LinkPeer]) -> None:
        """Call `on_states` if the security of any link has changed."""
        peers = sorted(peers, key=lambda peer: peer.pnn)
        states = LinkStates(
            self.setting,
            bool(self.keys),
            secure=frozenset(peer.pnn for peer in peers if peer.is_up and peer.is_secure),
            plain=frozenset(peer.pnn for peer in peers if peer.is_up and not peer.is_secure),
            refused=tuple((peer.pnn, peer.refusal_reason) for peer in peers if peer.refusal_reason),
        )
        if states != self._states:
            self._states = states
            self._on_states(states)
