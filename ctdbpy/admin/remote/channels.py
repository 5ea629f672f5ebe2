# SPDX-License-Identifier: GPL-3.0-or-later
"""gRPC channel settings for API clients, and the translation of gRPC errors."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

import grpc

from ctdbpy.admin.remote.credentials import Credentials
from ctdbpy.admin.remote.messages import message_class
from ctdbpy.errors import ClientError

PORT: Final = 4380
#: Certificates of all nodes have this name. So a node may be reached by any address.
SERVER_NAME: Final = "ctdbpy-api"
#: For health checks: SERVING unless the node is cut off from the quorum.
QUORUM_SERVICE: Final = "ctdbpy.quorum"
PROBLEM_KEY: Final = "ctdbpy-problem-bin"

#: A lost node is detected after the sum of these two times, even on an idle channel.
KEEPALIVE_MS: Final = 2_000
KEEPALIVE_TIMEOUT_MS: Final = 1_000

#: If a host is not ready within this time, the client tries the next one.
READY_TIMEOUT_S: Final = 2.0

#: Attempts for a mutating request, all to the same host, if the connection is lost.
CHANGE_ATTEMPTS: Final = 3
#: The key in an event stream's initial metadata that holds its start position.
POSITION_KEY: Final = "ctdbpy-position"

CHANNEL_OPTIONS: Final[Sequence[tuple[str, Any]]] = (
    ("grpc.keepalive_time_ms", KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", KEEPALIVE_TIMEOUT_MS),
    # The same for newer releases of gRPC.
    ("grpc.http2.ping_timeout_ms", KEEPALIVE_TIMEOUT_MS),
    # Without these two, gRPC waits for minutes between its pings.
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.min_sent_ping_interval_without_data_ms", KEEPALIVE_MS),
    ("grpc.initial_reconnect_backoff_ms", 200),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    ("grpc.max_receive_message_length", 64 << 20),
    ("grpc.enable_http_proxy", 0),
)


class ApiError(ClientError):
    """An API call failed.

    `code` is machine-readable (see `Problem` in answers.proto). `reason` is the cause, `repair` the fix.
    """

    def __init__(self, code: str, reason: str, repair: str = "") -> None:
        super().__init__(f"{reason}; {repair}" if repair else reason)
        self.code = code
        self.reason = reason
        self.repair = repair


def grpc_target(host: str) -> str:
    """The address for gRPC: `HOST`, `HOST:PORT`, `[2001:db8::1]:PORT` or `unix:PATH`."""
    if host.startswith("unix:"):
        return host
    if host.count(":") > 1 and not host.startswith("["):
        host = f"[{host}]"
    has_port = host.rpartition(":")[2].isdecimal() and not host.endswith("]") and ":" in host
    return host if has_port else f"{host}:{PORT}"


def tls_settings(credentials: Credentials) -> tuple[grpc.ChannelCredentials, Sequence[tuple[str, Any]]]:
    """The credentials and options for a TLS channel."""
    tls = grpc.ssl_channel_credentials(
        credentials.authority.encode(),
        credentials.key.encode() or None,
        credentials.certificate.encode() or None,
    )
    return tls, (*CHANNEL_OPTIONS, ("grpc.ssl_target_name_override", SERVER_NAME))


def auth_metadata(credentials: Credentials | None) -> tuple[tuple[str, str], ...]:
    """The authorization metadata for each request."""
    if credentials is None or not credentials.token:
        return ()
    return (("authorization", f"Bearer {credentials.token}"),)


def start_position(initial: Iterable[tuple[str, str | bytes]] | None) -> str:
    """The position at which a stream of events begins; "" from an older release."""
    return next((str(value) for key, value in initial or () if key == POSITION_KEY), "")


def to_api_error(error: grpc.RpcError, host: str) -> ClientError:
    """Convert a gRPC error to an ApiError with the server's reason and fix."""
    assert isinstance(error, grpc.Call | grpc.aio.AioRpcError)
    for key, value in error.trailing_metadata() or ():
        if key == PROBLEM_KEY:
            problem: Any = message_class("Problem").FromString(
                value if isinstance(value, bytes) else value.encode()
            )
            return ApiError(problem.code, problem.reason, problem.repair)
    match error.code():
        case grpc.StatusCode.UNAVAILABLE:
            return unreachable_error([host], str(error.details()))
        case grpc.StatusCode.DEADLINE_EXCEEDED:
            return ApiError("time_up", f"cannot get an answer from the API at {host}: time is up")
        case code:
            return ApiError(str(code.name).lower(), f"cannot ask the API at {host}: {error.details()}")


def unreachable_error(hosts: Sequence[str], why: str = "no answer") -> ApiError:
    """The error if no host answers."""
    return ApiError(
        "unreachable",
        f"cannot reach the API at {', '.join(hosts)}: {why}",
        "see whether ctdbpy-api runs there and listens on the network, and whether the credentials are for "
        "this cluster",
    )
