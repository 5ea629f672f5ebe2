# SPDX-License-Identifier: GPL-3.0-or-later
"""A host becomes a node: owners, modes and databases are restored, and no existing file is lost."""

from __future__ import annotations

import io
import os
import socket
from dataclasses import replace
from pathlib import Path
from threading import Thread

import pytest

from ctdbpy.backup.collection import HostFile
from ctdbpy.backup.creation import DatabasePart, NodePart, write_part
from ctdbpy.backup.installation import install, scratch_directory
from ctdbpy.backup.manifest import NodeEntry
from ctdbpy.client.backups import write_backup_to
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.store.databases import DatabaseKind, open_database
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import SEQNUM_KEY, RecordHeader

NODE = NodeEntry(2, "10.0.0.3", "", "/var/lib/ctdb/persistent", "/etc/ctdb/nodes")
RECORDS = {b"share": b"docs", SEQNUM_KEY: (7).to_bytes(8, "little")}

pytestmark = pytest.mark.root


@pytest.fixture
def paths(tmp_path: Path) -> Paths:
    """Paths of a host without a daemon: there is no listener at the socket."""
    return replace(Paths.from_environment({}), socket=tmp_path / "socket")


def database(name: str, flags: DbFlag = DbFlag.PERSISTENT) -> DatabasePart:
    file = io.BytesIO()
    with Tdb.in_memory() as tdb:
        for key, value in RECORDS.items():
            tdb.store(key, RecordHeader(7, 1).pack() + value)
        written = write_backup_to(file, name, name, flags, 1, tdb)
    return DatabasePart(name, flags, written.records, file)


def archive(*belongings: HostFile, stored: tuple[DatabasePart, ...] = ()) -> io.BytesIO:
    file = io.BytesIO()
    write_part(file, NodePart(NODE, belongings), stored)
    file.seek(0)
    return file


def test_owners_modes_links_and_databases_are_restored(tmp_path: Path, paths: Paths) -> None:
    stored = (database("registry.tdb"), database("shared.tdb", DbFlag.REPLICATED))
    files = (
        HostFile("/etc/ctdb/nodes", b"10.0.0.3\n", mode=0o640, owner="nobody", group="daemon"),
        HostFile("/etc/ctdb/events/legacy/50.samba.script", target="/usr/share/ctdb/50.samba.script"),
        HostFile("/var/lib/samba/private/key", b"k", mode=0o600, is_secret=True),
        HostFile("/etc/ctdb/strange", b"", owner="nobody-here", mode=0o604),
    )
    done = install(archive(*files, stored=stored), paths, overwrite=False, root=tmp_path)
    assert done.to_do == ("'/etc/ctdb/strange' belongs to root: there is no 'nobody-here:root' on this host",)
    nodes = tmp_path / "etc/ctdb/nodes"
    assert (nodes.read_bytes(), nodes.stat().st_mode & 0o777, nodes.owner()) == (
        b"10.0.0.3\n",
        0o640,
        "nobody",
    )
    assert nodes.group() == "daemon"
    link = tmp_path / "etc/ctdb/events/legacy/50.samba.script"
    assert os.readlink(link) == "/usr/share/ctdb/50.samba.script"
    assert (tmp_path / "var/lib/samba/private").stat().st_mode & 0o777 == 0o700
    persistent = tmp_path / "var/lib/ctdb/persistent"
    assert [path.name for path in persistent.iterdir()] == ["registry.tdb.2"]
    with open_database(persistent, "registry.tdb", 2, DatabaseKind.PERSISTENT) as tdb:
        assert {key: data[RecordHeader.SIZE :] for key, data in tdb.traverse()} == RECORDS
        assert RecordHeader.unpack(tdb.fetch(b"share") or b"") == RecordHeader(7, 1)
    assert (persistent / "registry.tdb.2").stat().st_mode & 0o777 == 0o600
    # No temporary files are left.
    assert [path.name for path in (tmp_path / "var/lib/ctdb").iterdir()] == ["persistent"]


def test_existing_databases_are_moved_away_only_on_request(tmp_path: Path, paths: Paths) -> None:
    install(archive(stored=(database("registry.tdb"),)), paths, overwrite=False, root=tmp_path)
    again = archive(HostFile("/etc/ctdb/nodes", b"new\n"), stored=(database("other.tdb"),))
    with pytest.raises(ClientError, match=r"it has databases already, such as '.*registry\.tdb\.2'"):
        install(again, paths, overwrite=False, root=tmp_path)
    assert not (tmp_path / "etc").exists()
    again.seek(0)
    install(again, paths, overwrite=True, root=tmp_path)
    var = tmp_path / "var/lib/ctdb"
    assert [path.name for path in (var / "persistent").iterdir()] == ["other.tdb.2"]
    [kept] = var.glob("before-restore-*/var/lib/ctdb/persistent/*")
    assert kept.name == "registry.tdb.2"


