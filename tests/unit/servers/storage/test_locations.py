# SPDX-License-Identifier: GPL-3.0-or-later
"""Where a directory lies inside CephFS or GlusterFS."""

from __future__ import annotations

import pytest

from ctdbpy.servers.facts.locations import Location
from ctdbpy.servers.storage.locations import from_command_line, from_kernel_mount


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("ceph-fuse --id=nas --client_fs=a /fs -o rw", Location("cephfs", "a", "/docs", user="nas")),
        ("ceph-fuse -n client.x -r /vol/ /fs", Location("cephfs", "", "/vol/docs", user="x")),
        ("ceph-fuse /fs", Location("cephfs", "", "/docs", user="admin")),
        (
            "glusterfs --acl --volfile-server=a --volfile-server=b --volfile-id=/nas /fs",
            Location("glusterfs", "nas", "/docs", server="a"),
        ),
        (
            "glusterfs --volfile-server=a --volfile-id=nas --subdir-mount=/x /fs",
            Location("glusterfs", "nas", "/x/docs", server="a"),
        ),
    ],
)
def test_a_fuse_mount_is_known_by_its_command_line(line, expected):
    assert from_command_line(expected.kind, tuple(line.split()), "//docs") == expected


@pytest.mark.parametrize(
    ("source", "options"),
    [("nas@1-2.a=/vol", "rw,name=nas"), ("10.0.0.1:6789,[fd00::1]:6789:/vol", "rw,name=nas,mds_namespace=a")],
)
def test_a_kernel_mount_is_known_in_both_syntaxes(source, options):
    assert from_kernel_mount(source, options, "//.") == Location("cephfs", "a", "/vol", user="nas")
