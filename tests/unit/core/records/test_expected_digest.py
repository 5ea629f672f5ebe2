# SPDX-License-Identifier: GPL-3.0-or-later
"""Damage that was found is not forgotten."""

from __future__ import annotations

import errno

from ctdbpy.core.jobs import JobResult
from ctdbpy.core.records.expected_digest import ExpectedDigest


def test_a_pending_or_failed_write_does_not_make_a_damaged_copy_sound():
    expected = ExpectedDigest(1)
    assert expected.is_damaged(expected.version, 2)
    version = expected.begin_write()
    assert expected.is_damaged(version, 2)
    expected.end_write(version, JobResult(status=errno.EIO, error="failed"))
    assert expected.is_damaged(expected.version, 2)
    expected.reset(3)
    assert not expected.is_damaged(expected.begin_write(), 4)