def test_replaced_files_are_kept_under_names_that_are_not_read(tmp_path: Path, paths: Paths) -> None:
    legacy = tmp_path / "etc/ctdb/events/legacy"
    legacy.mkdir(parents=True)
    (legacy / "05.system.script").symlink_to("/usr/share/ctdb/events/legacy/05.system.script")
    (tmp_path / "etc/ctdb/functions").symlink_to("/usr/share/ctdb/functions")
    (tmp_path / "etc/ctdb/nodes").write_text("old\n")
    (tmp_path / "etc/ctdb/same").write_text("same\n")
    (tmp_path / "etc/ctdbpy").mkdir()
    (tmp_path / "etc/ctdbpy/cluster.yaml").write_text("nodes: []\n")
    files = (HostFile("/etc/ctdb/nodes", b"new\n"), HostFile("/etc/ctdb/same", b"same\n"))
    done = install(archive(*files), paths, overwrite=False, root=tmp_path)
    left = {
        str(path.relative_to(tmp_path / "etc")) for path in (tmp_path / "etc").rglob("*") if not path.is_dir()
    }
    assert left == {"ctdb/functions", "ctdb/nodes", "ctdb/same"}
    [kept] = (tmp_path / "var/lib/ctdb").glob("before-restore-*")
    assert (done.kept, done.to_do) == (str(kept), ())
    assert kept.stat().st_mode & 0o777 == 0o700
    old = {
        str(path.relative_to(kept / "etc")) for path in kept.rglob("*") if path.is_symlink() or path.is_file()
    }
    assert old == {"ctdb/nodes", "ctdb/events/legacy/05.system.script", "ctdbpy/cluster.yaml"}
    assert (kept / "etc/ctdb/nodes").read_text() == "old\n"


def test_nothing_is_written_through_a_link_of_the_backup(tmp_path: Path, paths: Paths) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    files = (HostFile("/etc/ctdb/way", target=str(outside)), HostFile("/etc/ctdb/way/file", b"x"))
    install(archive(*files), paths, overwrite=False, root=tmp_path)
    assert not list(outside.iterdir())


def test_a_file_replaces_a_link_and_not_its_target(tmp_path: Path, paths: Paths) -> None:
    (tmp_path / "etc/ctdb").mkdir(parents=True)
    (tmp_path / "target").write_text("kept")
    (tmp_path / "etc/ctdb/nodes").symlink_to(tmp_path / "target")
    install(archive(HostFile("/etc/ctdb/nodes", b"new\n")), paths, overwrite=False, root=tmp_path)
    assert (tmp_path / "target").read_text() == "kept"
    assert (tmp_path / "etc/ctdb/nodes").read_text() == "new\n"


def test_files_for_an_unmounted_file_system_are_not_restored_yet(tmp_path: Path, paths: Paths) -> None:
    files = (HostFile("/clusterfs/natgw", b"x", mount="/clusterfs"), HostFile("/etc/ctdb/nodes", b"x"))
    [note] = install(archive(*files), paths, overwrite=False, root=tmp_path).to_do
    assert note.startswith("'/clusterfs' is not mounted, so /clusterfs/natgw")
    assert not (tmp_path / "clusterfs").exists()


def test_a_broken_stream_changes_nothing(tmp_path: Path, paths: Paths) -> None:
    whole = archive(HostFile("/etc/ctdb/nodes", b"x"), stored=(database("registry.tdb"),)).getvalue()
    for length in range(0, len(whole), 50):
        with pytest.raises(ClientError):
            install(io.BytesIO(whole[:length]), paths, overwrite=False, root=tmp_path)
    assert not [path for path in tmp_path.rglob("*") if path.is_file()]


@pytest.mark.release
def test_a_host_with_a_running_or_hanging_daemon_is_not_changed(tmp_path: Path, paths: Paths) -> None:
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.bind(str(paths.socket))
        daemon.listen()
        daemon.settimeout(20)
        # This listener accepts the connection, and closes it without an answer.
        ending = Thread(target=lambda: daemon.accept()[0].close())
        ending.start()
        with pytest.raises(ClientError, match="cannot make this host a node"):
            install(archive(), paths, overwrite=True, root=tmp_path)
        ending.join()


def test_leftovers_of_a_killed_process_are_removed_a_day_later(tmp_path: Path) -> None:
    for name, age_s in ((".restore-old", 100_000), (".restore-new", 0)):
        (tmp_path / name).mkdir()
        (tmp_path / name / "secrets").write_text("x")
        now = (tmp_path / name).stat().st_mtime
        os.utime(tmp_path / name, (now - age_s, now - age_s))
    with scratch_directory(tmp_path) as scratch:
        assert scratch.stat().st_mode & 0o777 == 0o700
    assert [path.name for path in tmp_path.iterdir()] == [".restore-new"]


def test_a_file_never_replaces_a_directory(tmp_path: Path, paths: Paths) -> None:
    (tmp_path / "etc/ctdb").mkdir(parents=True)
    (tmp_path / "etc/ctdb/nodes").write_text("old\n")
    files = (HostFile("/etc", b"x"), HostFile("/etc/ctdb", target="/elsewhere"))
    done = install(archive(*files), paths, overwrite=True, root=tmp_path)
    assert [note.partition(":")[0] for note in done.to_do] == [
        "'/etc' is not restored",
        "'/etc/ctdb' is not restored",
    ]
    assert (tmp_path / "etc/ctdb").is_dir()


def test_databases_in_the_backups_directory_count_too(tmp_path: Path, paths: Paths) -> None:
    place = tmp_path / "srv/databases/registry.tdb.2"
    place.parent.mkdir(parents=True)
    place.write_text("records")
    file = io.BytesIO()
    write_part(file, NodePart(replace(NODE, persistent="/srv/databases"), ()), (database("registry.tdb"),))
    file.seek(0)
    with pytest.raises(ClientError, match="it has databases already"):
        install(file, paths, overwrite=False, root=tmp_path)
    assert place.read_text() == "records"


def test_a_restored_cluster_does_not_share_the_arbiter_key_of_its_original(tmp_path, paths):
    key = tmp_path / "etc/ctdbpy/secrets/arbiter.key"
    key.parent.mkdir(parents=True)
    key.write_bytes(b"key")
    backup = archive(HostFile(str(paths.arbiter_key), b"key", mode=0o400, is_secret=True))
    assert install(backup, paths, overwrite=False, root=tmp_path).kept
    assert not key.exists()
