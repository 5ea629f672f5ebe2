# SPDX-License-Identifier: GPL-3.0-or-later
"""An eviction is no fence if the event scripts serve anything that it does not cover."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from ctdbpy.config.schema import mounts
from ctdbpy.config.services import iscsi_targets
from ctdbpy.daemon.helpers.storage_drivers import coverage
from ctdbpy.servers.iscsi.supervisor_client import write_declaration
from ctdbpy.servers.nfs.servers.ganesha_configuration import GaneshaConfiguration
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.servers.storage import shares
from tests.unit.servers.storage.test_shares import make_node, sharing_of

MOUNTS = ("/ rw - ext4 disk rw", "/ceph rw - ceph nas rw", "/filer rw - nfs4 filer:/ rw")


@pytest.fixture
def gap(tmp_path, monkeypatch):
    monkeypatch.setenv("CTDB_SCRIPT_VARDIR", str(tmp_path / "state"))
    table = tmp_path / "mountinfo"
    for name in ("cluster_mounts", "mount_of"):
        monkeypatch.setattr(coverage, name, partial(getattr(mounts, name), mounts=table))

    def find(*more):
        table.write_text("".join(f"1 1 0:{n} / {each}\n" for n, each in enumerate((*MOUNTS, *more))))
        return coverage.find_gap(mounts.read_mounts(table), {"nas", ""}, 1)

    return find


def serve(home, directories, direct):
    """Run the health check of a server, with the checks of its shares turned off."""
    server = replace(sharing_of(home), shares=directories, direct_storage=direct)
    shares.check(make_node(home, SKIP="yes"), server)


@pytest.mark.parametrize(
    ("share", "mount", "named"),
    [
        ("path = /ceph/a", "", ""),
        ("path = /var/local", "", ""),
        ("path = /filer/a", "", "'/filer'"),
        ("path = {home}/link", "", "'/filer'"),
        ("path = /ceph/a", "/ceph/a/old rw - nfs filer:/old rw", "'/ceph/a/old'"),
        ("path = /ceph/a", "/other rw - fuse.glusterfs a:/b rw", "'/other'"),
        ("path = /ceph/a", "/second rw - ceph other rw", "/second"),
        ("path = /ceph/a", "/ceph rw - ceph nas rw,recover_session=clean", "recover_session"),
        ("path = /\n\tvfs objects = glusterfs", "", "glusterfs"),
        ("path = /\n\tvfs objects = ceph", "", ""),
        ("path = /\n\tvfs objects = ceph_new\n\tceph_new:filesystem = other", "", "'other'"),
    ],
)
def test_shares_have_to_lie_where_the_driver_evicts(tmp_path, gap, share, mount, named):
    (tmp_path / "link").symlink_to("/filer")
    samba = SambaConfiguration.parse(f"[global]\n[a]\n\t{share.format(home=tmp_path)}\n")
    serve(tmp_path, samba.shares, samba.direct_storage)
    assert named in gap(mount) if named else not gap(mount)


@pytest.mark.parametrize(
    ("fsal", "is_covered"),
    [("VFS", True), ("CEPH; Filesystem = nas", True), ("CEPH; Filesystem = other", False), ("RGW", False)],
)
def test_exports_have_to_lie_where_the_driver_evicts(tmp_path, gap, fsal, is_covered):
    (file := tmp_path / "ganesha.conf").write_text(f"EXPORT {{ Path = /ceph; FSAL {{ Name = {fsal}; }} }}")
    ganesha = GaneshaConfiguration(file)
    serve(tmp_path, ganesha.exports, ganesha.direct_storage)
    assert (not gap()) is is_covered


@pytest.mark.parametrize(("mount", "found"), [("/ceph", ""), ("/filer", "'/filer' is not on CephFS")])
def test_luns_have_to_lie_on_cephfs(tmp_path, gap, mount, found):
    luns = f"[{{number: 1, file: {mount}/disk}}]"
    target = f"name: iqn.2026-01.test.lab, address: 10.0.0.9, initiators: [10.0.0.8], luns: {luns}"
    (directory := tmp_path / "state/lasting/iscsi").mkdir(parents=True)
    write_declaration(directory, iscsi_targets.parse(f"targets: [{{{target}}}]", "iscsi.yaml").to_json())
    assert gap() == found


def test_an_unreadable_list_covers_nothing(tmp_path, gap):
    serve(tmp_path, list, set)
    (tmp_path / "state/lasting/samba.served").write_text("")
    assert "unreadable" in gap()


@pytest.mark.parametrize(("value", "is_gap"), [("=true", True), ("", True), ("=false", False)])
def test_ceph_fuse_must_not_reconnect(gap, monkeypatch, value, is_gap):
    words = ("ceph-fuse", f"--client-reconnect-stale{value}", "/ceph")
    monkeypatch.setattr(coverage, "fuse_command", lambda _mount, _table: words)
    assert ("client_reconnect_stale" in gap("/ceph rw - fuse.ceph-fuse ceph-fuse rw")) is is_gap
