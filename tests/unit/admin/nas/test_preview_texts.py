# SPDX-License-Identifier: GPL-3.0-or-later
"""The warnings that a command makes of its preview."""

from __future__ import annotations

from ctdbpy.admin.nas.preview import describe_misses
from ctdbpy.nas.access.model.decisions import Right, Verdict
from ctdbpy.nas.access.model.effects import Miss, Paths


def test_a_warning_that_is_cut_still_names_both_protocols():
    misses = {
        Miss("docs", user, protocol, Right.WRITE, Verdict.YES, f"a rule has {user}"): Paths(1, ["."])
        for protocol in ("SMB", "NFS")
        for user in ("anna", "ben", "clara", "dan")
    }
    text = describe_misses(misses)
    assert "for the rest" in text and "by SMB" in text and "by NFS" in text
