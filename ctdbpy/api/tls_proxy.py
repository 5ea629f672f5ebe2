# SPDX-License-Identifier: GPL-3.0-or-later
"""Terminates TLS 1.3, and forwards connections to the Unix sockets of the gRPC server and the web UI.

gRPC's Python server cannot make client certificates optional, and silently drops a connection with an invalid
one. This proxy forwards every connection and records its `Peer`. The server then authorizes each
request, and can return a clear error.

Source: docs/decisions/015-tls-proxy-for-grpc.md.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final

from OpenSSL import SSL, crypto

from ctdbpy.admin.logins.issuer import browser_hosts, constrained_ca, issue_certificate
from ctdbpy.admin.remote.channels import SERVER_NAME
from ctdbpy.api.admission import CONNECTIONS_MAX, Admission, Peer
from ctdbpy.api.authorization import Authenticator
from ctdbpy.client.tasks import until_one_ends
from ctdbpy.errors import HostError
from ctdbpy.servers.api.records import CertificateAuthority, SharedCertificate

log = logging.getLogger("ctdbpy.api")

#: The server renews its own certificate long before it expires.
CERTIFICATE_DAYS: Final = 30
RENEW_S: Final = 86_400.0
HANDSHAKE_TIMEOUT_S: Final = 10.0
_CLOSE_TIMEOUT_S: Final = 10.0
_CHUNK_BYTES: Final = 1 << 16

#: Messages for OpenSSL's certificate verification errors.
_VERIFY_ERRORS: Final = {
    9: "it is not valid yet; compare the clocks",
    10: "it has expired",
    **dict.fromkeys((2, 7, 18, 19, 20, 21), "it is of another cluster"),
}


class SiteCertificate:
    """A certificate for browsers from the site's own CA, in PEM files. Raises HostError."""

    def __init__(self, chain: Path, key: Path) -> None:
        self._chain, self._key = chain, key
        self._loaded = self._change_times()
        self._context = self._load()

    def context(self) -> SSL.Context:
        """Reloads the files after a renewal. If they are unusable, the last good ones stay in use."""
        if (times := self._change_times()) != self._loaded:
            self._loaded = times
            try:
                self._context = self._load()
            except HostError as error:
                log.warning("keeping the previous certificate: %s", error)
        return self._context

    def _change_times(self) -> list[int]:
        try:
            return [each.stat().st_ctime_ns for each in (self._chain, self._key)]
        except OSError:
            return []

    def _load(self) -> SSL.Context:
        context = SSL.Context(SSL.TLS_SERVER_METHOD)
        try:
            # OpenSSL would ask for the passphrase on the terminal.
            if b"ENCRYPTED" in self._chain.read_bytes() + self._key.read_bytes():
                raise HostError(f"cannot use the key '{self._key}': it has a passphrase")
            context.use_certificate_chain_file(bytes(self._chain))
            context.use_privatekey_file(bytes(self._key))
            context.check_privatekey()
        except OSError as error:
            raise HostError(f"cannot read '{error.filename}': {error.strerror}") from error
        except SSL.Error as error:
            raise HostError(
                f"cannot use the certificate '{self._chain}' with the key '{self._key}': "
                "both must be in PEM, and belong together"
            ) from error
        return context


@dataclass(slots=True, eq=False)
class Listener:
    """One endpoint of the proxy, and the connections that it has accepted. server: None when it is closed."""

    server: asyncio.Server | None = None
    connections: set[asyncio.WriteTransport] = field(default_factory=set)


