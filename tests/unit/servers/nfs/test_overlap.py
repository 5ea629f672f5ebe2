# SPDX-License-Identifier: GPL-3.0-or-later
"""Exports by a FSAL, compared with directories inside their storage."""

from __future__ import annotations

import pytest

from ctdbpy.config.schema.storage import CEPHFS, GLUSTERFS
from ctdbpy.servers.facts.locations import Location
from ctdbpy.servers.nfs.overlap import common_directory
from ctdbpy.servers.nfs.servers.ganesha_configuration import GaneshaConfiguration


@pytest.mark.parametrize(
    ("fsal", "directory", "common"),
    [
        ("CEPH", Location(CEPHFS, "nas", "/data/a"), ("a", ".")),
        ("CEPH; Filesystem = nas", Location(CEPHFS, "nas", "/"), (".", "data")),
        ("CEPH; Filesystem = other", Location(CEPHFS, "nas", "/data"), None),
        ("CEPH", Location(CEPHFS, "nas", "/database"), None),
        ("CEPH", "/data", None),
        ("GLUSTER; Volume = nas", Location(GLUSTERFS, "nas", "/a"), ("a", ".")),
        ("GLUSTER; Volume = nas; Volpath = /b", Location(GLUSTERFS, "nas", "/data"), None),
        ("MEM", "/data", None),
        ("VFS", "/data", (".", ".")),
    ],
)
def test_paths_are_compared_within_their_file_system(tmp_path, fsal, directory, common):
    (file := tmp_path / "ganesha.conf").write_text(f"EXPORT {{ Path = /data; FSAL {{ Name = {fsal}; }} }}")
    (export,) = GaneshaConfiguration(file).describe_exports()
    assert common_directory(export, directory) == common
