# SPDX-License-Identifier: GPL-3.0-or-later
"""Subscribes a cache to the changes of an exported directory, and reconnects after any error.

Source: docs/reference/changes.md.
"""

from __future__ import annotations

import itertools
import os
import threading
import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import grpc

from ctdbpy.admin.remote import channels
from ctdbpy.admin.remote.clocks import RemoteClock
from ctdbpy.admin.remote.credentials import Credentials, credentials_for
from ctdbpy.admin.remote.messages import PACKAGE, message_class, new_message
from ctdbpy.errors import ClientError

_RETRY_S: Final = 0.5
_CHECK_S: Final = 0.25


@dataclass(frozen=True, slots=True)
class Notice:
    """What has changed, and how far a cache may rely on the stream.

    Attributes:
        inodes: Files whose content or attributes have changed, and directories whose entries have changed.
        has_gap: Earlier changes may be missing. The stream covers only data that is fetched from now on.
        is_complete: All changes between the last gap and `as_of_s` were reported. If not, see `reason`.
        as_of_s: A value of this host's `time.monotonic()`.
        root: The inode of the directory, 0 if unknown.
    """

    inodes: tuple[int, ...] = ()
    has_gap: bool = True
    is_complete: bool = False
    as_of_s: float = 0.0
    reason: str = ""
    root: int = 0


class Follower:
    """Iterate over it for notices, at least two a second while a node answers. Errors arrive as notices, too.

    hosts, credentials: As for `Client`; the role `view` is enough. path: The directory on the nodes.
    silence_s: Fail over to the next host if one is silent, or cut off from its cluster, for this long.

    Raises ClientError if the credentials cannot be read.
    """

    def __init__(
        self,
        hosts: Sequence[str],
        path: str,
        *,
        credentials: str | os.PathLike[str] | Credentials | None = None,
        silence_s: float = 5.0,
    ) -> None:
        assert hosts, "give at least one host"
        self._hosts = (hosts,) if isinstance(hosts, str) else tuple(hosts)
        self._request = new_message("ChangesFollowRequest", path=path)
        self._credentials_source = credentials
        self._credentials = credentials_for(self._hosts, credentials)
        self._silence_s = silence_s
        self._closed = threading.Event()
        #: When the wait for the server began. Infinity while the caller processes a notice.
        self._waiting_since_s = float("inf")

    def close(self) -> None:
        """End the iteration. Any thread may call this."""
        self._closed.set()

    def __iter__(self) -> Generator[Notice, None, None]:
        for host in itertools.cycle(self._hosts):
            try:
                with self._connect(host) as channel:
                    yield from self._follow(channel)
            except grpc.RpcError as error:
                if not self._closed.is_set():
                    is_silent = error.code() is grpc.StatusCode.CANCELLED
                    yield Notice(
                        reason=str(
                            channels.unreachable_error([host])
                            if is_silent
                            else channels.to_api_error(error, host)
                        )
                    )
            if self._closed.wait(_RETRY_S):
                return
            # A cache runs for longer than a login lasts, so the file may have been replaced.
            with suppress(ClientError):
                self._credentials = credentials_for(self._hosts, self._credentials_source)

    def _connect(self, host: str) -> grpc.Channel:
        if self._credentials is None or host.startswith("unix:"):
            return grpc.insecure_channel(
                channels.grpc_target(host), _without_keepalive(channels.CHANNEL_OPTIONS)
            )
        encrypted, options = channels.tls_settings(self._credentials)
        return grpc.secure_channel(channels.grpc_target(host), encrypted, _without_keepalive(options))

    def _follow(self, channel: grpc.Channel) -> Iterator[Notice]:
        last_good_s = self._waiting_since_s = time.monotonic()
        # The server's clock begins with our request. Counting from here errs on the safe side.
        clock = RemoteClock(0.0, last_good_s)
        call: Any = channel.unary_stream(
            f"/{PACKAGE}.Changes/Follow",
            request_serializer=type(self._request).SerializeToString,
            response_deserializer=message_class("Notice").FromString,
        )(self._request, metadata=channels.auth_metadata(self._credentials))
        ended = threading.Event()
        threading.Thread(
            target=self._cancel_if_idle, args=(call, ended), name="follower", daemon=True
        ).start()
        try:
            for message in call:
                now_s, self._waiting_since_s = time.monotonic(), float("inf")
                sent_s = clock.here_s(message.sent_s, now_s)
                as_of_s = sent_s - message.age_s if message.is_complete else 0.0
                yield Notice(
                    tuple(message.inodes),
                    message.has_gap,
                    message.is_complete,
                    as_of_s,
                    message.reason,
                    message.root,
                )
                self._waiting_since_s = time.monotonic()
                if not message.ask_elsewhere:
                    last_good_s = now_s
                elif len(self._hosts) > 1 and now_s - last_good_s > self._silence_s:
                    return
        finally:
            ended.set()
            call.cancel()

    def _cancel_if_idle(self, call: Any, ended: threading.Event) -> None:
        """Cancel the call when the follower is closed, or the server is silent."""
        while not ended.wait(_CHECK_S):
            if self._closed.is_set() or time.monotonic() - self._waiting_since_s > self._silence_s:
                call.cancel()
                return


def _without_keepalive(options: Sequence[tuple[str, Any]]) -> list[tuple[str, Any]]:
    """Remove the keepalive options: on a busy WAN link, their short timeout would abort healthy streams."""
    kept = [each for each in options if "keepalive" not in each[0] and "ping" not in each[0]]
    return [*kept, ("grpc.use_local_subchannel_pool", 1)]
