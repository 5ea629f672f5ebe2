# SPDX-License-Identifier: GPL-3.0-or-later
"""Which findings are standing risks, and when they begin and end."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta

import pytest

from ctdbpy.admin.logins import issuer
from ctdbpy.client.risks import encode_for_older
from ctdbpy.conditions import codes, encoding
from ctdbpy.conditions.condition import Level
from ctdbpy.diagnosis.risk_survey import select_risks
from ctdbpy.servers.api.expiry import find_expiring

NOW = datetime.now(UTC)


def test_each_risk_has_a_repair():
    assert not [code for code in codes.CATALOGUE.values() if code.risk and not code.repair]


def test_a_check_that_fails_ends_no_risk():
    risk = codes.CEPH_FUSE_PAGE_CACHE(mount_point="/fs")
    assert risk in (kept := select_risks([codes.CHECK_FAILED(error="it hangs")], [risk]))
    assert not select_risks([codes.SETTING_DOUBTFUL(problem="a typo")], kept)


@pytest.mark.parametrize(
    ("periods", "count"), [([(-355, 10)], 1), ([(0, 365), (-355, 10)], 0), ([(0, 1)], 0), ([(-99, 99)], 0)]
)
def test_a_grant_is_named_before_it_ends_unless_it_is_renewed_or_short(periods, count):
    records = {}
    for days in periods:
        made, ends = ((NOW + timedelta(each)).isoformat() for each in days)
        grant = {"name": "a", "role": "view", "kind": "token", "mark": "", "made_at": made, "ends_at": ends}
        records[f"grant/a/{days}".encode()] = json.dumps(grant).encode()
    assert len(list(find_expiring(records, [], NOW))) == count


def test_certificates_are_named_in_their_last_month(tmp_path):
    ca = issuer._create_ca()
    (file := tmp_path / "site.pem").write_text(ca.key + ca.certificate)
    records = {b"authority": json.dumps({"certificate": ca.certificate, "key": ca.key}).encode()}
    assert [len(list(find_expiring(records, [file], NOW + timedelta(days)))) for days in (3600, 3630)] == [
        0,
        2,
    ]


def test_a_possible_risk_is_no_warning_for_a_release_that_lacks_its_code(monkeypatch):
    risks = [codes.NFS_UMASK_IGNORED(path="/a"), codes.CEPH_FUSE_PAGE_CACHE(mount_point="/b")]
    monkeypatch.setattr(encoding, "CATALOGUE", {})
    assert [encoding.decode(each).level for each in encode_for_older(risks)] == [Level.OK, Level.WARNING]
