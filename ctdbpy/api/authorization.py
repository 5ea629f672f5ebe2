# SPDX-License-Identifier: GPL-3.0-or-later
"""Authenticates API callers and checks their roles.

On the Unix socket the caller is root. A remote caller presents a certificate or token from `ctdbctl api
grant`. Logins are cached for `LOGIN_CACHE_S`, so a revocation takes effect quickly. A node that may have
missed a revocation allows only the role `view`.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.logins.issuer import get_or_create_ca, hash_token
from ctdbpy.admin.logins.logouts import Logout, Logouts, parse_logouts, store_logouts
from ctdbpy.admin.logins.replica import Replica, update_replica
from ctdbpy.admin.remote.channels import READY_TIMEOUT_S
from ctdbpy.api.admission import Peer
from ctdbpy.api.audit import RefusalLog, audit
from ctdbpy.client.connection import Connection, NoDaemon
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.tasks import spawn
from ctdbpy.errors import ClientError, CtdbpyError
from ctdbpy.servers.api.records import (
    CertificateAuthority,
    Login,
    SharedCertificate,
    parse_ca,
    parse_logins,
    parse_shared_certificate,
)

log = logging.getLogger("ctdbpy.api")

LOGIN_CACHE_S: Final = 1.0
#: Unknown credentials may be new, so they trigger a reload of the logins after this delay.
_RELOAD_DELAY_S: Final = 0.1
#: Logins keep their roles for this long after they were last known to be current. That bridges an election.
_STALE_S: Final = 10.0
#: A caller waits this long for a reload, and is then checked against the cached logins.
_RELOAD_WAIT_S: Final = 5.0
_DAEMON_TIMEOUT_S: Final = 10.0
#: A browser waits this long for the commit of its logout, which is retried at this interval.
_LOGOUT_WAIT_S: Final = 5.0


class Unauthenticated(ClientError):
    """The caller has no valid credentials. The text says nothing about the cluster."""


class PermissionDenied(ClientError):
    """The caller's role does not allow what it asks for."""


class StaleLogins(ClientError):
    """The caller's login may have been revoked without this node's knowledge."""


@dataclass(frozen=True, slots=True)
class Caller:
    """A caller with valid credentials."""

    name: str
    role: Role
    address: str
    front_end: str = "the API"

    def __str__(self) -> str:
        return f"{self.name} ({self.role.name.lower()}) at {self.address}"


ROOT: Final = Caller("root", Role.ADMINISTER, "this node")


