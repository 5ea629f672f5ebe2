# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbpy-api`: the gRPC API and the web UI of this node's cluster, an ordinary client of the daemon.

Both listen on Unix sockets for root. On the network they listen only after `ctdbctl page --open`, or if
`--listen` names an address, and then with TLS 1.3 for callers with credentials. docs/reference/api.md
explains how to use the API.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing, suppress
from logging.handlers import WatchedFileHandler
from pathlib import Path
from typing import Final

import grpc

from ctdbpy.admin.commands import daemons
from ctdbpy.admin.remote.channels import PORT
from ctdbpy.api import network_port
from ctdbpy.api.admission import STREAMS_MAX
from ctdbpy.api.authorization import Authenticator
from ctdbpy.api.command_runner import CommandRunner
from ctdbpy.api.grpc.methods import Methods
from ctdbpy.api.grpc.requests import REQUEST_BYTES_MAX
from ctdbpy.api.grpc.standard_services import standard_handlers
from ctdbpy.api.tls_proxy import SiteCertificate, TlsProxy
from ctdbpy.api.web.server import WebServer, link_validator
from ctdbpy.client.tasks import until_one_ends
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError, CtdbpyError, HostError
from ctdbpy.host.unix_socket import ListeningSocket
from ctdbpy.servers.api.api_server import PAGE_SOCKET
from ctdbpy.servers.api.records import CertificateAuthority
from ctdbpy.servers.api.subject import AUDIT_LOG
from ctdbpy.store.tdb import robust_mutexes_supported
from ctdbpy.system.host import host_names
from ctdbpy.wire.text import printable

log = logging.getLogger("ctdbpy.api")

#: The Unix socket, beside the daemon's.
SOCKET: Final = "api.socket"
#: The journal of request ids.
REQUEST_JOURNAL: Final = "api-orders"
#: Grace period for running calls at shutdown.
_GRACE_S: Final = 2.0
#: Grace period for running changes, such as a drain. systemd kills the process after 90 s.
_CHANGES_GRACE_S: Final = 75.0
_RETRY_S: Final = 1.0

_OPTIONS: Final = (
    # The shortest allowed interval of keepalive pings.
    ("grpc.http2.min_ping_interval_without_data_ms", 1_000),
    ("grpc.keepalive_permit_without_calls", 1),
    # Detect clients that lost power: they never close their streams.
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.max_concurrent_streams", STREAMS_MAX),
    ("grpc.max_receive_message_length", REQUEST_BYTES_MAX),
    # Keep the flow-control window of a call small until its handler reads the request.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.per_message_decompression", 0),
    # Newer releases of gRPC cancel calls at random if more than 1,000 wait for Python to accept them.
    ("grpc.server.max_pending_requests", 10_000),
    ("grpc.server.max_pending_requests_hard_limit", 10_000),
    # No service of ours shows these counters, which each call would update.
    ("grpc.enable_channelz", 0),
)


class ApiServer:
    """The API in this process. Serves during its `async with` block."""

    def __init__(self, runner: CommandRunner, daemon_socket: str, path: Path) -> None:
        self._path = path
        self.authenticator = Authenticator(daemon_socket)
        self._runner = runner
        self._methods = Methods(daemon_socket, runner, self.authenticator, path.with_name(REQUEST_JOURNAL))
        self._server: grpc.aio.Server | None = None

    async def __aenter__(self) -> ApiServer:
        self._server = grpc.aio.server(options=_OPTIONS)
        self._server.add_generic_rpc_handlers(
            (*self._methods.handlers(), *standard_handlers(self._has_daemon, self.authenticator.has_quorum))
        )
        # Create the socket with mode 0600, so that it is never open to other users.
        old_umask = os.umask(0o177)
        try:
            self._path.unlink(missing_ok=True)
            self._path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
            self._server.add_insecure_port(f"unix:{self._path}")
            await self._server.start()
        except (OSError, RuntimeError) as error:
            raise HostError(f"cannot listen on '{self._path}': {error}") from error
        finally:
            os.umask(old_umask)
        return self

    async def __aexit__(self, *_error: object) -> None:
        self.authenticator.refusals.flush()
        assert self._server is not None
        await self._server.stop(_GRACE_S)
        await self._methods.finish(_CHANGES_GRACE_S)
        self._path.unlink(missing_ok=True)

    async def serve_network(
        self, endpoints: Sequence[tuple[str, int]], page: Path, site_certificate: SiteCertificate | None
    ) -> None:
        """Serve callers with credentials on the network, until cancelled. Raises HostError.

        endpoints: These are open whatever the cluster's setting says. page: The Unix socket of the web UI.
        """
        if not endpoints:
            await network_port.wait_until_wanted(self.authenticator)
        ca = await self._wait_for_ca()
        backends = {b"h2": str(self._path), b"http/1.1": str(page)}
        names = await asyncio.to_thread(host_names)
        with closing(TlsProxy(ca, backends, self.authenticator, names, site_certificate)) as proxy:
            for host, port in endpoints:
                await proxy.listen(host, port)
                log.info("listening on %s port %d, with TLS 1.3", host, port)
            await network_port.follow_setting(self.authenticator, proxy)

    async def _has_daemon(self) -> bool:
        try:
            await self._runner.run(daemons.pid)
        except ClientError:
            return False
        return True

    async def _wait_for_ca(self) -> CertificateAuthority:
        last_logged = ""
        while True:
            try:
                return await self.authenticator.cluster_ca()
            except ClientError as error:
                if str(error) != last_logged:
                    last_logged = str(error)
                    log.warning("not listening on the network yet: %s", last_logged)
            await asyncio.sleep(_RETRY_S)


