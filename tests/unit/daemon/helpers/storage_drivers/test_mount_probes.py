# SPDX-License-Identifier: GPL-3.0-or-later
"""Which mounts of the cluster file system the NAS needs."""

from __future__ import annotations

import pytest

from ctdbpy.config.schema.mounts import Mount
from ctdbpy.daemon.helpers.storage_drivers.mount_probes import unused_mounts

DEVICES = {"/ceph": "0:1", "/nas": "0:1", "/nas/archive": "0:2", "/backup": "0:3"}


@pytest.mark.parametrize(
    ("saved", "unused"),
    [('{"/nas": false}', {"/backup"}), ('{"/home": true}', set()), ("", set()), ("1", set())],
)
def test_a_mount_is_unused_only_if_the_shares_are_known_to_lie_elsewhere(
    tmp_path, monkeypatch, saved, unused
):
    monkeypatch.setenv("CTDB_SCRIPT_VARDIR", str(tmp_path))
    (tmp_path / "lasting").mkdir()
    (tmp_path / "lasting" / "samba.mounts").write_text(saved)
    mounts = [Mount(at, "ceph", "", device=device) for at, device in DEVICES.items()]
    assert unused_mounts(mounts, "") == unused
