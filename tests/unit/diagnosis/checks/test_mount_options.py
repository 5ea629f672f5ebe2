# SPDX-License-Identifier: GPL-3.0-or-later
"""`config check` reports mounts whose options are unsafe."""

from __future__ import annotations

import pytest

from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.mounts import read_mounts
from ctdbpy.diagnosis.checks.host import check_host
from ctdbpy.servers.storage import mount_options


@pytest.mark.parametrize(("options", "is_reported"), [("recover_session=clean,acl", True), ("acl", False)])
def test_a_cephfs_mount_that_reconnects_after_its_eviction_is_reported(
    tmp_path, monkeypatch, options, is_reported
):
    mountinfo = tmp_path / "mountinfo"
    mountinfo.write_text(
        f"40 1 0:50 / /clusterfs rw,relatime shared:9 - ceph 10.0.0.9:/ rw,name=nas,{options}\n"
    )
    monkeypatch.setattr(mount_options, "read_mounts", lambda: read_mounts(mountinfo))
    (tmp_path / "nodes").write_text("127.0.0.1\n")
    findings = check_host(Paths.from_environment({"CTDB_TEST_MODE": "yes", "CTDB_BASE": str(tmp_path)}), None)
    assert (
        any("'/clusterfs' is mounted with recover_session=clean" in each.text for each in findings)
        is is_reported
    )
