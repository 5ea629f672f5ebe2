# SPDX-License-Identifier: GPL-3.0-or-later
"""Database files: their flags, refused and damaged files, and health."""

from __future__ import annotations

import os
import resource
from collections.abc import Callable
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest

from ctdbpy.errors import StoreError
from ctdbpy.store import reserves
from ctdbpy.store.databases import (
    CorruptDatabase,
    DatabaseKind,
    HealthDatabase,
    open_database,
    open_flags,
    persistent_files,
    remove_blank_files,
    unusable_files,
)
from ctdbpy.store.tdb import OpenError, Tdb, robust_mutexes_supported
from ctdbpy.store.workers.waiter_ipc import Op
from tests.unit.store.conftest import WaiterProcess

VOLATILE, PERSISTENT, REPLICATED = DatabaseKind.VOLATILE, DatabaseKind.PERSISTENT, DatabaseKind.REPLICATED
NOW = datetime(2026, 3, 4, 5, 6, 7, tzinfo=UTC)


def test_flags_are_the_same_as_samba_gets_from_ctdbd() -> None:
    assert robust_mutexes_supported()
    assert open_flags(VOLATILE, mutexes=True) == 7233
    assert open_flags(VOLATILE, mutexes=False) == 3137
    assert open_flags(REPLICATED, mutexes=True) == 3137
    assert open_flags(PERSISTENT, mutexes=True) == 1024


@pytest.mark.parametrize("kind", [VOLATILE, REPLICATED])
def test_a_volatile_database_begins_empty(tmp_path: Path, kind: DatabaseKind) -> None:
    for _ in range(2):
        with open_database(tmp_path, "a.tdb", 3, kind, hash_size=101) as tdb:
            assert tdb.path == str(tmp_path / "a.tdb.3")
            assert tdb.hash_size == 101
            assert list(tdb.traverse()) == []
            tdb.store(b"key", b"value")


def test_a_volatile_database_still_in_use_is_refused(
    tmp_path: Path, start_waiter: Callable[[Tdb], WaiterProcess]
) -> None:
    with open_database(tmp_path, "a.tdb", 0, VOLATILE) as tdb:
        tdb.store(b"key", b"value")
        waiter = start_waiter(tdb)
        waiter.ask(Op.CHAIN, b"key")
    with pytest.raises(StoreError, match="it is not empty, so another process has it open"):
        open_database(tmp_path, "a.tdb", 0, VOLATILE)


def test_a_persistent_database_keeps_its_content(tmp_path: Path) -> None:
    with open_database(tmp_path, "a.tdb", 0, PERSISTENT) as tdb:
        tdb.store(b"key", b"value")
    with open_database(tmp_path, "a.tdb", 0, PERSISTENT) as tdb:
        assert tdb.fetch(b"key") == b"value"