class Authenticator:
    """Maps connections to callers. The TLS proxy registers remote clients in `peers`, by socket name."""

    def __init__(self, daemon_socket: str) -> None:
        self.peers: dict[str, Peer] = {}
        self.refusals = RefusalLog()
        self._socket = daemon_socket
        # A thread of its own, so that authentication never queues behind queries.
        self._thread = ThreadPoolExecutor(1, "logins")
        self._replica = Replica()
        #: By certificate serial or token hash.
        self._logins: Mapping[str, Login] = {}
        self._revoked_names: dict[str, str] = {}
        self._reloading: asyncio.Task[None] | None = None
        #: When the last finished reload began, and the last one that found the logins current.
        self._loaded_s = self._current_s = float("-inf")
        #: When the last reload without an error began.
        self._answered_s = float("-inf")
        self._last_error = ""
        self._logouts = Logouts()
        #: The logouts of this node that are not committed yet.
        self._unstored = Logouts()
        self._storing: asyncio.Task[None] | None = None

    async def authorize(
        self, peer: str, metadata: Callable[[], Iterable[tuple[str, object]] | None], role: Role, what: str
    ) -> Caller:
        """Identify a gRPC caller, and check its role. Raises ClientError."""
        # Only an unnamed socket is local. If gRPC changes its peer format, this check fails closed.
        if peer == "unix:":
            return ROOT
        client = self.peers.get(peer.removeprefix("unix-abstract:"))
        if client is None:
            raise Unauthenticated("cannot tell who calls: the connection has just ended")
        scheme, _, token = str(dict(metadata() or ()).get("authorization", "")).partition(" ")
        if scheme.lower() == "bearer" and token:
            caller = await self.authenticate(hash_token(token.strip()), "token", client.address)
        elif client.verify_error:
            why = f"cannot accept your certificate: {client.verify_error}"
            raise self._refuse(client.serial, client.address, why)
        elif client.serial:
            caller = await self.authenticate(client.serial, "certificate", client.address)
        else:
            why = "cannot answer without credentials: send a certificate or a token"
            raise self._refuse("", client.address, why)
        client.trust()
        if caller.role < role:
            self.refusals.add(f"{caller}: {what}: refused")
            raise PermissionDenied(
                f"cannot do {what}: it needs the role '{role.name.lower()}', and yours is "
                f"'{caller.role.name.lower()}'"
            )
        if role > Role.VIEW:
            self.require_current(caller, what)
        return caller

    async def authenticate(self, login_id: str, kind: str, address: str) -> Caller:
        """Look up the login for a certificate serial or token hash. Raises Unauthenticated, NoDaemon."""
        await self.refresh()
        if login_id not in self._logins:
            # It may have been added just now. The wait also slows down a caller that guesses tokens.
            await asyncio.sleep(_RELOAD_DELAY_S)
            await self.refresh(_RELOAD_DELAY_S)
        if self._last_error and not self._replica.records:
            # The caller is not identified yet, so the error gives no details.
            raise NoDaemon("cannot check credentials on this node now; ask another one, or try again")
        login = self._logins.get(login_id)
        if login is None or login.kind != kind:
            why = "it was revoked, or is of another cluster"
            if not self._replica.is_current:
                why += ", or has not reached this node yet"
        elif login.is_over:
            why = f"it has expired at {login.ends_at}"
        else:
            return Caller(login.name, Role[login.role.upper()], address)
        raise self._refuse(login_id, address, f"cannot accept your {kind}: {why}")

    def require_current(self, caller: Caller, what: str) -> None:
        """Raise StaleLogins if this node may have missed a revocation, or NoDaemon."""
        if time.monotonic() - self._current_s > _STALE_S:
            self.refusals.add(f"{caller}: {what}: refused: this node's grants may be stale")
            if self._last_error:
                raise NoDaemon(self._last_error)
            raise StaleLogins(
                f"cannot do {what}: this node cannot confirm your grant with a quorum, so it allows only "
                "viewing; ask another node, or run ctdbctl as root on this one"
            )

    def is_valid(self, login_id: str) -> bool:
        """Whether the cached login is still valid. Refreshes the cache in the background."""
        if time.monotonic() - self._loaded_s >= LOGIN_CACHE_S:
            self._start_reload()
        login = self._logins.get(login_id)
        return login is not None and not login.is_over

    def _refuse(self, login_id: str, address: str, why: str) -> Unauthenticated:
        login = self._logins.get(login_id)
        name = login.name if login else self._revoked_names.get(login_id, "unknown caller")
        self.refusals.add(f"{name} at {address}: refused: {why}")
        return Unauthenticated(why)

    # -- logouts --------------------------------------------------------------------------------------

    def is_logged_out(self, logout: Logout) -> bool:
        """Whether the cached records have this logout."""
        return logout in self._logouts

    async def log_out(self, logout: Logout) -> bool:
        """Tell all nodes of a logout. Returns False if that cannot be committed now; it is then retried."""
        self._unstored = self._unstored.adding([logout], time.time())
        if self._storing is None or self._storing.done():
            self._storing = spawn("logouts", self._store_logouts())
        done, _pending = await asyncio.wait([self._storing], timeout=_LOGOUT_WAIT_S)
        return bool(done)

    async def _store_logouts(self) -> None:
        def store(logouts: Logouts) -> None:
            with Connection(self._socket, timeout_s=_DAEMON_TIMEOUT_S) as connection:
                store_logouts(Cluster(connection), logouts, time.time())

        has_warned = False
        while logouts := self._unstored.adding((), time.time()):
            try:
                # In the same thread as reloads, for the reason in `cluster_ca`.
                await asyncio.get_running_loop().run_in_executor(self._thread, store, logouts)
            except CtdbpyError as error:
                if not has_warned:
                    log.warning("cannot tell the other nodes of a logout, retrying: %s", error)
                has_warned = True
                await asyncio.sleep(_LOGOUT_WAIT_S)
            else:
                self._unstored = Logouts(set(self._unstored) - set(logouts))

    # -- the replica ----------------------------------------------------------------------------------

    @property
    def replica(self) -> Replica:
        return self._replica

    @property
    def unanswered_s(self) -> float:
        """For how long the replica could not be reloaded."""
        return time.monotonic() - self._answered_s

    async def has_quorum(self) -> bool:
        """True if this node is in touch with the part of the cluster that may serve."""
        try:
            # Answer before a client's probe times out, or it would take this API for dead.
            async with asyncio.timeout(READY_TIMEOUT_S / 2):
                await self.refresh(_RELOAD_DELAY_S)
        except TimeoutError:
            return time.monotonic() - self._current_s < _STALE_S and self._replica.is_current
        return self._replica.is_current

    async def cluster_ca(self) -> CertificateAuthority:
        """The cluster's CA. Only its creation needs a serving cluster. Raises ClientError."""

        def create() -> CertificateAuthority:
            with Connection(self._socket, timeout_s=_DAEMON_TIMEOUT_S) as connection:
                return get_or_create_ca(Cluster(connection))

        await self.refresh()
        # In the same thread as reloads: closing the file there would release the transaction's locks.
        loop = asyncio.get_running_loop()
        if (ca := parse_ca(self._replica.records)) is not None:
            return ca
        created = await loop.run_in_executor(self._thread, create)
        await self.refresh(0)
        return created

    def browser_ca(self) -> CertificateAuthority | None:
        return parse_ca(self._replica.records, for_browsers=True)

    def shared_certificate(self) -> SharedCertificate | None:
        return parse_shared_certificate(self._replica.records)

    def session_secret(self) -> bytes | None:
        """The secret with which all nodes sign the sessions of browsers. It derives from the cluster's CA."""
        try:
            ca = parse_ca(self._replica.records)
        except (ValueError, TypeError):  # Root's links have to work with a damaged record, too.
            return None
        return hmac.digest(ca.key.encode(), b"web UI sessions", "sha256") if ca else None

    async def refresh(self, max_age_s: float = LOGIN_CACHE_S) -> None:
        """Reload the logins if they are older than this. Concurrent callers share one reload."""
        oldest_s = time.monotonic() - max_age_s
        if self._loaded_s < oldest_s:
            with suppress(TimeoutError):
                async with asyncio.timeout(_RELOAD_WAIT_S):
                    while self._loaded_s < oldest_s:
                        await asyncio.shield(self._start_reload())

    def _start_reload(self) -> asyncio.Task[None]:
        if self._reloading is None or self._reloading.done():
            self._reloading = spawn("logins", self._reload())
        return self._reloading

    async def _reload(self) -> None:
        def read() -> Replica:
            with Connection(self._socket, timeout_s=_DAEMON_TIMEOUT_S) as connection:
                return update_replica(connection, self._replica)

        started_s = time.monotonic()
        try:
            replica = await asyncio.get_running_loop().run_in_executor(self._thread, read)
            logins: Mapping[str, Login] = {each.mark: each for each in parse_logins(replica.records)}
            self._answered_s, self._last_error = started_s, ""
        except (CtdbpyError, ValueError, TypeError) as error:  # The last two: a damaged record.
            if str(error) != self._last_error:
                log.warning("cannot reload the grants: %s", error)
            replica, logins, self._last_error = Replica(self._replica.records), self._logins, str(error)
        if self._replica.records:
            self._audit_changes(logins)
        if replica.records is not self._replica.records:
            self._logouts = parse_logouts(replica.records)
        self._replica, self._logins, self._loaded_s = replica, logins, started_s
        if replica.is_current:
            self._current_s = started_s

    def _audit_changes(self, logins: Mapping[str, Login]) -> None:
        for mark, each in logins.items():
            if mark not in self._logins:
                audit.info(
                    "new grant: %s (%s), a %s, until %s", each.name, each.role, each.kind, each.ends_at
                )
        for mark, each in self._logins.items():
            if mark not in logins:
                self._revoked_names[mark] = each.name
                audit.info("revoked grant: %s (%s), made at %s", each.name, each.role, each.made_at)
