# SPDX-License-Identifier: GPL-3.0-or-later
"""A slow machine does not fail a demo."""

from __future__ import annotations

import pytest

from ctdbpy.admin.demo.result import DemoResult


@pytest.mark.parametrize(("wait_s", "passes"), [(2.2, True), (59.9, True), (60.1, False)])
def test_a_wait_fails_only_if_a_client_would_have_given_up(wait_s, passes):
    result = DemoResult()
    result.add("a fact", "which decides nothing")
    result.add_wait("the copy had to wait", wait_s)
    assert result.passed is passes
    assert result.rows[-1][1].startswith(f"{wait_s:.2f} s")
