# SPDX-License-Identifier: GPL-3.0-or-later
"""Files of many nodes become one backup: complete or absent, for its owner only, with secrets encrypted."""

from __future__ import annotations

import io
import os
import resource
import signal
from pathlib import Path

import pytest

from ctdbpy.backup.collection import HostFile
from ctdbpy.backup.creation import DatabasePart, NodePart, new_path, prune_backups, write_cluster
from ctdbpy.backup.extraction import read_manifest, unpack_cluster, verify
from ctdbpy.backup.manifest import NodeEntry
from ctdbpy.client.backups import write_backup
from ctdbpy.errors import ClientError
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import DbFlag

PASSWORD = b"correct horse"


def node(number: int, *belongings: HostFile, missing: tuple[str, ...] = ()) -> NodePart:
    return NodePart(
        NodeEntry(number, f"10.0.0.{number}", "", "/var/lib/ctdb/persistent", "/etc/ctdb/nodes"),
        belongings,
        missing,
    )


def stored(name: str, content: bytes) -> DatabasePart:
    return DatabasePart(name, DbFlag.PERSISTENT, 1, io.BytesIO(content))


PARTS = [
    node(
        number,
        HostFile("/etc/ctdb/nodes", b"all\n"),
        HostFile("/etc/ctdb/public_addresses", b"1\n" if number else b"0\n"),
        HostFile("/etc/krb5.keytab", PASSWORD, mode=0o600, is_secret=True),
    )
    for number in range(3)
]
DATABASES = [stored("registry.tdb", b"shares"), stored("secrets.tdb", PASSWORD)]


@pytest.mark.release
def test_every_node_gets_its_own_files_back(tmp_path: Path) -> None:
    path = tmp_path / "backup"
    write_cluster(path, PARTS, DATABASES, [], b"key")
    assert path.stat().st_mode & 0o777 == 0o600
    manifest = verify(path, b"key")
    names = {each.path: each.member.name for each in manifest.files if each.member and 0 in each.nodes}
    assert names == {
        "/etc/ctdb/nodes": "files/etc/ctdb/nodes",
        "/etc/ctdb/public_addresses": "node-0/etc/ctdb/public_addresses",
    }
    (tmp_path / "scratch").mkdir()
    found = unpack_cluster(path, tmp_path / "scratch", b"key")
    assert [sorted(part.belongings, key=lambda each: each.path) for part in found.parts] == [
        list(part.belongings) for part in PARTS
    ]
    assert {each.name: place.read_bytes() for each, place in found.databases} == {
        "registry.tdb": b"shares",
        "secrets.tdb": PASSWORD,
    }


@pytest.mark.programs("gpg")
def test_secrets_cannot_be_read_without_their_passphrase(tmp_path: Path) -> None:
    path = tmp_path / "backup"
    write_cluster(path, PARTS, DATABASES, [], b"key")
    (tmp_path / "scratch").mkdir()
    found = unpack_cluster(path, tmp_path / "scratch", b"")
    assert [each.name for each, _place in found.databases] == ["registry.tdb"]
    assert all(PASSWORD not in each.read_bytes() for each in tmp_path.rglob("*") if each.is_file())
    with pytest.raises(ClientError, match="is it the right passphrase"):
        verify(path, b"another")


def test_a_full_disk_does_not_damage_the_previous_backup(tmp_path: Path) -> None:
    path = tmp_path / "backup"
    path.write_bytes(b"the one before")
    large = [node(0, HostFile("/etc/ctdb/large", os.urandom(1 << 20)))]
    before = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, limits[1]))
    try:
        with pytest.raises(OSError, match="File too large"):
            write_cluster(path, large, [], [], b"")
        with pytest.raises((OSError, ClientError)):
            write_cluster(path, [node(0)], [stored("secrets.tdb", os.urandom(1 << 20))], [], b"key")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        signal.signal(signal.SIGXFSZ, before)
    assert path.read_bytes() == b"the one before"
    assert list(tmp_path.iterdir()) == [path]


def test_missing_parts_are_reported(tmp_path: Path) -> None:
    parts = [node(0), node(1, missing=("'/etc/ctdb/x': Input/output error",))]
    write_cluster(tmp_path / "backup", parts, [], ["files of node 2: no answer in 60 s"], b"")
    assert read_manifest(tmp_path / "backup").missing == (
        "files of node 2: no answer in 60 s",
        "node 1: '/etc/ctdb/x': Input/output error",
    )


def test_old_backups_are_deleted_but_incomplete_ones_replace_no_complete_one(tmp_path: Path) -> None:
    names = [
        "cluster-20260101T000000Z.tar.gz",
        "cluster-20260102T000000Z.tar.gz",
        *(f"cluster-202601{day:02}T000000Z.partial.tar.gz" for day in range(3, 9)),
        "cluster-notes.txt",
        ".cluster-20260101T000000Z.tar.gz.77.part",
    ]
    for name in names:
        (tmp_path / name).touch()
    os.utime(tmp_path / names[-1], (0, 0))
    prune_backups(tmp_path, 2)
    assert sorted(path.name for path in tmp_path.iterdir()) == [
        "cluster-20260101T000000Z.tar.gz",
        "cluster-20260102T000000Z.tar.gz",
        "cluster-20260107T000000Z.partial.tar.gz",
        "cluster-20260108T000000Z.partial.tar.gz",
        "cluster-notes.txt",
    ]


def test_the_name_of_an_incomplete_backup_says_so(tmp_path: Path) -> None:
    assert new_path(tmp_path, is_whole=False).name.endswith("Z.partial.tar.gz")
    assert new_path(tmp_path, is_whole=True).name.endswith("Z.tar.gz")


def test_backups_of_one_database_and_of_a_cluster_are_distinguished(tmp_path: Path) -> None:
    path = tmp_path / "backup"
    with Tdb.in_memory() as tdb:
        write_backup(str(path), "registry.tdb", DbFlag.PERSISTENT, 1, tdb)
    with pytest.raises(ClientError, match=r"it has database 'registry\.tdb' alone; use `ctdbctl db restore`"):
        read_manifest(path)


def test_a_backup_that_was_renamed_is_neither_counted_nor_deleted(tmp_path: Path) -> None:
    names = [
        "cluster-2025.tar.gz",
        "cluster-20250101T000000Z-before-upgrade.tar.gz",
        "cluster-20240101T000000Z.tar.gz",
    ]
    for name in names:
        (tmp_path / name).touch()
    assert prune_backups(tmp_path, 1) == []
