# SPDX-License-Identifier: GPL-3.0-or-later
"""The SIDs of accounts. tests/cluster/test_domain.py has a real winbindd."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from ctdbpy.servers.smb import accounts

DOMAIN_SID = "S-1-5-21-1-2-3-513"


def test_a_winbindd_that_starts_after_the_first_lookup_is_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    answers: dict[str, str] = {}
    now_s = 0
    monkeypatch.setattr(accounts, "_wbinfo", lambda option: answers.get(option, ""))
    monkeypatch.setattr(accounts, "time", SimpleNamespace(monotonic=lambda: now_s))
    assert accounts.by_id(4711, is_group=True).sid == "S-1-22-2-4711"

    answers.update({"--ping": "Ping to winbindd succeeded", "--gid-to-sid=4710513": DOMAIN_SID})
    now_s += 1
    assert accounts.by_id(4710513, is_group=True).sid == DOMAIN_SID
