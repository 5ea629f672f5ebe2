# SPDX-License-Identifier: GPL-3.0-or-later
"""The restore of a whole cluster adds itself to the backup's audit trail."""

from __future__ import annotations

from types import SimpleNamespace

from ctdbpy.backup import cluster_restore
from ctdbpy.client import backups
from ctdbpy.client.authors import Author
from ctdbpy.nas.audit import trail
from ctdbpy.servers.storage.share_database import DATABASE
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import DbFlag
from ctdbpy.wire.records import RecordHeader, db_id_of


def test_the_backup_stays_whole_and_gets_a_record_for_each_restore(tmp_path):
    file = tmp_path / "backup"
    with Tdb.open(tmp_path / "shares.tdb") as tdb:
        tdb.store(b"nas", RecordHeader(7, 0).pack() + b"{}")
        backups.write_backup(str(file), DATABASE, DbFlag.PERSISTENT, db_id_of(DATABASE), tdb)
    unpacked = SimpleNamespace(databases=[(SimpleNamespace(name=DATABASE), file)])
    for user in ("alice", "bob"):
        cluster_restore.record_restore(unpacked, 0, Author(user, "ctdbctl backup restore"))

    backup = backups.read_backup(str(file))
    backups.check_backup(backup)
    values = {each.key: each.value for buffer in backups.read_buffers(backup) for each in buffer.records}
    assert values[b"nas"] == b"{}"
    assert [each.user for each in trail.decode(values)] == ["alice", "bob"]
