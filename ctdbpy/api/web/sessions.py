# SPDX-License-Identifier: GPL-3.0-or-later
"""Browser sessions. No I/O: the server passes in the time and the authenticated user.

A session has two secrets, and each request needs both. The cookie is hidden from scripts. The page keeps the
key, and sends it in a header that other pages cannot set. Browsers send a cookie to every port of a host, so
on the loopback a program of another user may see it. It does not see the key.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.admin.commands.table import Role

#: A session ends after this time, however much it is used.
SESSION_LIMIT_S: Final = 12 * 3600.0
#: Above this limit, a login evicts the oldest session.
SESSIONS_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class Grant:
    """The name and role of a logged-in user."""

    name: str
    role: Role


@dataclass(frozen=True, slots=True)
class Session:
    """One browser that has logged in. is_valid: whether its token is still accepted."""

    grant: Grant
    until_s: float
    cookie: str = field(repr=False)
    key: str = field(repr=False)
    is_valid: Callable[[], bool] = lambda: True


class Sessions:
    """All sessions of this process. They end with it."""

    def __init__(self) -> None:
        #: By cookie, the oldest first.
        self._sessions: dict[str, Session] = {}

    def begin(self, grant: Grant, now_s: float, is_valid: Callable[[], bool] = lambda: True) -> Session:
        """Begin a session for a browser that has shown a valid token."""
        session = Session(
            grant, now_s + SESSION_LIMIT_S, secrets.token_urlsafe(32), secrets.token_urlsafe(32), is_valid
        )
        self._sessions[session.cookie] = session
        while len(self._sessions) > SESSIONS_MAX:
            del self._sessions[next(iter(self._sessions))]
        return session

    def find(self, cookie: str, key: str, now_s: float) -> Session | None:
        """The session with both secrets, if it has not ended."""
        session = self._sessions.get(cookie)
        if session is None or not hmac.compare_digest(session.key.encode(), key.encode()):
            return None
        if now_s >= session.until_s or not session.is_valid():
            del self._sessions[cookie]
            return None
        return session

    def end(self, session: Session) -> None:
        """Log out."""
        self._sessions.pop(session.cookie, None)
