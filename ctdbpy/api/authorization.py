# SPDX-License-Identifier: GPL-3.0-or-later
"""Authenticates API callers and checks their roles.

On the Unix socket the caller is root. A remote caller presents a certificate or token from `ctdbctl api
grant`. Grants are cached for `GRANT_CACHE_S`, so a revocation takes effect quickly.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.access.grants import Grant, find_grants, hash_token
from ctdbpy.admin.commands.definition import Role
from ctdbpy.api.command_runner import CommandRunner
from ctdbpy.client.connection import NoDaemon
from ctdbpy.client.tasks import spawn
from ctdbpy.errors import ClientError

GRANT_CACHE_S: Final = 1.0
#: Unknown credentials may be new, so they trigger a reload of the grants after this delay.
_RELOAD_DELAY_S: Final = 0.1
#: While the daemon is down, cached grants stay valid for this long.
_STALE_S: Final = 60.0


class Unauthenticated(ClientError):
    """The caller has no valid credentials. The text says nothing about the cluster."""


class PermissionDenied(ClientError):
    """The caller's role does not allow what it asks for."""


@dataclass(frozen=True, slots=True)
class PeerIdentity:
    """A TLS client: its address, its certificate's serial number, and any verification error."""

    address: str
    serial: str = ""
    verify_error: str = ""


@dataclass(frozen=True, slots=True)
class Caller:
    """A caller with valid credentials."""

    name: str
    role: Role
    address: str


ROOT: Final = Caller("root", Role.ADMINISTER, "this node")


class Authenticator:
    """Maps connections to callers. The TLS proxy registers remote clients in `peers`, by socket name."""

    def __init__(self, runner: CommandRunner) -> None:
        self.peers: dict[str, PeerIdentity] = {}
        self._runner = runner
        self._grants: Mapping[str, Grant] = {}
        self._loaded_s = float("-inf")
        self._load_lock = asyncio.Lock()

    async def identify(
        self, peer: str, metadata: Callable[[], Iterable[tuple[str, object]] | None]
    ) -> Caller:
        """Identify the caller. Raises Unauthenticated, or ClientError if the grants cannot be read."""
        # Only an unnamed socket is local. If gRPC changes its peer format, this check fails closed.
        if peer == "unix:":
            return ROOT
        identity = self.peers.get(peer.removeprefix("unix-abstract:"))
        if identity is None:
            raise Unauthenticated("cannot tell who calls: the connection has just ended")
        scheme, _, token = str(dict(metadata() or ()).get("authorization", "")).partition(" ")
        if scheme.lower() == "bearer" and token:
            return await self.authenticate(hash_token(token.strip()), "token", identity.address)
        if identity.verify_error:
            raise Unauthenticated(f"cannot accept your certificate: {identity.verify_error}")
        if not identity.serial:
            raise Unauthenticated("cannot answer without credentials: send a certificate or a token")
        return await self.authenticate(identity.serial, "certificate", identity.address)

    async def authenticate(self, grant_id: str, kind: str, address: str) -> Caller:
        """Look up the grant for a certificate serial or token hash. Raises Unauthenticated."""
        grant = (await self._load_grants(GRANT_CACHE_S)).get(grant_id)
        if grant is None:
            # It may have been granted just now. The wait also slows down a caller that guesses tokens.
            await asyncio.sleep(_RELOAD_DELAY_S)
            grant = (await self._load_grants(_RELOAD_DELAY_S)).get(grant_id)
        if grant is None or grant.kind != kind:
            raise Unauthenticated(f"cannot accept your {kind}: it was revoked, or is of another cluster")
        if grant.is_over:
            raise Unauthenticated(f"cannot accept your {kind}: it has expired at {grant.ends_at}")
        return Caller(grant.name, Role[grant.role.upper()], address)

    def is_valid(self, grant_id: str) -> bool:
        """Whether the cached grant is still valid. Refreshes the cache in the background."""
        if time.monotonic() - self._loaded_s >= GRANT_CACHE_S and not self._load_lock.locked():
            spawn("grants", self._refresh())
        grant = self._grants.get(grant_id)
        return grant is not None and not grant.is_over

    async def _refresh(self) -> None:
        with suppress(ClientError):  # The next request retries.
            await self._load_grants(GRANT_CACHE_S)

    async def _load_grants(self, max_age_s: float) -> Mapping[str, Grant]:
        """Return the grants by serial or token hash, reloading them if older than `max_age_s`."""
        async with self._load_lock:
            now_s = time.monotonic()
            if now_s - self._loaded_s >= max_age_s:
                try:
                    found = await self._runner.run(find_grants)
                except ClientError:
                    if now_s - self._loaded_s >= _STALE_S:
                        # The caller is not identified yet, so the error gives no details.
                        why = "cannot check credentials on this node now; ask another one, or try again"
                        raise NoDaemon(why) from None
                else:
                    self._grants = {each.mark: each for each in found}
                    self._loaded_s = now_s
            return self._grants


def require_role(caller: Caller, role: Role, what: str) -> None:
    """Raise PermissionDenied unless the caller has this role, or a higher one."""
    if caller.role < role:
        raise PermissionDenied(
            f"cannot do {what}: it needs the role '{role.name.lower()}', and yours is "
            f"'{caller.role.name.lower()}'"
        )
