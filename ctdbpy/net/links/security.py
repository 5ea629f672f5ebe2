# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides which links use TLS, and with which key."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable

from ctdbpy.net.links.connector import dial_securely
from ctdbpy.net.links.handshakes import SPEAKS_PLAINLY, hear_ready
from ctdbpy.net.links.log_rate_limit import SAY_STRANGERS_AGAIN_S, Sayings
from ctdbpy.net.links.peers import Peer
from ctdbpy.net.links.tls import TlsConnection
from ctdbpy.wire.cluster_keys import LINK, ClusterKey
from ctdbpy.wire.link_security import LinkSecurity, LinkStates, key_ids_text, parse_key_ids


class Security:
    """The cluster keys of this node, and the setting `link security`.

    own: this node's pnn and address. on_states(states): called when the set of TLS links changes.
    """

    def __init__(
        self,
        own: tuple[int, str],
        port: int,
        setting: LinkSecurity,
        sayings: Sayings,
        on_states: Callable[[LinkStates], None],
    ) -> None:
        self._own = own
        self._port = port
        self._sayings = sayings
        self._on_states = on_states
        self._states = LinkStates()
        self.setting = setting
        #: Id and derived secret of each key.
        self.keys: tuple[tuple[str, bytes], ...] = ()

    @property
    def is_required(self) -> bool:
        """True if unencrypted links are refused."""
        return self.setting is LinkSecurity.REQUIRE

    def use(self, keys: Iterable[ClusterKey]) -> None:
        """Use the first of these keys from now on, and accept all of them."""
        self.keys = tuple((key.id, key.derive(LINK)) for key in keys)

    # -- connecting -------------------------------------------------------------------------

    def is_wanted(self, peer: Peer) -> bool:
        """True if the next connection to a node should use TLS."""
        return self.is_required or (
            bool(self.keys)
            # An older release mistakes a ClientHello for the start of a long packet, and waits for the rest.
            and (self.shares_key(peer) or (peer.key_ids is None and self.setting is LinkSecurity.PREFER))
        )

    async def dial(self, peer: Peer) -> tuple[socket.socket, TlsConnection]:
        """Connect to a node with TLS. Raises HandshakeError and OSError."""
        return await dial_securely(self._own, (peer.pnn, peer.address), self._port, self._keys_for(peer))

    async def dial_next(self, peer: Peer) -> tuple[socket.socket, TlsConnection]:
        """Open a TLS connection to replace the link's outgoing one. Raises HandshakeError and OSError."""
        connection, tls = await dial_securely(
            self._own, (peer.pnn, peer.address), self._port, self._keys_for(peer), is_next=True
        )
        try:
            await hear_ready(connection, tls)
        except BaseException:
            connection.close()
            raise
        return connection, tls

    def _keys_for(self, peer: Peer) -> tuple[tuple[str, bytes], ...]:
        """The keys shared with a peer, in order of preference; all keys if none is known to be shared."""
        return tuple(key for key in self.keys if key[0] in (peer.key_ids or ())) or self.keys

    def failed(self, peer: Peer, why: str) -> None:
        """After a failed handshake, retry at once without TLS, if that is allowed."""
        if self.is_required:
            self.refuse(peer, why)
            return
        peer.key_ids, peer.next_try_s = (), 0.0
        self._sayings.say(f"the link to node {peer.pnn} at {peer.address} is unencrypted: {why}")

    # -- exchanging key ids -------------------------------------------------------------------

    def key_ids(self) -> bytes:
        """This node's key ids, encoded for its peers."""
        return key_ids_text(key_id for key_id, _secret in self.keys)

    def hear_keys(self, peer: Peer, data: bytes) -> None:
        """Handle a node's list of its cluster key ids."""
        peer.key_ids = parse_key_ids(data)
        if self.keys and peer.key_ids and not self.shares_key(peer):
            theirs, ours = ", ".join(peer.key_ids), ", ".join(key_id for key_id, _secret in self.keys)
            self._sayings.say(
                f"node {peer.pnn} has cluster key {theirs}, and this node has {ours}: "
                "copy one key file to all nodes"
            )

    def shares_key(self, peer: Peer) -> bool:
        """True if a node is known to have one of this node's keys."""
        return any(key_id in (peer.key_ids or ()) for key_id, _secret in self.keys)

    def refuse(self, peer: Peer, why: str = "") -> None:
        """Record and log that a link is refused because TLS is required."""
        why = why or (SPEAKS_PLAINLY if self.keys else "this node has no cluster key")
        peer.insecure = why
        self._sayings.say(
            f"refused the link with node {peer.pnn} ({peer.address}): {why}; 'link security' is 'require'",
            SAY_STRANGERS_AGAIN_S,
        )

    def show(self, peers: Iterable[Peer]) -> None:
        """Call `on_states` if the security of any link has changed."""
        peers = sorted(peers, key=lambda peer: peer.pnn)
        states = LinkStates(
            self.setting,
            bool(self.keys),
            secure=frozenset(peer.pnn for peer in peers if peer.is_up and peer.is_secure),
            plain=frozenset(peer.pnn for peer in peers if peer.is_up and not peer.is_secure),
            refused=tuple((peer.pnn, peer.insecure) for peer in peers if peer.insecure),
        )
        if states != self._states:
            self._states = states
            self._on_states(states)
