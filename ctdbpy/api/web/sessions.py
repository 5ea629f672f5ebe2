# SPDX-License-Identifier: GPL-3.0-or-later
"""Browser sessions. No I/O: the server passes in the time and the authenticated user.

A session has two secrets, and each request needs both. Scripts cannot read the cookie. The web UI keeps the
key, and sends it in a header that other pages cannot set. Browsers send a cookie to every port of a host, so
on the loopback a program of another user may see it. It does not see the key.

The cookie says who has logged in, and until when. The key is the cookie's signature. So no server stores a
session, and the session of a login goes on when another node takes over the public address.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.logins.logouts import Logout, Logouts

#: A session ends after this time, however much it is used.
SESSION_LIFETIME_S: Final = 12 * 3600.0


@dataclass(frozen=True, slots=True)
class WebUser:
    """The name and role of a logged-in user. login_id: "" if one of root's links was used."""

    name: str
    role: Role
    login_id: str = ""


@dataclass(frozen=True, slots=True)
class WebSession:
    """One browser that has logged in."""

    user: WebUser
    cookie: str = field(repr=False)
    key: str = field(repr=False)
    expires_s: float

    @property
    def logout(self) -> Logout:
        """What a node has to know in order to refuse this session."""
        session_id = hashlib.sha256(self.key.encode()).hexdigest()[:32]
        return Logout(self.expires_s, session_id, self.user.login_id)


class Sessions:
    """Makes and checks sessions. Times are those of the wall clock, which the nodes share.

    Args:
        cluster_secret: Returns the secret of all nodes, if this one has it. It signs the sessions of logins.
            Those of links end with this process.
        is_login_valid: Whether the login with this id is still valid.
        is_logged_out: Whether the session of a login has ended on any node.
    """

    def __init__(
        self,
        cluster_secret: Callable[[], bytes | None] = lambda: None,
        is_login_valid: Callable[[str], bool] = lambda _login_id: False,
        is_logged_out: Callable[[Logout], bool] = lambda _logout: False,
    ) -> None:
        self._cluster_secret = cluster_secret
        self._is_login_valid = is_login_valid
        self._own_secret = secrets.token_bytes(32)
        self._is_logged_out = is_logged_out
        self._ended_here = Logouts()

    def create(self, user: WebUser, now_s: float) -> WebSession:
        """Begin a session for a browser that has shown a valid token."""
        # Nodes of different releases read this: add fields, and never rename one.
        expires_s = now_s + SESSION_LIFETIME_S
        fields = {
            "name": user.name,
            "role": user.role.name,
            "grant": user.login_id,
            "expires_s": expires_s,
            "nonce": secrets.token_urlsafe(32),
        }
        cookie = base64.urlsafe_b64encode(json.dumps(fields).encode()).decode().rstrip("=")
        secret = self._cluster_secret() if user.login_id else None
        return WebSession(user, cookie, _sign(secret or self._own_secret, cookie), expires_s)

    def find(self, cookie: str, key: str, now_s: float) -> WebSession | None:
        """The session with both secrets, if it has not ended."""
        is_own = _is_signature(key, self._own_secret, cookie)
        if not is_own and not _is_signature(key, self._cluster_secret(), cookie):
            return None
        fields = json.loads(base64.urlsafe_b64decode(f"{cookie}=="))
        user = WebUser(fields["name"], Role[fields["role"]], fields["grant"])
        is_valid = self._is_login_valid(user.login_id) if user.login_id else is_own
        session = WebSession(user, cookie, key, fields["expires_s"])
        if not is_valid or now_s >= session.expires_s:
            return None
        logout = session.logout
        return None if logout in self._ended_here or self._is_logged_out(logout) else session

    def end(self, session: WebSession, now_s: float) -> None:
        """Log out in this process. The caller tells the other nodes of the session of a login."""
        self._ended_here = self._ended_here.adding([session.logout], now_s)


def _sign(secret: bytes, cookie: str) -> str:
    return hmac.new(secret, cookie.encode(errors="replace"), "sha256").hexdigest()


def _is_signature(key: str, secret: bytes | None, cookie: str) -> bool:
    if not secret:
        return False
    return hmac.compare_digest(_sign(secret, cookie).encode(), key.encode(errors="replace"))
