# SPDX-License-Identifier: GPL-3.0-or-later
"""Standing risks reach the status through a real daemon."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.client import risks
from ctdbpy.conditions import codes
from ctdbpy.diagnosis.health import snapshot

RISKS = [codes.CEPH_FUSE_PAGE_CACHE(mount_point=f"/fs{number}") for number in range(20)]


@pytest.mark.parametrize("is_older", [False, True])
def test_only_beside_an_older_daemon_do_risks_need_a_file(daemon, monkeypatch, is_older):
    if is_older:
        monkeypatch.setattr(risks, "RISK_REPORTS", "a feature that this daemon lacks")
    with daemon.connect() as connection:
        risks.report_risks(connection, 0, RISKS)
        assert snapshot.collect(connection).risks == {0: RISKS}
        assert (Path(daemon.socket).with_name("risks") / "node.0").exists() == is_older
        risks.report_risks(connection, 0, [])
        assert risks.read_risks(connection) == {}
