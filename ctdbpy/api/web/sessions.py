# SPDX-License-Identifier: GPL-3.0-or-later
"""Browser sessions. No I/O: the server passes in the time and the authenticated user.

A session has two secrets, and each request needs both. Scripts cannot read the cookie. The web UI keeps the
key, and sends it in a header that other pages cannot set. Browsers send a cookie to every port of a host, so
on the loopback a program of another user may see it. It does not see the key.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.admin.commands.definition import Role

#: A session ends after this time, however much it is used.
SESSION_LIFETIME_S: Final = 12 * 3600.0
#: Above this limit, a login evicts the oldest session.
SESSIONS_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class WebUser:
    """The name and role of a logged-in user. has_grant: false after a login with one of root's links."""

    name: str
    role: Role
    has_grant: bool = False


@dataclass(frozen=True, slots=True)
class WebSession:
    """One browser that has logged in. is_valid: whether its token is still accepted."""

    user: WebUser
    expires_s: float
    cookie: str = field(repr=False)
    key: str = field(repr=False)
    is_valid: Callable[[], bool] = lambda: True


class Sessions:
    """All sessions of this process. They end with it."""

    def __init__(self) -> None:
        #: By cookie, the oldest first.
        self._sessions: dict[str, WebSession] = {}

    def create(self, user: WebUser, now_s: float, is_valid: Callable[[], bool] = lambda: True) -> WebSession:
        """Begin a session for a browser that has shown a valid token."""
        session = WebSession(
            user, now_s + SESSION_LIFETIME_S, secrets.token_urlsafe(32), secrets.token_urlsafe(32), is_valid
        )
        self._sessions[session.cookie] = session
        while len(self._sessions) > SESSIONS_MAX:
            del self._sessions[next(iter(self._sessions))]
        return session

    def find(self, cookie: str, key: str, now_s: float) -> WebSession | None:
        """The session with both secrets, if it has not ended."""
        session = self._sessions.get(cookie)
        if session is None or not hmac.compare_digest(session.key.encode(), key.encode(errors="replace")):
            return None
        if now_s >= session.expires_s or not session.is_valid():
            del self._sessions[cookie]
            return None
        return session

    def end(self, session: WebSession) -> None:
        """Log out."""
        self._sessions.pop(session.cookie, None)
