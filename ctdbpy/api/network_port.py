# SPDX-License-Identifier: GPL-3.0-or-later
"""Opens and closes this server's port as the cluster's setting says (`ctdbctl page --open` and `--close`)."""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from ctdbpy.admin.logins.replica import Replica
from ctdbpy.api.authorization import Authenticator
from ctdbpy.api.tls_proxy import Listener, TlsProxy
from ctdbpy.errors import HostError
from ctdbpy.servers.api.api_database import parse_port_setting

log = logging.getLogger("ctdbpy.api")

#: A node without a daemon, such as a deleted one, never learns of a close. It has nothing to show either.
NO_DAEMON_LIMIT_S: Final = 60.0
_POLL_S: Final = 2.0


def wanted_port(replica: Replica, unanswered_s: float, open_port: int) -> int:
    """The port to listen on, or 0. unanswered_s: for how long the replica could not be read.

    A replica that may have missed a close opens nothing. But a port that is open stays open in an outage,
    when the administrator needs the web UI most.
    """
    port = parse_port_setting(replica.records).port
    if unanswered_s > NO_DAEMON_LIMIT_S:
        return 0
    return port if replica.is_current or port == open_port else 0


async def wait_until_wanted(authenticator: Authenticator) -> None:
    """Return when the port is to be open."""
    # Poll, because the daemon does not report commits.
    while not await _read_wanted_port(authenticator, 0):  # noqa: ASYNC110
        await asyncio.sleep(_POLL_S)


async def follow_setting(authenticator: Authenticator, proxy: TlsProxy) -> None:
    """Follow the setting until cancelled. This also keeps the logins recent for the start of an outage."""
    listener: Listener | None = None
    open_port = 0
    last_logged = ""
    while True:
        port = await _read_wanted_port(authenticator, open_port)
        if listener is not None and port != open_port:
            proxy.stop_listening(listener)
            log.info("closed port %d, and its connections", open_port)
            listener, open_port = None, 0
        if listener is None and port:
            try:
                # On all addresses, because the public ones come and go.
                listener = await proxy.listen(None, port)
            except HostError as error:
                if str(error) != last_logged:
                    last_logged = str(error)
                    log.warning("%s; retrying", error)
            else:
                log.info("listening on all addresses, port %d, with TLS 1.3", port)
                open_port, last_logged = port, ""
        await asyncio.sleep(_POLL_S)


async def _read_wanted_port(authenticator: Authenticator, open_port: int) -> int:
    await authenticator.refresh()
    return wanted_port(authenticator.replica, authenticator.unanswered_s, open_port)