def parse_listen_address(text: str) -> tuple[str, int]:
    """`ADDRESS`, `ADDRESS:PORT` or `[ADDRESS]:PORT`. Raises ArgumentTypeError."""
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        port = rest.removeprefix(":")
    elif text.count(":") == 1:
        host, _, port = text.partition(":")
    else:
        host, port = text, ""
    if not host or (port and not (port.isdecimal() and 0 < int(port) < 65536)):
        raise argparse.ArgumentTypeError(f"'{text}' is not ADDRESS or ADDRESS:PORT")
    return host, int(port or PORT)


def main(argv: Sequence[str] | None = None) -> int:
    """Serve until SIGINT or SIGTERM."""
    args = _parser().parse_args(argv)
    if args.key and not args.certificate:
        _parser().error("--key needs --certificate")
    paths = Paths.from_environment(os.environ)
    # This process starts others only to run programs, so gRPC need not prepare for a fork.
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    # libtdb forks once, to test its mutexes. Debian's gRPC 1.51 can hang in a fork once it has threads.
    robust_mutexes_supported()
    _configure_logging(Path(args.audit_log) if args.audit_log else None)
    with suppress(OSError):  # Binding the socket reports the error.
        paths.run.mkdir(mode=0o755, parents=True, exist_ok=True)
    try:
        asyncio.run(_serve(args, str(args.socket or paths.socket), paths.run))
    except CtdbpyError as error:
        sys.stderr.write(f"ctdbpy-api: {error}\n")
        return 1
    return 0


async def _serve(args: argparse.Namespace, daemon_socket: str, run_dir: Path) -> None:
    certificate = (
        SiteCertificate(args.certificate, args.key or args.certificate) if args.certificate else None
    )
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with AsyncExitStack() as stack:
        # This comes first: it fails if another API runs here, whose gRPC socket would otherwise be replaced.
        listener = ListeningSocket.listen(run_dir / PAGE_SOCKET)
        stack.callback(listener.close)
        runner = await stack.enter_async_context(CommandRunner(daemon_socket))
        server = await stack.enter_async_context(ApiServer(runner, daemon_socket, run_dir / SOCKET))
        page = await stack.enter_async_context(
            WebServer(runner, link_validator(run_dir), authenticator=server.authenticator)
        )
        await page.listen(listener.socket)
        await until_one_ends(
            server.serve_network(args.listen or (), run_dir / PAGE_SOCKET, certificate), stop.wait()
        )


class _EscapingFormatter(logging.Formatter):
    """Escapes control characters, because log lines quote what callers have sent."""

    def formatMessage(self, record: logging.LogRecord) -> str:
        return printable(super().formatMessage(record))


def _configure_logging(audit_log: Path | None) -> None:
    journal = logging.StreamHandler()
    journal.setFormatter(_EscapingFormatter("%(levelname)s: %(message)s"))
    logging.basicConfig(level=logging.INFO, handlers=[journal])
    if audit_log is None:
        return
    try:
        # It follows logrotate to a new file.
        handler = WatchedFileHandler(audit_log, encoding="utf-8")
    except OSError as error:
        log.warning("changes are only in the journal: cannot write '%s': %s", audit_log, error.strerror)
        return
    handler.setFormatter(_EscapingFormatter("%(asctime)s %(message)s"))
    logging.getLogger("ctdbpy.api.audit").addHandler(handler)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="ctdbpy-api", description="The gRPC API and the web UI of this cluster, on this node."
    )
    parser.add_argument(
        "--listen",
        action="append",
        type=parse_listen_address,
        metavar="ADDRESS[:PORT]",
        help=f"also serve on the network, with TLS 1.3 for callers with credentials (port: {PORT})",
    )
    parser.add_argument(
        "--certificate", type=Path, metavar="FILE", help="your own certificate chain for browsers, in PEM"
    )
    parser.add_argument("--key", type=Path, metavar="FILE", help="its key, unless that is in the same file")
    parser.add_argument(
        "--audit-log",
        default=AUDIT_LOG,
        metavar="FILE",
        help="the audit log of changes (default: %(default)s)",
    )
    parser.add_argument(
        "--socket", help="the daemon's socket (default: CTDB_SOCKET, or /run/ctdb/ctdbd.socket)"
    )
    return parser


if __name__ == "__main__":
    sys.exit(main())