def spoil_records(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[600:2000] = b"\xff" * 1400
    path.write_bytes(content)


def spoil_header(path: Path) -> None:
    path.write_bytes(b"x" * path.stat().st_size)


def truncate(path: Path) -> None:
    os.truncate(path, 10)


@pytest.mark.parametrize("spoil", [spoil_records, spoil_header, truncate])
def test_a_corrupt_persistent_database_is_put_aside_and_named(
    tmp_path: Path, spoil: Callable[[Path], None]
) -> None:
    path = tmp_path / "a.tdb.0"
    with open_database(tmp_path, "a.tdb", 0, PERSISTENT, hash_size=101) as tdb:
        for number in range(100):
            tdb.store(b"%d" % number, b"x" * 100)
    spoil(path)
    spoilt = path.read_bytes()
    with pytest.raises(CorruptDatabase, match=r"cannot use database 'a.tdb': .* is corrupt") as caught:
        open_database(tmp_path, "a.tdb", 0, PERSISTENT, now=NOW)
    assert caught.value.name == "a.tdb"
    assert caught.value.moved_to == str(tmp_path / "a.tdb.0.corrupted.20260304050607.0Z")
    assert Path(caught.value.moved_to).read_bytes()[10:] == spoilt[10:]
    assert persistent_files(tmp_path, 0) == {}
    with open_database(tmp_path, "a.tdb", 0, PERSISTENT) as tdb:
        assert list(tdb.traverse()) == []


def test_errors_other_than_corruption_move_no_file(tmp_path: Path) -> None:
    with open_database(tmp_path, "a.tdb", 0, PERSISTENT) as tdb:
        tdb.store(b"key", b"value")
        with pytest.raises(OpenError, match="EBUSY"):
            open_database(tmp_path, "a.tdb", 0, PERSISTENT)
        assert tdb.fetch(b"key") == b"value"
    (tmp_path / "b.tdb.0").mkdir()
    with pytest.raises(OpenError, match="EISDIR"):
        open_database(tmp_path, "b.tdb", 0, PERSISTENT)
    assert sorted(os.listdir(tmp_path)) == ["a.tdb.0", "b.tdb.0"]


@contextmanager
def full_disk():
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


def test_a_file_that_found_no_space_is_not_left_as_a_damaged_copy(tmp_path):
    for _attempt in range(2):
        with full_disk(), pytest.raises(StoreError, match="cannot make"):
            open_database(tmp_path, "a.tdb", 0, PERSISTENT)
    assert os.listdir(tmp_path) == []
    open_database(tmp_path, "a.tdb", 0, PERSISTENT).close()


def test_a_corrupt_file_stays_while_there_is_no_space_for_a_new_one(tmp_path):
    path = tmp_path / "a.tdb.0"
    path.write_bytes(b"x" * 5000)
    with full_disk(), pytest.raises(StoreError, match=r"is corrupt .* cannot make"):
        open_database(tmp_path, "a.tdb", 0, PERSISTENT)
    assert os.listdir(tmp_path) == [path.name]
    with pytest.raises(CorruptDatabase) as caught:
        open_database(tmp_path, "a.tdb", 0, PERSISTENT)
    assert list(tmp_path.iterdir()) == [Path(caught.value.moved_to)]


def test_only_persistent_files_of_this_node_are_found(tmp_path: Path) -> None:
    for name in ("b.tdb.1", "a.tdb.1", "a.tdb.11", "c.tdb.0", "a.tdb.1.corrupted.20260304050607.0Z", "x.1"):
        (tmp_path / name).touch()
    (tmp_path / "d.tdb.1").mkdir()
    assert persistent_files(tmp_path, 1) == {"a.tdb": tmp_path / "a.tdb.1", "b.tdb": tmp_path / "b.tdb.1"}


def test_only_blank_files_without_a_journal_are_removed(tmp_path: Path) -> None:
    zeros = bytes(400_000)
    contents = {"a.tdb.1": b"", "b.tdb.1": zeros, "c.tdb.1": zeros + b"x", "d.tdb.1": b"", "e.tdb.0": b""}
    for name, content in (contents | {".d.tdb.1.journal": b"frames"}).items():
        (tmp_path / name).write_bytes(content)
    open_database(tmp_path, "f.tdb", 1, PERSISTENT).close()
    assert [each.name for each in remove_blank_files(tmp_path, 1)] == ["a.tdb.1", "b.tdb.1"]
    assert list(persistent_files(tmp_path, 1)) == ["c.tdb", "d.tdb", "f.tdb"]


def test_health_survives_the_daemon(tmp_path: Path) -> None:
    health = HealthDatabase(tmp_path, 2)
    assert health.reason("a.tdb") is None
    health.set_unhealthy("a.tdb", "corrupt")
    health.set_unhealthy("b.tdb", "lost")
    health.set_healthy("b.tdb")
    health.set_healthy("c.tdb")
    health.close()
    health = HealthDatabase(tmp_path, 2)
    assert list(health) == [("a.tdb", "corrupt")]
    assert health.reason("a.tdb") == "corrupt"
    health.close()
    with Tdb.open(tmp_path / "persistent_health.tdb.2") as tdb:
        assert list(tdb.traverse()) == [(b"a.tdb", b"corrupt")]


@pytest.mark.parametrize("before", [None, b"corrupt"])
def test_a_new_health_file_is_on_disk_without_a_commit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: bytes | None
) -> None:
    path = tmp_path / "persistent_health.tdb.0"
    if before:
        path.write_bytes(before)
    synced: list[Path] = []
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append(Path(f"/proc/self/fd/{fd}").readlink()))
    HealthDatabase(tmp_path, 0).close()
    assert synced == [path, tmp_path]


