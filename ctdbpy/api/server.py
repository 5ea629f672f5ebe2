# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbpy-api`: the gRPC API and the web UI of this node's cluster, an ordinary client of the daemon.

Both listen on Unix sockets for root. On the network they listen only if `--listen` names an address, and then
with TLS 1.3 for callers with credentials. docs/api.md explains how to use the API.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from logging.handlers import WatchedFileHandler
from pathlib import Path
from typing import Final

import grpc

from ctdbpy.admin.access.grants import Authority, authority, mark_of
from ctdbpy.admin.access.login_links import PAGE_SOCKET
from ctdbpy.admin.commands import daemons
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.remote.targets import PORT
from ctdbpy.api.authorization import Callers
from ctdbpy.api.grpc.methods import Methods
from ctdbpy.api.grpc.standard_services import standard_handlers
from ctdbpy.api.operations import Operations
from ctdbpy.api.tls_proxy import Door, host_names
from ctdbpy.api.web.server import Check, PageServer, link_check
from ctdbpy.api.web.sessions import Grant
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.tasks import until_one_ends
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError, CtdbpyError, HostError
from ctdbpy.host.unix_socket import ListeningSocket
from ctdbpy.store.tdb import robust_mutexes_supported

log = logging.getLogger("ctdbpy.api")

#: The Unix socket, beside the daemon's.
SOCKET: Final = "api.socket"
#: The journal of request ids.
ORDERS: Final = "api-orders"
AUDIT_LOG: Final = "/var/log/ctdb/api-audit.log"
#: Grace period for running calls at shutdown.
_GRACE_S: Final = 2.0
#: Grace period for running changes, such as a drain. systemd kills the process after 90 s.
_CHANGES_S: Final = 75.0
_RETRY_S: Final = 1.0

_OPTIONS: Final = (
    # The shortest allowed interval of keepalive pings.
    ("grpc.http2.min_ping_interval_without_data_ms", 1_000),
    ("grpc.keepalive_permit_without_calls", 1),
    # Detect clients that lost power: they never close their streams.
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.max_concurrent_streams", 200),
    ("grpc.max_receive_message_length", 16 << 20),
    # No service of ours shows these counters, which each call would update.
    ("grpc.enable_channelz", 0),
)


class Server:
    """The API in this process. Serves during its `async with` block."""

    def __init__(self, operations: Operations, daemon_socket: str, path: Path) -> None:
        self._path = path
        self.callers = Callers(operations)
        self._operations = operations
        self._methods = Methods(daemon_socket, operations, self.callers, path.with_name(ORDERS))
        self._server: grpc.aio.Server | None = None
        self._doors: list[Door] = []

    async def __aenter__(self) -> Server:
        self._server = grpc.aio.server(options=_OPTIONS)
        self._server.add_generic_rpc_handlers(
            (*self._methods.handlers(), *standard_handlers(self._has_daemon))
        )
        # Create the socket with mode 0600, so that it is never open to other users.
        before = os.umask(0o177)
        try:
            with suppress(FileNotFoundError):
                self._path.unlink()
            self._path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
            self._server.add_insecure_port(f"unix:{self._path}")
            await self._server.start()
        except (OSError, RuntimeError) as error:
            raise HostError(f"cannot listen on '{self._path}': {error}") from error
        finally:
            os.umask(before)
        return self

    async def __aexit__(self, *_error: object) -> None:
        for door in self._doors:
            door.close()
        assert self._server is not None
        await self._server.stop(_GRACE_S)
        await self._methods.finish(_CHANGES_S)
        with suppress(FileNotFoundError):
            self._path.unlink()

    async def listen(self, host: str, port: int, page: Path) -> None:
        """Serve callers with credentials on the network, too. Waits for the cluster. Raises HostError.

        page: The Unix socket of the web UI, for browsers.
        """
        signer = await self._authority()
        backends = {b"h2": str(self._path), b"http/1.1": str(page)}
        door = Door(signer, backends, self.callers.visitors, await asyncio.to_thread(host_names))
        await door.listen(host, port)
        self._doors.append(door)
        log.info("listening on %s port %d, with TLS 1.3", host, port)

    async def _has_daemon(self) -> bool:
        try:
            await self._operations.run(daemons.pid)
        except ClientError:
            return False
        return True

    async def _authority(self) -> Authority:
        told = ""
        while True:
            try:
                return (await self._operations.run(_read_authority)).authority
            except ClientError as error:
                if str(error) != told:
                    told = str(error)
                    log.warning("not listening on the network yet: %s", told)
            await asyncio.sleep(_RETRY_S)


