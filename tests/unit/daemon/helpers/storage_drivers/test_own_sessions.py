# SPDX-License-Identifier: GPL-3.0-or-later
"""A host finds the sessions of its earlier boots, and never takes one of this boot for them."""

from __future__ import annotations

import pytest

from ctdbpy.daemon.helpers.storage_drivers.own_sessions import note_sessions


def test_a_session_is_reported_in_each_later_boot_until_it_has_ended(tmp_path):
    file = tmp_path / "sessions"
    assert note_sessions(file, "a", [1]) == []
    assert note_sessions(file, "a", [1, 2]) == []
    assert note_sessions(file, "b", [1, 2, 3]) == [1, 2]
    assert note_sessions(file, "c", [2, 3, 4]) == [2, 3]
    assert note_sessions(file, "c", [4]) == []


def test_without_a_boot_id_no_session_is_old(tmp_path):
    note_sessions(tmp_path / "sessions", "a", [1])
    assert note_sessions(tmp_path / "sessions", "", [1]) == []


@pytest.mark.parametrize("data", [b"", b"\xff", b"[]", b"{}", b'{"boots": 1}'])
def test_a_damaged_file_is_replaced(tmp_path, data):
    (file := tmp_path / "sessions").write_bytes(data)
    assert note_sessions(file, "a", [1]) == []
    assert note_sessions(file, "b", [1]) == [1]


def test_a_file_that_cannot_be_written_is_no_error(tmp_path):
    assert note_sessions(tmp_path / "missing" / "sessions", "a", [1]) == []
