# SPDX-License-Identifier: GPL-3.0-or-later
"""The sessions of the web UI that have logged out, in one record of the API's database.

A session is signed and not stored, so each node has to know of its logout until it expires.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from ctdbpy.admin.logins.issuer import transaction_of
from ctdbpy.client.nodes import Cluster
from ctdbpy.servers.api.api_database import LOGOUTS_KEY

#: For each login. Beyond this, all its sessions end that are older than the logouts that are kept.
LOGOUTS_MAX: Final = 200


@dataclass(frozen=True, slots=True, order=True)
class Logout:
    """A session that has ended. login_id: "" for a link. session_id: It does not allow to use the session."""

    expires_s: float
    session_id: str
    login_id: str


class Logouts:
    """A set of logouts, whose size has a limit for each login."""

    def __init__(self, logouts: Iterable[Logout] = ()) -> None:
        self._by_login: dict[str, list[Logout]] = {}
        for each in sorted(set(logouts), reverse=True):
            kept = self._by_login.setdefault(each.login_id, [])
            if len(kept) < LOGOUTS_MAX:
                kept.append(each)

    def __contains__(self, logout: Logout) -> bool:
        kept = self._by_login.get(logout.login_id, [])
        # A dropped logout must not bring its session back.
        may_be_dropped = len(kept) == LOGOUTS_MAX and logout < kept[-1]
        return may_be_dropped or logout in kept

    def adding(self, logouts: Iterable[Logout], now_s: float) -> Logouts:
        """These logouts and the known ones, without those whose sessions have expired."""
        return Logouts(each for each in (*self, *logouts) if each.expires_s > now_s)

    def encode(self) -> bytes:
        rows = [[each.expires_s, each.session_id, each.login_id] for each in self]
        return json.dumps(rows).encode()

    def __iter__(self) -> Iterator[Logout]:
        return (each for kept in self._by_login.values() for each in kept)

    def __bool__(self) -> bool:
        return bool(self._by_login)


def parse_logouts(records: Mapping[bytes, bytes]) -> Logouts:
    """The logouts among the database's records. A damaged record has none."""
    try:
        rows = json.loads(records[LOGOUTS_KEY])
        return Logouts(Logout(float(end_s), str(session), str(login)) for end_s, session, login, *_ in rows)
    except (KeyError, TypeError, ValueError):
        return Logouts()


def store_logouts(cluster: Cluster, logouts: Iterable[Logout], now_s: float) -> None:
    """Commit logouts for all nodes, and drop those that have expired. Raises ClientError."""
    with transaction_of(cluster) as transaction:
        known = parse_logouts({LOGOUTS_KEY: transaction.fetch(LOGOUTS_KEY)})
        transaction.store(LOGOUTS_KEY, known.adding(logouts, now_s).encode())