@dataclass(frozen=True, slots=True)
class _Signer(Answer):
    """Wraps the CA as an answer, for `CommandRunner.run`."""

    authority: Authority


def _read_authority(cluster: Cluster) -> _Signer:
    return _Signer(authority(cluster))


def address_and_port(text: str) -> tuple[str, int]:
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
    given = _parser().parse_args(argv)
    paths = Paths.from_environment(os.environ)
    # This process starts others only to run programs, so gRPC need not prepare for a fork.
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    # libtdb forks once, to test its mutexes. Debian's gRPC 1.51 can hang in a fork once it has threads.
    robust_mutexes_supported()
    _begin_logs(Path(given.audit_log) if given.audit_log else None)
    with suppress(OSError):  # Binding the socket reports the error.
        paths.run.mkdir(mode=0o755, parents=True, exist_ok=True)
    try:
        asyncio.run(_serve(given, str(given.socket or paths.socket), paths.run))
    except CtdbpyError as error:
        sys.stderr.write(f"ctdbpy-api: {error}\n")
        return 1
    return 0


async def _serve(given: argparse.Namespace, daemon_socket: str, run: Path) -> None:
    end = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, end.set)
    async with AsyncExitStack() as stack:
        # This comes first: it fails if another API runs here, whose gRPC socket would otherwise be replaced.
        listener = ListeningSocket.listen(run / PAGE_SOCKET)
        stack.callback(listener.close)
        operations = await stack.enter_async_context(Operations(daemon_socket))
        server = await stack.enter_async_context(Server(operations, daemon_socket, run / SOCKET))
        page = await stack.enter_async_context(PageServer(operations, _browsers(run, server.callers)))
        await page.listen(listener.socket)
        await until_one_ends(_listen(server, given.listen or (), run / PAGE_SOCKET), _ended(end))


async def _listen(server: Server, places: Iterable[tuple[str, int]], page: Path) -> None:
    for host, port in places:
        await server.listen(host, port, page)
    await asyncio.Event().wait()


async def _ended(end: asyncio.Event) -> None:
    await end.wait()


def _browsers(run: Path, callers: Callers) -> Check:
    """Accept login links from `ctdbctl page`, and tokens from `ctdbctl api grant`."""
    by_link = link_check(run)

    async def check(token: str) -> tuple[Grant, Callable[[], bool]] | None:
        if (found := await by_link(token)) is not None:
            return found
        mark = mark_of(token)
        try:
            caller = await callers.admit(mark, "token", "a browser")
        except ClientError:
            return None
        return Grant(caller.name, caller.role), lambda: callers.stands(mark)

    return check


def _begin_logs(audit_log: Path | None) -> None:
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    if audit_log is None:
        return
    try:
        # It follows logrotate to a new file.
        handler = WatchedFileHandler(audit_log, encoding="utf-8")
    except OSError as error:
        log.warning("changes are only in the journal: cannot write '%s': %s", audit_log, error.strerror)
        return
    handler.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
    logging.getLogger("ctdbpy.api.audit").addHandler(handler)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="ctdbpy-api", description="The gRPC API and the web UI of this cluster, on this node."
    )
    parser.add_argument(
        "--listen",
        action="append",
        type=address_and_port,
        metavar="ADDRESS[:PORT]",
        help=f"also serve on the network, with TLS 1.3 for callers with credentials (port: {PORT})",
    )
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