class TlsProxy:
    """The TLS listeners.

    Args:
        backends: The Unix socket for each ALPN protocol: `h2` for gRPC, `http/1.1` for the web UI.
        authenticator: Receives each client, under the socket name that the backend sees.
        names: This host's names, for its certificates.
    """

    def __init__(
        self,
        ca: CertificateAuthority,
        backends: Mapping[bytes, str],
        authenticator: Authenticator,
        names: Sequence[str],
        site_certificate: SiteCertificate | None,
    ) -> None:
        self._ca = ca
        #: Until there is a CA for browsers. If the cluster's CA signed instead, users would import that one.
        self._placeholder_ca = constrained_ca(())
        self._backends = backends
        self._authenticator = authenticator
        self._names = names
        self._site_certificate = site_certificate
        #: By CA and local address. Browsers require the address in the certificate, and public ones move.
        self._contexts: dict[tuple[CertificateAuthority, str, SharedCertificate | None], SSL.Context] = {}
        self._renew_at_s = 0.0
        self._listeners: list[Listener] = []
        self._admission = Admission()

    async def listen(self, host: str | None, port: int) -> Listener:
        """Begin to listen; without a host, on all addresses. Raises HostError."""
        listener = Listener()
        serve = partial(self._serve, listener)
        try:
            # With SO_REUSEPORT, an address of `--listen` and the cluster's setting can have the same port.
            listener.server = await asyncio.start_server(
                serve, host, port, reuse_port=True, start_serving=False
            )
            await listener.server.start_serving()
        except OSError as error:
            self._close(listener)
            where = host or "all addresses,"
            raise HostError(f"cannot listen on {where} port {port}: {error.strerror}") from error
        self._listeners.append(listener)
        return listener

    def stop_listening(self, listener: Listener) -> None:
        """Close an endpoint, and the connections that have come through it."""
        self._listeners.remove(listener)
        self._close(listener)
        for transport in tuple(listener.connections):
            transport.abort()

    def close(self) -> None:
        """Stop listening."""
        while self._listeners:
            self._close(self._listeners.pop())

    def _close(self, listener: Listener) -> None:
        if listener.server is not None:
            listener.server.close()
            listener.server = None

    def _context(
        self, ca: CertificateAuthority, address: str, shared: SharedCertificate | None = None
    ) -> SSL.Context:
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._renew_at_s or len(self._contexts) >= CONNECTIONS_MAX:
            self._contexts.clear()
            self._renew_at_s = now_s + RENEW_S
        if (ca, address, shared) not in self._contexts:
            certificate, key = self._certificate(ca, address, shared)
            self._contexts[ca, address, shared] = self._new_context(certificate, key, address)
        return self._contexts[ca, address, shared]

    def _certificate(
        self, ca: CertificateAuthority, address: str, shared: SharedCertificate | None
    ) -> tuple[str, str]:
        """A certificate of this CA and its key: the shared one if it fits, or else a new one."""
        now = datetime.now(UTC)
        if ca == self._ca:
            name, hosts = socket.gethostname(), [*self._names, address]
        else:
            # Some verifiers apply name constraints to the common name, too.
            name, hosts = SERVER_NAME, browser_hosts(ca, self._names, address)
        if shared is not None and shared.is_usable(ca, hosts, now + timedelta(seconds=RENEW_S)):
            return shared.certificate, shared.key
        expires = now + timedelta(days=CERTIFICATE_DAYS)
        return issue_certificate(ca, name, expires, for_server=True, hosts=hosts)

    def _new_context(self, certificate: str, key: str, address: str) -> SSL.Context:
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
        context.set_alpn_select_callback(lambda tls, offered: self._select_protocol(tls, offered, address))
        return context

    def _select_protocol(self, connection: SSL.Connection, offered: list[bytes], address: str) -> Any:
        """Browsers offer both protocols, and get their own certificate. gRPC clients offer only h2."""
        if b"http/1.1" not in offered:
            return b"h2" if b"h2" in offered else SSL.NO_OVERLAPPING_PROTOCOLS
        # With TLS 1.3, OpenSSL chooses the certificate after this callback.
        if self._site_certificate is not None:
            connection.set_context(self._site_certificate.context())
        else:
            ca = self._authenticator.browser_ca() or self._placeholder_ca
            connection.set_context(self._context(ca, address, self._authenticator.shared_certificate()))
        return b"http/1.1"

    # -- one connection -------------------------------------------------------------------------------

    async def _serve(
        self, listener: Listener, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        if listener.server is None:  # It was accepted just before the close.
            writer.transport.abort()
            return
        listener.connections.add(writer.transport)
        address, server_address = (
            str((writer.get_extra_info(end) or ("?",))[0]) for end in ("peername", "sockname")
        )
        peer = Peer(address, server_address)
        self._admission.add(peer)
        try:
            await until_one_ends(self._proxy_connection(reader, writer, peer), peer.evicted.wait())
        except (OSError, SSL.Error, TimeoutError) as error:
            log.debug("connection from %s ended: %r", peer.address, error)
        finally:
            listener.connections.discard(writer.transport)
            self._admission.remove(peer)
            writer.transport.abort()
        if peer.evicted.is_set():
            self._authenticator.refusals.add(
                f"{peer.address}: disconnected: too many connections, or too much data without credentials"
            )

    async def _proxy_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, peer: Peer
    ) -> None:
        # This reference keeps the context's callbacks alive if the connection switches to another context.
        context = self._context(self._ca, writer.get_extra_info("sockname")[0].partition("%")[0])
        tls = _TlsStream(context, reader, writer)
        async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
            await tls.handshake()
        peer.serial, peer.verify_error = tls.client_certificate()
        meter = self._admission.meter_grpc if tls.protocol == b"h2" else self._admission.meter_http
        backend_socket = socket.socket(socket.AF_UNIX)
        backend_socket.setblocking(False)
        # Autobind to a unique abstract name, which the backend sees as the peer address.
        backend_socket.bind("")
        name = backend_socket.getsockname()[1:].decode()
        self._authenticator.peers[name] = peer
        try:
            await asyncio.get_running_loop().sock_connect(backend_socket, self._backends[tls.protocol])
            inner_reader, inner_writer = await asyncio.open_unix_connection(sock=backend_socket)
            try:
                await until_one_ends(
                    _write_all(meter(peer, tls.receive()), inner_writer), tls.forward_from(inner_reader)
                )
            finally:
                inner_writer.transport.abort()
        finally:
            backend_socket.close()
            del self._authenticator.peers[name]
        # Deliver the end of the last answer before the connection is closed.
        writer.transport.set_write_buffer_limits(0)
        async with asyncio.timeout(_CLOSE_TIMEOUT_S):
            await writer.drain()


async def _write_all(chunks: AsyncIterator[bytes], writer: asyncio.StreamWriter) -> None:
    async for chunk in chunks:
        writer.write(chunk)
        await writer.drain()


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
    ) -> None:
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

    def client_certificate(self) -> tuple[str, str]:
        """The serial number of the client's certificate, and its verification error. Both may be ""."""
        certificate = self._tls.get_peer_certificate()
        if certificate is None:
            return "", ""
        return f"{certificate.get_serial_number():x}", self._faults.get("fault", "")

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

    async def receive(self) -> AsyncIterator[bytes]:
        """Decrypt the client's data, until EOF."""
        while True:
            try:
                yield self._tls.recv(_CHUNK_BYTES)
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
        self._tls.bio_write(data)

    async def _flush(self) -> None:
        with suppress(SSL.WantReadError):
            while True:
                self._writer.write(self._tls.bio_read(_CHUNK_BYTES))
        await self._writer.drain()
