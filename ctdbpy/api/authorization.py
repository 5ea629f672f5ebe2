# SPDX-License-Identifier: GPL-3.0-or-later
"""Authenticates API callers and checks their roles.

On the Unix socket the caller is root. A remote caller presents a certificate or token from `ctdbctl api
grant`. Grants are cached for `FRESH_S`, so a revocation takes effect quickly.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.access.grants import Grant, find_grants, mark_of
from ctdbpy.admin.commands.answers import Answer
from ctdbpy.admin.commands.table import Role
from ctdbpy.api.operations import Operations
from ctdbpy.client.connection import NoDaemon
from ctdbpy.client.nodes import Cluster
from ctdbpy.client.tasks import spawn
from ctdbpy.errors import ClientError

FRESH_S: Final = 1.0
#: Unknown credentials may be new, so they trigger a reload of the grants after this delay.
_NEW_S: Final = 0.1
#: While the daemon is down, cached grants stay valid for this long.
_STALE_S: Final = 60.0


class NoEntry(ClientError):
    """The caller has no valid credentials. The text says nothing about the cluster."""


class RoleTooLow(ClientError):
    """The caller's role does not allow what it asks for."""


@dataclass(frozen=True, slots=True)
class Visitor:
    """A TLS client: its address, its certificate's serial number, and any verification error."""

    address: str
    serial: str = ""
    fault: str = ""


@dataclass(frozen=True, slots=True)
class Caller:
    """A caller with valid credentials."""

    name: str
    role: Role
    address: str


ROOT: Final = Caller("root", Role.ADMINISTER, "this node")


@dataclass(frozen=True, slots=True)
class _Grants(Answer):
    grants: tuple[Grant, ...]


class Callers:
    """Maps connections to callers. The TLS proxy registers remote clients in `peers`, by socket name."""

    def __init__(self, operations: Operations) -> None:
        self.visitors: dict[str, Visitor] = {}
        self._operations = operations
        self._grants: Mapping[str, Grant] = {}
        self._read_s = float("-inf")
        self._reading = asyncio.Lock()

    async def identify(
        self, peer: str, metadata: Callable[[], Iterable[tuple[str, object]] | None]
    ) -> Caller:
        """Identify the caller. Raises Unauthenticated, or ClientError if the grants cannot be read."""
        # Only an unnamed socket is local. If gRPC changes its peer format, this check fails closed.
        if peer == "unix:":
            return ROOT
        visitor = self.visitors.get(peer.removeprefix("unix-abstract:"))
        if visitor is None:
            raise NoEntry("cannot tell who calls: the connection has just ended")
        scheme, _, token = str(dict(metadata() or ()).get("authorization", "")).partition(" ")
        if scheme.lower() == "bearer" and token:
            return await self.admit(mark_of(token.strip()), "token", visitor.address)
        if visitor.fault:
            raise NoEntry(f"cannot accept your certificate: {visitor.fault}")
        if not visitor.serial:
            raise NoEntry("cannot answer without credentials: send a certificate or a token")
        return await self.admit(visitor.serial, "certificate", visitor.address)

    async def admit(self, mark: str, kind: str, address: str) -> Caller:
        """Look up the grant for a certificate serial or token hash. Raises Unauthenticated."""
        found = (await self._known(FRESH_S)).get(mark)
        if found is None:
            # It may have been granted just now. The wait also slows down a caller that guesses tokens.
            await asyncio.sleep(_NEW_S)
            found = (await self._known(_NEW_S)).get(mark)
        if found is None or found.kind != kind:
            raise NoEntry(f"cannot accept your {kind}: it was revoked, or is of another cluster")
        if found.is_over:
            raise NoEntry(f"cannot accept your {kind}: it has expired at {found.ends_at}")
        return Caller(found.name, Role[found.role.upper()], address)

    def stands(self, mark: str) -> bool:
        """Whether the cached grant is still valid. Refreshes the cache in the background."""
        if time.monotonic() - self._read_s >= FRESH_S and not self._reading.locked():
            spawn("grants", self._look(), _nothing)
        found = self._grants.get(mark)
        return found is not None and not found.is_over

    async def _look(self) -> None:
        with suppress(ClientError):
            await self._known(FRESH_S)

    async def _known(self, age_s: float) -> Mapping[str, Grant]:
        """Return the grants by serial or token hash, reloading them if older than `max_age_s`."""
        async with self._reading:
            now_s = time.monotonic()
            if now_s - self._read_s >= age_s:
                try:
                    found = await self._operations.run(_read_grants)
                except ClientError:
                    if now_s - self._read_s >= _STALE_S:
                        # The caller is not identified yet, so the error gives no details.
                        why = "cannot check credentials on this node now; ask another one, or try again"
                        raise NoDaemon(why) from None
                else:
                    self._grants = {each.mark: each for each in found.grants}
                    self._read_s = now_s
            return self._grants


def _nothing(_task: asyncio.Task[None]) -> None:
    """The next request retries the refresh."""


def _read_grants(cluster: Cluster) -> _Grants:
    return _Grants(find_grants(cluster))


def need(caller: Caller, role: Role, what: str) -> None:
    """Raise PermissionDenied unless the caller has this role, or a higher one."""
    if caller.role < role:
        raise RoleTooLow(
            f"cannot do {what}: it needs the role '{role.name.lower()}', and yours is "
            f"'{caller.role.name.lower()}'"
        )
