# SPDX-License-Identifier: GPL-3.0-or-later
"""Sessions need both secrets, and end."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from ctdbpy.admin.access.login_links import LINK_LIFETIME_S, make_link, redeem_link
from ctdbpy.admin.commands.definition import Role
from ctdbpy.api.web.sessions import SESSION_LIFETIME_S, SESSIONS_MAX, Sessions, WebUser
from ctdbpy.errors import ClientError

GRANT = WebUser("root", Role.OPERATE)


def test_a_request_needs_cookie_and_key() -> None:
    sessions = Sessions()
    one, other = sessions.create(GRANT, 0), sessions.create(GRANT, 0)
    assert sessions.find(one.cookie, one.key, 1) is one
    for cookie, key in (
        (one.cookie, other.key),
        (one.cookie, ""),
        ("", one.key),
        ("ü", "ü"),
        (one.key, one.cookie),
    ):
        assert sessions.find(cookie, key, 1) is None


def test_a_session_ends_by_time_by_logout_and_with_its_grant() -> None:
    sessions = Sessions()
    old = sessions.create(GRANT, 0)
    assert sessions.find(old.cookie, old.key, SESSION_LIFETIME_S - 1) is old
    assert sessions.find(old.cookie, old.key, SESSION_LIFETIME_S) is None
    left = sessions.create(GRANT, 0)
    sessions.end(left)
    assert sessions.find(left.cookie, left.key, 0) is None
    stands = [True]
    revoked = sessions.create(GRANT, 0, lambda: stands[0])
    assert sessions.find(revoked.cookie, revoked.key, 0) is revoked
    stands[0] = False
    assert sessions.find(revoked.cookie, revoked.key, 0) is None


def test_the_oldest_session_ends_if_there_are_too_many() -> None:
    sessions = Sessions()
    first, second = sessions.create(GRANT, 0), sessions.create(GRANT, 0)
    for _ in range(SESSIONS_MAX - 1):
        sessions.create(GRANT, 0)
    assert sessions.find(first.cookie, first.key, 0) is None
    assert sessions.find(second.cookie, second.key, 0) is second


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
