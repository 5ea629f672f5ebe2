# SPDX-License-Identifier: GPL-3.0-or-later
"""Damage that was found is not forgotten, and a commit is not taken for damage."""

from __future__ import annotations

import errno

from ctdbpy.core.jobs import JobResult
from ctdbpy.core.records.expected_digest import ExpectedDigest
from ctdbpy.wire.codecs import U32, U64


def test_a_pending_or_failed_write_does_not_make_a_damaged_copy_sound():
    expected = ExpectedDigest(1)
    assert expected.is_damaged(expected.version, 2)
    version = expected.begin_write()
    assert expected.is_damaged(version, 2)
    expected.end_write(version, JobResult(status=errno.EIO, error="failed"))
    assert expected.is_damaged(expected.version, 2)
    expected.reset(3)
    assert not expected.is_damaged(expected.begin_write(), 4)


def test_a_commit_during_a_reading_is_no_damage():
    expected = ExpectedDigest(1)
    before = expected.version
    during = expected.begin_write()
    assert not expected.is_damaged(during, 3)
    expected.end_write(during, JobResult(status=0, data=U32.pack(0) + U64.pack(5)))
    assert not expected.is_damaged(before, 3)
    assert not expected.is_damaged(during, 3)
    assert not expected.is_damaged(expected.version, 6)
    assert expected.is_damaged(expected.version, 3)
