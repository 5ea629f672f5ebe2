# SPDX-License-Identifier: GPL-3.0-or-later
"""What the checks of shares remember from one event to the next."""

from __future__ import annotations

import json
import os
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from ctdbpy.config.schema import mounts
from ctdbpy.errors import ServiceError
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.locations import Share
from ctdbpy.servers.storage import expected_mounts, mount_guard, shares
from ctdbpy.servers.storage.file_server import FileServer
from ctdbpy.servers.storage.share_probes import PROBES_MAX


def make_node(home: Path, name: str = "monitor", **options: str) -> Node:
    environ = {"CTDB_BASE": str(home), "CTDB_SYS_ETCDIR": str(home), "CTDB_SOCKET": str(home / "none")}
    return Node(
        home,
        home / "state",
        environ | options,
        is_health_check=name == "monitor",
        is_starting=name == "startup",
    )


class Gate:
    """A server's closed shares. is_safe: it keeps using a file system that is unmounted."""

    def __init__(self):
        self.closed, self.outdated = set(), set()
        self.is_safe = self.is_broken = False

    names = files = staticmethod(list)

    def find_exposed(self, directories, loaded):
        return set(directories - loaded if self.is_safe else directories)

    def should_stop(self, directories):
        return False

    def close(self, directories, *, new):
        if self.is_broken:
            raise ServiceError("no answer")
        self.closed |= directories

    def open(self, directories, *, closed):
        self.closed -= set(directories)

    def disconnect(self, directories):
        self.outdated |= directories


def sharing_of(home: Path) -> FileServer:
    served = [Share(str(home), is_writable=True)]
    return FileServer(
        "samba", "50.samba", "smbd", "the share", "SKIP", lambda: served, Mock(), Mock(), Mock(), Gate()
    )


def file_system(blocks=10**6, free=10**6, inodes=0, free_inodes=0, flags=0):
    status = os.statvfs_result((4096, 4096, blocks, free, free, inodes, free_inodes, free_inodes, flags, 255))
    return patch("os.statvfs", return_value=status)


@pytest.mark.parametrize(
    ("status", "warnings", "errors"),
    [
        ({"free": 100_001}, 0, 0),
        ({"free": 100_000}, 1, 0),
        ({"free": 1000}, 1, 0),
        ({"free": 10}, 0, 1),
        ({"inodes": 100, "free_inodes": 5}, 1, 0),
        ({"inodes": 100, "free_inodes": 0}, 0, 1),
        ({"inodes": 100, "free_inodes": -1}, 0, 0),
        ({"blocks": 0, "free": 0}, 0, 0),
    ],
)
def test_a_lack_of_space_is_reported_and_fails_no_check(tmp_path, status, warnings, errors) -> None:
    monitor = make_node(tmp_path)
    with file_system(**status):
        shares.check(monitor, sharing_of(tmp_path))
    assert [each.level.name for each in monitor.conditions] == ["WARNING"] * warnings + ["ERROR"] * errors


def test_a_read_only_share_is_an_error_only_if_it_was_writable(tmp_path: Path) -> None:
    sharing, first = sharing_of(tmp_path), make_node(tmp_path)
    read_only = file_system(flags=os.ST_RDONLY)
    with read_only:
        shares.check(first, sharing)
    assert [each.text for each in first.conditions] == [
        f"cannot write to the share '{tmp_path}': its file system is read-only"
    ]
    shares.check(make_node(tmp_path), sharing)
    later = make_node(tmp_path)
    with read_only:
        mount_guard.enforce_mounts(later, sharing)
        shares.check(later, sharing)
    assert [each.code.name for each in later.conditions] == ["share_read_only"]
    assert not sharing.gate.closed


def test_the_watcher_follows_an_option_that_is_set_after_its_start(tmp_path: Path) -> None:
    sharing, watcher = sharing_of(tmp_path), make_node(tmp_path, mount_guard.WATCH_EVENT)
    watched = replace(sharing, has_old_options=True)
    shares.check(make_node(tmp_path, SKIP="yes"), sharing)
    expected_mounts.REMEMBERED.of("samba").write(watcher, {str(tmp_path): False})
    mount_guard.enforce_mounts(watcher, watched)
    assert not sharing.gate.closed
    shares.check(make_node(tmp_path), sharing)
    mount_guard.enforce_mounts(watcher, watched)
    assert sharing.gate.closed


@pytest.fixture
def table(tmp_path, monkeypatch):
    """The host's mounts: a local root, and a cluster file system with another mount inside."""
    found = {"/": mounts.Mount("/", "ext4", "/dev/sda")}
    for directory in (tmp_path / "cluster", tmp_path / "cluster/projects"):
        directory.mkdir()
        found[str(directory)] = mounts.Mount(str(directory), "ceph", "nas")
    monkeypatch.setattr(mounts, "read_mounts", lambda *_table: found)
    return found


def test_a_mount_is_forgotten_when_no_share_uses_it(tmp_path, table) -> None:
    projects = tmp_path / "cluster/projects"
    sharing = replace(sharing_of(tmp_path), shares=lambda: [Share(str(projects))])
    shares.check(make_node(tmp_path), sharing)
    shares.check(make_node(tmp_path), replace(sharing, shares=list))
    del table[str(projects)], table[str(projects.parent)]
    mount_guard.enforce_mounts(make_node(tmp_path), sharing)
    assert not sharing.gate.closed


