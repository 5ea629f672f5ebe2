# SPDX-License-Identifier: GPL-3.0-or-later
"""Requests reach a host through a login program, which here starts the real command on this machine."""

from __future__ import annotations

import json
import os
import sys
from functools import cache

import pytest

from ctdbpy.admin.bootstrap import host_sessions
from ctdbpy.errors import ClientError

ADDRESS = "192.0.2.9"


@pytest.fixture
def logins(tmp_path, monkeypatch):
    """The file that gets the pid of each login."""
    file, login = tmp_path / "logins", tmp_path / "login"
    login.write_text(
        f"#!/bin/sh\necho $$ >>{file}; echo welcome; echo 42\n"
        f"exec {sys.executable} -m ctdbpy.cli cluster new-host --lines\n"
    )
    login.chmod(0o755)
    monkeypatch.setenv("ONNODE_SSH", str(login))
    return file


def test_one_login_serves_all_requests_also_after_a_failed_one(logins):
    with host_sessions.reused():
        assert "cannot do 'fly'" in host_sessions.ask(ADDRESS, {"do": "fly"})["problems"][0]
        assert "release" in host_sessions.ask(ADDRESS, {"do": "look"})
    (pid,) = logins.read_text().split()
    assert not os.path.exists(f"/proc/{pid}")


def test_a_session_that_has_ended_meanwhile_is_replaced(logins):
    with host_sessions.reused():
        host_sessions.ask(ADDRESS, {"do": "look"})
        pid = int(logins.read_text())
        os.kill(pid, 9)
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        assert "release" in host_sessions.ask(ADDRESS, {"do": "look"})
    assert len(logins.read_text().split()) == 2


def test_a_refused_login_is_explained(monkeypatch):
    monkeypatch.setenv("ONNODE_SSH", "sh -c 'echo Permission denied >&2; exit 255'")
    with pytest.raises(ClientError, match="Permission denied; root must be able to log in"):
        host_sessions.ask(ADDRESS, {"do": "look"})


def test_a_step_does_not_see_the_cache_of_an_earlier_one():
    cached_pid = cache(os.getpid)
    assert len({host_sessions.answer(b"{}", lambda _request: {"pid": cached_pid()}) for _ in range(2)}) == 2


def test_a_step_that_crashes_is_a_problem():
    assert json.loads(host_sessions.answer(b"{}", lambda _request: os._exit(3))) == {
        "problems": ["exit status 3"]
    }
