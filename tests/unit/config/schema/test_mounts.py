# SPDX-License-Identifier: GPL-3.0-or-later
"""Which paths are on a disk that no other host can see."""

from __future__ import annotations

from pathlib import Path

import pytest

from ctdbpy.config.schema.mounts import SYMLINKS_MAX, cluster_mounts, mount_of

#: id parent device ROOT PLACE options - KIND SOURCE options
TABLE = r"""
1 0 254:0 / / rw - ext4 /dev/vda rw
2 1 0:30 / /nfs rw shared:3 - nfs4 server:/export rw
3 1 0:31 / /ceph rw - ceph 10.0.0.1:/ rw
4 1 0:32 / /gluster rw - fuse.glusterfs server:/vol rw
5 1 0:33 / /gpfs rw - gpfs gpfs rw
6 1 8:1 / /ocfs rw - ocfs2 /dev/drbd0 rw
7 1 8:2 / /gfs rw - gfs2 /dev/mapper/vg-lv rw
8 1 8:3 / /data rw - xfs /dev/sdb1 rw
9 1 254:0 /srv/shared /volume rw - ext4 /dev/vda rw
10 1 8:4 /@home /home rw - btrfs /dev/sdc1 rw,subvolid=257,subvol=/@home
11 1 0:34 / /windows rw - fuseblk /dev/sdd1 rw
12 8 0:35 / /data/inner rw - cifs //server/share rw
13 1 0:36 / /tmp rw - tmpfs tmpfs rw
14 1 0:37 / /new rw - fancyfs fancy rw
15 1 0:38 / /with\040blank rw - lustre mgs@tcp:/fs rw
16 1 0:39 / /twice rw - nfs server:/old rw
17 1 8:5 / /twice rw - ext4 /dev/sde1 rw
"""


@pytest.fixture
def table(tmp_path: Path) -> Path:
    path = tmp_path / "mountinfo"
    path.write_text(TABLE)
    return path


@pytest.mark.parametrize(
    ("path", "place"),
    [
        ("/cluster/.ctdb/lock", "/"),
        ("/none", "/"),
        ("/data/lock", "/data"),
        ("/home/../data/./lock", "/data"),
        ("/home/lock", "/home"),
        ("/windows/lock", "/windows"),
        ("/tmp/lock", "/tmp"),
        ("/twice/lock", "/twice"),
        ("/nfsd/lock", "/"),
    ],
)
def test_a_local_disk_is_recognised(path: str, place: str, table: Path) -> None:
    found = mount_of(path, table)
    assert found is not None and found.is_local and found.mount_point == place


@pytest.mark.parametrize(
    "path",
    [
        "/nfs/lock",
        "/ceph/.ctdb/lock",
        "/gluster/lock",
        "/gpfs/lock",
        "/ocfs/lock",
        "/gfs/lock",
        "/data/inner/lock",
        "/new/lock",
        "/with blank/lock",
        # File systems that a container or a lab host gets from outside may be shared with others.
        "/volume/lock",
    ],
)
def test_file_systems_that_may_be_shared_are_not_local(path: str, table: Path) -> None:
    found = mount_of(path, table)
    assert found is not None and not found.is_local


def test_symbolic_links_are_followed(tmp_path: Path, table: Path) -> None:
    (tmp_path / "cluster").symlink_to("/nfs/export")
    (tmp_path / "deep").symlink_to("cluster/../cluster")
    (tmp_path / "round").symlink_to("round")
    assert str(mount_of(f"{tmp_path}/cluster/lock", table)) == "nfs4 'server:/export', mounted at '/nfs'"
    assert str(mount_of(f"{tmp_path}/deep/lock", table)) == "nfs4 'server:/export', mounted at '/nfs'"
    assert mount_of(f"{tmp_path}/round/lock", table) is None, f"more than {SYMLINKS_MAX} links"


def test_mounts_and_links_below_a_bound_directory_are_found(tmp_path: Path, table: Path) -> None:
    bound = f"18 1 254:0 /var {tmp_path} rw - ext4 /dev/vda rw\n"
    table.write_text(f"{TABLE}{bound}19 18 0:40 / {tmp_path}/mnt rw - ceph 10.0.0.1:/ rw\n")
    (tmp_path / "link").symlink_to("/nfs/export")
    kinds = [mount_of(f"{tmp_path}/{each}/lock", table).kind for each in ("plain", "mnt", "link")]
    assert kinds == ["ext4", "ceph", "nfs4"]


def test_without_a_table_of_mounts_nothing_is_known(tmp_path: Path) -> None:
    assert mount_of("/lock", tmp_path / "nowhere") is None


def test_this_host_has_a_table() -> None:
    found = mount_of("/proc/self/lock")
    assert found is not None and (found.mount_point, found.kind, found.is_local) == ("/proc", "proc", False)


def test_cluster_file_systems_are_found(table: Path) -> None:
    assert cluster_mounts(table) == ["/ceph", "/gluster", "/gpfs", "/ocfs", "/gfs", "/with blank"]
