# SPDX-License-Identifier: GPL-3.0-or-later
"""Authenticates API callers and checks their roles.

On the Unix socket the caller is root. A remote caller presents a certificate or token from `ctdbctl api
grant`. Grants are cached for `GRANT_CACHE_S`, so a revocation takes effect quickly. A node that may have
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
from ctdbpy.admin.logins.grants import get_or_create_ca, hash_token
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
    Grant,
    SharedCertificate,
    parse_ca,
    parse_grants,
    parse_shared_certificate,
)

log = logging.getLogger("ctdbpy.api")

GRANT_CACHE_S: Final = 1.0
#: Unknown credentials may be new, so they trigger a reload of the grants after this delay.
_RELOAD_DELAY_S: Final = 0.1
#: Grants keep their roles for this long after they were last known to be current. That bridges an election.
_STALE_S: Final = 10.0
#: A caller waits this long for a reload, and is then checked against the cached grants.
_RELOAD_WAIT_S: Final = 5.0
_DAEMON_TIMEOUT_S: Final = 10.0


class Unauthenticated(ClientError):
    """The caller has no valid credentials. The text says nothing about the cluster."""


class PermissionDenied(ClientError):
    """The caller's role does not allow what it asks for."""


class StaleGrants(ClientError):
    """The caller's grant may have been revoked without this node's knowledge."""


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
        self._thread = ThreadPoolExecutor(1, "grants")
        self._replica = Replica()
        #: By certificate serial or token hash.
        self._grants: Mapping[str, Grant] = {}
        self._revoked_names: dict[str, str] = {}
        self._reloading: asyncio.Task[None] | None = None
        #: When the last finished reload began, and the last one that found the grants current.
        self._loaded_s = self._current_s = float("-inf")
        #: When the last reload without an error began.
        self._answered_s = float("-inf")
        self._last_error = ""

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

    async def authenticate(self, grant_id: str, kind: str, address: str) -> Caller:
        """Look up the grant for a certificate serial or token hash. Raises Unauthenticated, NoDaemon."""
        await self.refresh()
        if grant_id not in self._grants:
            # It may have been granted just now. The wait also slows down a caller that guesses tokens.
            await asyncio.sleep(_RELOAD_DELAY_S)
            await self.refresh(_RELOAD_DELAY_S)
        if self._last_error and not self._replica.records:
            # The caller is not identified yet, so the error gives no details.
            raise NoDaemon("cannot check credentials on this node now; ask another one, or try again")
        grant = self._grants.get(grant_id)
        if grant is None or grant.kind != kind:
            why = "it was revoked, or is of another cluster"
            if not self._replica.is_current:
                why += ", or has not reached this node yet"
        elif grant.is_over:
            why = f"it has expired at {grant.ends_at}"
        else:
            return Caller(grant.name, Role[grant.role.upper()], address)
        raise self._refuse(grant_id, address, f"cannot accept your {kind}: {why}")

    def require_current(self, caller: Caller, what: str) -> None:
        """Raise StaleGrants if this node may have missed a revocation, or NoDaemon."""
        if time.monotonic() - self._current_s > _STALE_S:
            self.refusals.add(f"{caller}: {what}: refused: this node's grants may be stale")
            if self._last_error:
                raise NoDaemon(self._last_error)
            raise StaleGrants(
                f"cannot do {what}: this node cannot confirm your grant with a quorum, so it allows only "
                "viewing; ask another node, or run ctdbctl as root on this one"
            )

    def is_valid(self, grant_id: str) -> bool:
        """Whether the cached grant is still valid. Refreshes the cache in the background."""
        if time.monotonic() - self._loaded_s >= GRANT_CACHE_S:
            self._start_reload()
        grant = self._grants.get(grant_id)
        return grant is not None and not grant.is_over

    def _refuse(self, grant_id: str, address: str, why: str) -> Unauthenticated:
        grant = self._grants.get(grant_id)
        name = grant.name if grant else self._revoked_names.get(grant_id, "unknown caller")
        self.refusals.add(f"{name} at {address}: refused: {why}")
        return Unauthenticated(why)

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

    async def refresh(self, max_age_s: float = GRANT_CACHE_S) -> None:
        """Reload the grants if they are older than this. Concurrent callers share one reload."""
        oldest_s = time.monotonic() - max_age_s
        if self._loaded_s < oldest_s:
            with suppress(TimeoutError):
                async with asyncio.timeout(_RELOAD_WAIT_S):
                    while self._loaded_s < oldest_s:
                        await asyncio.shield(self._start_reload())

    def _start_reload(self) -> asyncio.Task[None]:
        if self._reloading is None or self._reloading.done():
            self._reloading = spawn("grants", self._reload())
        return self._reloading

    async def _reload(self) -> None:
        def read() -> Replica:
            with Connection(self._socket, timeout_s=_DAEMON_TIMEOUT_S) as connection:
                return update_replica(connection, self._replica)

        started_s = time.monotonic()
        try:
            replica = await asyncio.get_running_loop().run_in_executor(self._thread, read)
            grants: Mapping[str, Grant] = {each.mark: each for each in parse_grants(replica.records)}
            self._answered_s, self._last_error = started_s, ""
        except (CtdbpyError, ValueError, TypeError) as error:  # The last two: a damaged record.
            if str(error) != self._last_error:
                log.warning("cannot reload the grants: %s", error)
            replica, grants, self._last_error = Replica(self._replica.records), self._grants, str(error)
        if self._replica.records:
            self._audit_changes(grants)
        self._replica, self._grants, self._loaded_s = replica, grants, started_s
        if replica.is_current:
            self._current_s = started_s

    def _audit_changes(self, grants: Mapping[str, Grant]) -> None:
        for mark, each in grants.items():
            if mark not in self._grants:
                audit.info(
                    "new grant: %s (%s), a %s, until %s", each.name, each.role, each.kind, each.ends_at
                )
        for mark, each in self._grants.items():
            if mark not in grants:
                self._revoked_names[mark] = each.name
                audit.info("revoked grant: %s (%s), made at %s", each.name, each.role, each.made_at)
