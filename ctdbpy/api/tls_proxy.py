# SPDX-License-Identifier: GPL-3.0-or-later
"""Terminates TLS 1.3, and forwards connections to the Unix sockets of the gRPC server and the web UI.

gRPC's Python server cannot make client certificates optional, and silently drops a connection with an invalid
one. This proxy forwards every connection and records its `PeerIdentity`. The server then authorizes each
request, and can return a clear error.

Source: docs/decisions/015-tls-proxy-for-grpc.md.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from OpenSSL import SSL, crypto

from ctdbpy.admin.access.grants import CertificateAuthority, issue_certificate
from ctdbpy.api.authorization import PeerIdentity
from ctdbpy.client.tasks import until_one_ends
from ctdbpy.errors import HostError

log = logging.getLogger("ctdbpy.api")

#: The server renews its own certificate long before it expires.
CERTIFICATE_DAYS: Final = 30
RENEW_S: Final = 86_400.0
#: The limit of concurrent connections, and the timeout of the TLS handshake.
CONNECTIONS_MAX: Final = 256
HANDSHAKE_TIMEOUT_S: Final = 10.0
_CHUNK_BYTES: Final = 1 << 16

#: Messages for OpenSSL's certificate verification errors.
_VERIFY_ERRORS: Final = {
    9: "it is not valid yet; compare the clocks",
    10: "it has expired",
    **dict.fromkeys((2, 7, 18, 19, 20, 21), "it is of another cluster"),
}


class TlsProxy:
    """A TLS listener.

    Args:
        backends: The Unix socket for each ALPN protocol: `h2` for gRPC, `http/1.1` for the web UI.
        peers: Receives the identity of each client, under the socket name that the backend sees.
        names: This host's names, for its certificates.
    """

    def __init__(
        self,
        ca: CertificateAuthority,
        backends: Mapping[bytes, str],
        peers: dict[str, PeerIdentity],
        names: Sequence[str],
    ) -> None:
        self._ca = ca
        self._backends = backends
        self._peers = peers
        self._names = names
        #: By local address. Browsers require it in the certificate, and public addresses move.
        self._contexts: dict[str, SSL.Context] = {}
        self._server: asyncio.Server | None = None
        #: Open connections, the longest idle first.
        self._open: OrderedDict[asyncio.StreamWriter, None] = OrderedDict()

    async def listen(self, host: str, port: int) -> None:
        """Begin to listen. Raises HostError."""
        try:
            self._server = await asyncio.start_server(self._serve, host, port)
        except OSError as error:
            raise HostError(f"cannot listen on {host} port {port}: {error.strerror}") from error
        asyncio.get_running_loop().call_later(RENEW_S, self._renew)

    def close(self) -> None:
        """Stop listening."""
        if self._server is not None:
            self._server.close()
            self._server = None

    def _renew(self) -> None:
        if self._server is not None:
            self._contexts.clear()
            asyncio.get_running_loop().call_later(RENEW_S, self._renew)

    def _new_context(self, address: str) -> SSL.Context:
        expires = datetime.now(UTC) + timedelta(days=CERTIFICATE_DAYS)
        certificate, key = issue_certificate(
            self._ca, socket.gethostname(), expires, for_server=True, hosts=(*self._names, address)
        )
        context = SSL.Context(SSL.TLS_SERVER_METHOD)
        context.set_min_proto_version(SSL.TLS1_3_VERSION)
        context.use_certificate(crypto.load_certificate(crypto.FILETYPE_PEM, certificate.encode()))
        context.use_privatekey(crypto.load_privatekey(crypto.FILETYPE_PEM, key.encode()))
        store = context.get_cert_store()
        assert store is not None
        store.add_cert(crypto.load_certificate(crypto.FILETYPE_PEM, self._ca.certificate.encode()))
        # Accept every certificate here; the callback records any verification error.
        context.set_verify(SSL.VERIFY_PEER, _record_verify_error)
        # A resumed session would not present its certificate again.
        context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
        context.set_options(SSL.OP_NO_TICKET)
        context.set_alpn_select_callback(self._select_protocol)
        return context

    def _select_protocol(self, _connection: SSL.Connection, offered: list[bytes]) -> Any:
        # Prefer HTTP/1.1: browsers offer both protocols, while gRPC clients offer only h2.
        supported = (each for each in (b"http/1.1", b"h2") if each in offered and each in self._backends)
        return next(supported, SSL.NO_OVERLAPPING_PROTOCOLS)

    # -- one connection -------------------------------------------------------------------------------

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        address = str((writer.get_extra_info("peername") or ("?",))[0])
        if len(self._open) >= CONNECTIONS_MAX:
            # Leaked connections must not lock others out. An evicted client can reconnect.
            idlest, _ = self._open.popitem(last=False)
            idlest.transport.abort()
        self._open[writer] = None
        try:
            await self._proxy_connection(reader, writer, address)
        except (OSError, SSL.Error, TimeoutError) as error:
            log.debug("connection from %s ended: %r", address, error)
        finally:
            self._open.pop(writer, None)
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()

    async def _proxy_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, address: str
    ) -> None:
        local_address = writer.get_extra_info("sockname")[0].partition("%")[0]
        if local_address not in self._contexts:
            if len(self._contexts) >= CONNECTIONS_MAX:
                self._contexts.clear()
            self._contexts[local_address] = self._new_context(local_address)
        tls = _TlsStream(self._contexts[local_address], reader, writer, lambda: self._mark_active(writer))
        async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
            await tls.handshake()
        backend = self._backends.get(tls.protocol)
        if backend is None:
            return
        backend_socket = socket.socket(socket.AF_UNIX)
        backend_socket.setblocking(False)
        # Autobind to a unique abstract name, which the backend sees as the peer address.
        backend_socket.bind("")
        name = backend_socket.getsockname()[1:].decode()
        self._peers[name] = tls.peer_identity(address)
        try:
            await asyncio.get_running_loop().sock_connect(backend_socket, backend)
            inner_reader, inner_writer = await asyncio.open_unix_connection(sock=backend_socket)
            try:
                await until_one_ends(tls.forward_to(inner_writer), tls.forward_from(inner_reader))
            finally:
                inner_writer.close()
        finally:
            backend_socket.close()
            del self._peers[name]

    def _mark_active(self, writer: asyncio.StreamWriter) -> None:
        if writer in self._open:
            self._open.move_to_end(writer)


def host_names() -> list[str]:
    """The names by which a browser may ask for this host. May block on DNS."""
    name = socket.gethostname()
    return [
        each for each in dict.fromkeys((name, name.partition(".")[0], socket.getfqdn())) if each.isascii()
    ]


def _record_verify_error(
    connection: SSL.Connection, _certificate: object, code: int, depth: int, is_good: int
) -> bool:
    if not is_good:
        connection.get_app_data().setdefault(
            "fault", _VERIFY_ERRORS.get(code, f"it is not valid (OpenSSL's error {code})")
        )
    return True


class _TlsStream:
    """TLS over a stream. Nothing is read ahead: a client that does not read gets no more answers."""

    def __init__(
        self,
        context: SSL.Context,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        on_data: Callable[[], None],
    ) -> None:
        self._on_data = on_data
        self._reader = reader
        self._writer = writer
        self._faults: dict[str, str] = {}
        self._tls = SSL.Connection(context, None)
        self._tls.set_app_data(self._faults)
        self._tls.set_accept_state()

    @property
    def protocol(self) -> bytes:
        """The negotiated ALPN protocol. A client without ALPN gets the web UI."""
        return self._tls.get_alpn_proto_negotiated() or b"http/1.1"

    def peer_identity(self, address: str) -> PeerIdentity:
        """The identity that the client has presented."""
        certificate = self._tls.get_peer_certificate()
        if certificate is None:
            return PeerIdentity(address)
        return PeerIdentity(address, f"{certificate.get_serial_number():x}", self._faults.get("fault", ""))

    async def handshake(self) -> None:
        """Perform the handshake. Raises SSL.Error, OSError."""
        while True:
            try:
                self._tls.do_handshake()
            except SSL.WantReadError:
                await self._flush()
                self._feed(await self._reader.read(_CHUNK_BYTES))
            else:
                await self._flush()
                return

    async def forward_to(self, to: asyncio.StreamWriter) -> None:
        """Decrypt the client's data and forward it, until EOF."""
        while True:
            try:
                to.write(self._tls.recv(_CHUNK_BYTES))
                await to.drain()
            except SSL.WantReadError:
                await self._flush()
                self._feed(await self._reader.read(_CHUNK_BYTES))
            except SSL.ZeroReturnError:
                return

    async def forward_from(self, source: asyncio.StreamReader) -> None:
        """Encrypt the backend's data and forward it, until EOF."""
        while data := await source.read(_CHUNK_BYTES):
            self._tls.sendall(data)
            await self._flush()

    def _feed(self, data: bytes) -> None:
        if not data:
            raise ConnectionError("the client has gone")
        self._on_data()
        self._tls.bio_write(data)

    async def _flush(self) -> None:
        with suppress(SSL.WantReadError):
            while True:
                self._writer.write(self._tls.bio_read(_CHUNK_BYTES))
        await self._writer.drain()