def test_a_corrupt_health_file_is_replaced(tmp_path: Path) -> None:
    (tmp_path / "persistent_health.tdb.0").write_bytes(b"x" * 5000)
    health = HealthDatabase(tmp_path, 0)
    assert list(health) == []
    health.close()


def test_a_file_with_an_invalid_database_name_is_reported_separately(tmp_path: Path) -> None:
    odd = tmp_path / "\udcff.tdb.0"
    for path in (odd, tmp_path / "a.tdb.0"):
        path.touch()
    assert persistent_files(tmp_path, 0) == {"a.tdb": tmp_path / "a.tdb.0"}
    assert unusable_files(tmp_path, 0) == [odd]


def test_health_is_kept_for_any_name(tmp_path: Path) -> None:
    health = HealthDatabase(tmp_path, 0)
    health.set_unhealthy("\udcff.tdb", "\udcff")
    assert health.reason("\udcff.tdb") == r"\udcff"
    health.set_healthy("\udcff.tdb")
    assert health.reason("\udcff.tdb") is None
    health.close()


@pytest.mark.parametrize(
    ("name", "chains"),
    [("brlock_persistent.tdb", 10007), ("group_mapping.tdb", 131), ("secrets.tdb", 100001)],
)
def test_the_hash_table_fits_the_database(tmp_path, name, chains):
    with open_database(tmp_path, name, 0, DatabaseKind.PERSISTENT) as tdb:
        assert tdb.hash_size == chains


@pytest.mark.parametrize(
    ("name", "tunable", "chains"),
    [("locking.tdb", 100001, 100001), ("g_lock.tdb", 100001, 10007), ("g_lock.tdb", 200003, 200003)],
)
def test_small_volatile_databases_get_fewer_chains_unless_the_tunable_is_set(tmp_path, name, tunable, chains):
    if reserves.is_on_tmpfs(tmp_path):
        chains = max(chains, 26003)
    with open_database(tmp_path, name, 0, DatabaseKind.VOLATILE, hash_size=tunable) as tdb:
        assert tdb.hash_size == chains


@pytest.mark.parametrize("name", ["locking.tdb", "g_lock.tdb"])
def test_the_first_recovery_of_a_volatile_database_fits_into_its_reserve(tmp_path, name):
    with open_database(tmp_path, name, 0, DatabaseKind.VOLATILE) as tdb:
        limit = tdb.map_size + reserves._wanted_bytes(tdb)
        tdb.store(b"key", bytes(100))
        with tdb.transaction():
            tdb.wipe_all()
            tdb.store(b"key", bytes(100))
        assert tdb.map_size <= limit


@pytest.mark.parametrize("is_disk_full", [False, True])
def test_an_existing_file_gets_the_smaller_hash_table_and_loses_nothing(tmp_path, is_disk_full):
    path, records = (
        tmp_path / "group_mapping.tdb.0",
        {b"%d" % number: bytes(24 + number) for number in range(500)},
    )
    with Tdb.open(path, hash_size=100001) as tdb:
        for key, value in records.items():
            tdb.store(key, value)
    path.chmod(0o640)
    if is_disk_full:
        (tmp_path / ".group_mapping.tdb.0.new").mkdir()  # The copy cannot be written then, either.
    with open_database(tmp_path, "group_mapping.tdb", 0, PERSISTENT) as tdb:
        assert (tdb.hash_size, dict(tdb.traverse())) == (100001 if is_disk_full else 131, records)
    assert path.stat().st_mode & 0o777 == 0o640
    assert persistent_files(tmp_path, 0) == {"group_mapping.tdb": path}
