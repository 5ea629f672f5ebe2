# SPDX-License-Identifier: GPL-3.0-or-later
"""Sessions need both secrets, and end."""

from __future__ import annotations

import os
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path

import pytest

from ctdbpy.admin.commands.definition import Role
from ctdbpy.admin.logins.login_links import LINK_LIFETIME_S, make_link, redeem_link
from ctdbpy.admin.logins.logouts import LOGOUTS_MAX, Logouts, parse_logouts
from ctdbpy.api.web.sessions import SESSION_LIFETIME_S, Sessions, WebUser
from ctdbpy.errors import ClientError
from ctdbpy.servers.api.api_database import LOGOUTS_KEY

LINK = WebUser("root", Role.OPERATE)
GRANT = WebUser("änna", Role.VIEW, "mark")


def node(secret: bytes | None = b"cluster", grants: Collection[str] = ("mark",)) -> Sessions:
    return Sessions(lambda: secret, grants.__contains__)


@pytest.mark.parametrize("user", [LINK, GRANT])
def test_a_request_needs_cookie_and_key(user: WebUser) -> None:
    sessions = node()
    one, other = sessions.create(user, 0), sessions.create(user, 0)
    assert sessions.find(one.cookie, one.key, 1) == one
    for cookie, key in (
        (one.cookie, other.key),
        (one.cookie, ""),
        ("", one.key),
        ("", ""),
        ("ü", "ü"),
        (one.key, one.cookie),
        (sessions.create(replace(user, role=Role.ADMINISTER), 0).cookie, one.key),
    ):
        assert sessions.find(cookie, key, 1) is None


def test_a_session_ends_by_time_by_logout_and_with_its_grant() -> None:
    grants = {"mark"}
    sessions = node(grants=grants)
    old = sessions.create(LINK, 0)
    assert sessions.find(old.cookie, old.key, SESSION_LIFETIME_S - 1) == old
    assert sessions.find(old.cookie, old.key, SESSION_LIFETIME_S) is None
    left = sessions.create(GRANT, 0)
    sessions.end(left, 0)
    assert sessions.find(left.cookie, left.key, 0) is None
    revoked = sessions.create(GRANT, 0)
    assert sessions.find(revoked.cookie, revoked.key, 0) == revoked
    grants.clear()
    assert sessions.find(revoked.cookie, revoked.key, 0) is None


def test_only_the_session_of_a_grant_goes_on_at_another_node_of_the_same_cluster() -> None:
    granted, linked = node().create(GRANT, 0), node().create(LINK, 0)
    assert node().find(granted.cookie, granted.key, 1) == granted
    assert node().find(granted.cookie, granted.key, SESSION_LIFETIME_S) is None
    assert node().find(linked.cookie, linked.key, 1) is None
    for other in (node(b"another cluster"), node(None), node(grants=())):
        assert other.find(granted.cookie, granted.key, 1) is None


def test_a_node_without_the_clusters_secret_keeps_its_sessions_to_itself() -> None:
    sessions = node(None)
    session = sessions.create(GRANT, 0)
    assert sessions.find(session.cookie, session.key, 1) == session
    assert node(None).find(session.cookie, session.key, 1) is None


def test_a_link_works_once_and_for_ten_minutes(tmp_path: Path) -> None:
    token = make_link(tmp_path, "anna", "view")
    assert redeem_link(tmp_path, token[:-1]) is None
    assert redeem_link(tmp_path, token) == ("anna", "view")
    assert redeem_link(tmp_path, token) is None
    late = make_link(tmp_path, "anna", "view")
    (note,) = (tmp_path / "page.links").iterdir()
    assert (note.stat().st_mode & 0o777, note.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    assert late not in note.name + note.read_text()
    long_ago_s = note.stat().st_mtime - LINK_LIFETIME_S - 1
    os.utime(note, (long_ago_s, long_ago_s))
    assert redeem_link(tmp_path, late) is None


def test_a_link_needs_a_directory_that_can_be_written(tmp_path: Path) -> None:
    with pytest.raises(ClientError, match="cannot make a link to the web UI"):
        make_link(tmp_path / "missing", "anna", "view")


@pytest.mark.parametrize("name", ["", " ", "a/b", "a\nb", "x" * 65])
def test_a_link_needs_a_name_that_can_be_shown(tmp_path: Path, name: str) -> None:
    with pytest.raises(ClientError, match="printable characters"):
        make_link(tmp_path, name, "view")


def test_a_stored_logout_ends_only_its_session_and_expires_with_it() -> None:
    left, other = node().create(GRANT, 0), node().create(GRANT, 0)
    stored = Logouts([left.logout]).encode()
    assert left.key.encode() not in stored
    logouts = parse_logouts({LOGOUTS_KEY: stored})
    peer = Sessions(lambda: b"cluster", lambda _login: True, logouts.__contains__)
    assert peer.find(left.cookie, left.key, 1) is None
    assert peer.find(other.cookie, other.key, 1) == other
    assert logouts.adding((), SESSION_LIFETIME_S - 1) and not logouts.adding((), SESSION_LIFETIME_S)


def test_many_logouts_bring_no_session_back_and_end_none_of_another_login() -> None:
    ended = [node().create(GRANT, second).logout for second in range(2 * LOGOUTS_MAX)]
    logouts = Logouts(ended)
    assert len(list(logouts)) == LOGOUTS_MAX and all(each in logouts for each in ended)
    assert node().create(replace(GRANT, login_id="other"), 0).logout not in logouts
