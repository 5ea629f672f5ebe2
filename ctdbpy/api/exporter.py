# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbpy-exporter`: this node's metrics and probes over HTTP, on the loopback by default.

    /           a list of the endpoints; on the loopback also the health verdict
    /metrics    for Prometheus
    /live       200 if the daemon answers, else 503: it may be restarted
    /ready      200 if the node is a healthy member and no recovery runs, else 503: it gets no new clients

The exporter is an ordinary client of the daemon. The daemon works without it.
"""

from __future__ import annotations

import argparse
import ipaddress
import os
import socket
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final

from prometheus_client import CollectorRegistry
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest

from ctdbpy.admin.commands.cluster import judge
from ctdbpy.api.metrics import DaemonCollector, is_alive, is_ready
from ctdbpy.client.connection import Connection
from ctdbpy.client.names import node_names
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.paths import Paths
from ctdbpy.errors import CtdbpyError, HostError
from ctdbpy.wire.text import with_node_names

PORT: Final = 9385
_INDEX: Final = "Endpoints: /metrics, /live, /ready\nWeb UI: run 'ctdbctl page' on this node\n"
_TIMEOUT_S: Final = 5.0
#: A connection that sends nothing for this long is closed.
_REQUEST_TIMEOUT_S: Final = 10.0
#: Above this many connections without a request, the oldest is closed. The service is limited to 64 threads,
#: and Prometheus needs one.
IDLE_MAX: Final = 32


class ExporterServer(ThreadingHTTPServer):
    """One node's exporter."""

    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, address: str, port: int, daemon_socket: str, event_socket: str) -> None:
        self.daemon_socket = daemon_socket
        self.registry = CollectorRegistry(auto_describe=False)
        self.registry.register(DaemonCollector(daemon_socket, event_socket, timeout_s=_TIMEOUT_S))
        self._lock = threading.Lock()
        #: Connections that have not sent a request yet, the oldest first.
        self._idle: dict[object, None] = {}
        # The verdict may quote the output of event scripts, which is only for users of this host.
        self.is_loopback = ipaddress.ip_address(address).is_loopback
        if ipaddress.ip_address(address).version == 6:
            self.address_family = socket.AF_INET6
        try:
            super().__init__((address, port), _Handler)
        except OSError as error:
            raise HostError(
                f"cannot listen on {address} port {port}: {error.strerror} (is another exporter running?)"
            ) from error

    def process_request(self, request: socket.socket | tuple[bytes, socket.socket], address: object) -> None:
        """Serve a connection in a thread of its own."""
        with self._lock:
            self._idle[request] = None
            oldest = next(iter(self._idle)) if len(self._idle) > IDLE_MAX else None
            self._idle.pop(oldest, None)
        if isinstance(oldest, socket.socket):
            with suppress(OSError):
                # Its thread closes it.
                oldest.shutdown(socket.SHUT_RDWR)
        super().process_request(request, address)

    def shutdown_request(self, request: socket.socket | tuple[bytes, socket.socket]) -> None:
        self.clear_idle(request)
        super().shutdown_request(request)

    def clear_idle(self, request: object) -> None:
        """Note that a connection has sent a request, or is closed."""
        with self._lock:
            self._idle.pop(request, None)


class _Handler(BaseHTTPRequestHandler):
    server: ExporterServer
    server_version = "ctdbpy-exporter"
    sys_version = ""
    timeout = _REQUEST_TIMEOUT_S

    def do_GET(self) -> None:
        self.server.clear_idle(self.connection)
        path = self.path.partition("?")[0]
        if path == "/" and self.server.is_loopback:
            self._respond_with_verdict()
        elif path == "/metrics":
            self._respond(200, generate_latest(self.server.registry), CONTENT_TYPE_LATEST)
        elif path == "/live":
            self._respond_to_probe(is_alive(self.server.daemon_socket, _TIMEOUT_S))
        elif path == "/ready":
            self._respond_to_probe(is_ready(self.server.daemon_socket, _TIMEOUT_S))
        else:
            self._respond(200 if path == "/" else 404, _INDEX.encode())

    def _respond_with_verdict(self) -> None:
        try:
            with Connection(self.server.daemon_socket, timeout_s=_TIMEOUT_S) as connection:
                verdict = judge(Cluster(connection))
                text = with_node_names(verdict.text, node_names(connection))
        except CtdbpyError as error:
            self._respond(503, f"{error}\n\n{_INDEX}".encode())
        else:
            self._respond(200, f"{text}\n\n{_INDEX}".encode())

    def _respond_to_probe(self, is_ok: bool) -> None:
        self._respond(200 if is_ok else 503, b"yes\n" if is_ok else b"no\n")

    def _respond(self, status: int, body: bytes, content_type: str = "text/plain; charset=utf-8") -> None:
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Requests are not logged: there is one every few seconds."""


def main(argv: Sequence[str] | None = None) -> int:
    """Serve until the process is terminated."""
    args = _parser().parse_args(argv)
    paths = Paths.from_environment(os.environ)
    try:
        server = ExporterServer(
            args.address, args.port, str(args.socket or paths.socket), str(paths.event_socket)
        )
    except HostError as error:
        sys.stderr.write(f"ctdbpy-exporter: {error}\n")
        return 1
    with server, suppress(KeyboardInterrupt):
        server.serve_forever()
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="ctdbpy-exporter", description="Metrics and probes of this node's daemon over HTTP."
    )
    parser.add_argument("--address", default="127.0.0.1", help="where to listen (default: %(default)s)")
    parser.add_argument("--port", type=int, default=PORT, help="(default: %(default)s)")
    parser.add_argument(
        "--socket", help="the daemon's socket (default: CTDB_SOCKET, or /run/ctdb/ctdbd.socket)"
    )
    return parser


if __name__ == "__main__":
    sys.exit(main())