def test_a_server_is_stopped_only_while_it_cannot_close_a_share_on_the_local_disk(tmp_path, table) -> None:
    projects = tmp_path / "cluster/projects"
    sharing = replace(sharing_of(tmp_path), shares=lambda: [Share(str(projects))])
    shares.check(make_node(tmp_path), sharing)
    del table[str(projects)]
    mount_guard.enforce_mounts(make_node(tmp_path), sharing)
    assert not sharing.gate.closed
    cluster = table.pop(str(projects.parent))
    # A check that began before the unmount must not forget the mount.
    shares.check(make_node(tmp_path), sharing)
    sharing.gate.is_broken = True
    with pytest.raises(ServiceError, match=r"smbd is not started.*no answer"):
        mount_guard.before_start(make_node(tmp_path), sharing)
    sharing.stop.assert_called_once()
    table[cluster.mount_point] = cluster
    mount_guard.enforce_mounts(make_node(tmp_path), sharing)
    sharing.restart.assert_called_once()


@pytest.mark.parametrize("directory", ["volume", "link"])
def test_a_mount_of_fstab_is_missed_below_a_bind_mount_too(tmp_path, table, directory) -> None:
    table[str(tmp_path)] = mounts.Mount(str(tmp_path), "ext4", "/dev/sda", root="/var/srv")
    volume = tmp_path / "volume"
    volume.mkdir()
    (tmp_path / "link").symlink_to(volume)
    (tmp_path / "fstab").write_text(f"/var/srv {tmp_path} none bind\nnas:/ {volume} ceph _netdev\n")
    sharing = replace(sharing_of(tmp_path), shares=lambda: [Share(str(tmp_path / directory))])
    assert mount_guard.before_start(make_node(tmp_path), sharing)
    assert sharing.gate.closed == {str(tmp_path / directory)}
    table[str(volume)] = mounts.Mount(str(volume), "ceph", "nas")
    mount_guard.enforce_mounts(make_node(tmp_path), sharing)
    assert not sharing.gate.closed and not sharing.stop.called


@pytest.mark.parametrize("device", ["", "0:99"])
def test_a_short_unmount_costs_clients_their_state_only_with_another_device(tmp_path, table, device) -> None:
    cluster = str(tmp_path / "cluster")
    sharing = replace(sharing_of(tmp_path), shares=lambda: [Share(cluster)])
    sharing.gate.is_safe = True
    shares.check(make_node(tmp_path), sharing)
    with patch("time.monotonic", return_value=100.0):
        mount_guard.enforce_mounts(make_node(tmp_path), sharing)
        mount = table.pop(cluster)
        mount_guard.enforce_mounts(make_node(tmp_path), sharing)
    assert not sharing.gate.closed
    table[cluster] = replace(mount, device=device)
    mount_guard.enforce_mounts(make_node(tmp_path), sharing)
    assert bool(sharing.gate.outdated) == bool(device)


def test_only_the_daemons_next_event_starts_a_server_that_was_killed_for_a_dead_mount(tmp_path) -> None:
    sharing = sharing_of(tmp_path)
    mount_guard.on_storage_lost(make_node(tmp_path, mount_guard.LOST_EVENT), sharing)
    sharing.kill.assert_called_once()
    mount_guard.enforce_mounts(make_node(tmp_path, mount_guard.WATCH_EVENT), sharing)
    with pytest.raises(ServiceError):
        mount_guard.start_if_mounted(make_node(tmp_path), sharing, sharing.restart)
    sharing.restart.assert_not_called()
    mount_guard.enforce_mounts(make_node(tmp_path), sharing)
    sharing.restart.assert_called_once()
    assert not mount_guard.is_stopped(make_node(tmp_path), "samba")


def test_a_rehearsal_names_an_absent_disk_and_leaves_the_server_and_the_state_alone(tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    file_server = sharing_of(disk)
    assert not shares.rehearse(make_node(tmp_path), file_server).unmounted
    (tmp_path / "fstab").write_text(f"LABEL=stick {disk} ext4 nofail 0 0\n")
    assert list(shares.rehearse(make_node(tmp_path), file_server).unmounted) == [str(disk)]
    (disk / "in use").touch()
    with pytest.raises(ServiceError, match=f"'{disk}' is not mounted.* would not be served"):
        shares.rehearse(make_node(tmp_path), file_server)
    assert shares.rehearse(make_node(tmp_path, SKIP="yes"), file_server) == shares.Rehearsal()
    assert not file_server.stop.called and not (tmp_path / "state").exists()


def test_many_shares_take_turns_and_a_missing_one_stays_in_sight(tmp_path):
    served = [Share(str(tmp_path / f"share{number}")) for number in range(3 * PROBES_MAX)]
    for each in served:
        Path(each.directory).mkdir()
    file_server = replace(sharing_of(tmp_path), shares=lambda: served)

    def count_warnings():
        monitor = make_node(tmp_path)
        shares.check(monitor, file_server)
        return len(monitor.conditions)

    assert count_warnings() == 0
    Path(served[-1].directory).rmdir()
    assert [count_warnings() for _ in range(5)] == [0, 0, 1, 1, 1]


def test_the_files_that_other_releases_read_keep_their_names_and_formats(tmp_path, table):
    cluster = str(tmp_path / "cluster")
    file_server = replace(
        sharing_of(tmp_path), shares=lambda: [Share(cluster)], direct_storage=lambda: [("cephfs", "nas")]
    )
    shares.check(make_node(tmp_path), file_server)
    assert {each.name: json.loads(each.read_text()) for each in tmp_path.glob("state/lasting/*")} == {
        "samba.mounts": {cluster: False},
        "samba.writable": [cluster],
        "samba.served": {"directories": [cluster], "direct": [["cephfs", "nas"]]},
    }
    mount_guard.on_storage_lost(make_node(tmp_path), file_server)
    assert {"mounts.lock", "stopped", "storagelost"} <= set(os.listdir(tmp_path / "state/shares/samba"))
