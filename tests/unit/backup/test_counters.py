# SPDX-License-Identifier: GPL-3.0-or-later
"""A restored cluster gives out no id that was assigned after its backup."""

from __future__ import annotations

import os
import subprocess
from dataclasses import replace

import pytest

from ctdbpy.backup import counters, nightly
from ctdbpy.backup.nightly_schedule import Result, Series
from ctdbpy.nas import store
from ctdbpy.nas.entries import Export, User
from ctdbpy.nas.kinds.account.kind import with_ids
from ctdbpy.servers.nfs.export_table import IDS
from ctdbpy.servers.storage.share_database import DATABASE
from ctdbpy.store.tdb import Tdb


class Values(dict):
    def fetch(self, key):
        return self.get(key, b"")

    def store(self, key, value):
        self[key] = value


def add(values, name, used=()):
    """Add a user and an export, and return their ids."""
    document = store.decode(values.fetch)
    user, export = User(name), Export(f"/fs/{name}", ["*"])
    document.propose({**with_ids(document, {user.key: user}, used), export.key: export})
    values.update(store.encode(document))
    return document.find(user).id, document.find(export).id


def test_a_new_user_or_export_gets_no_id_from_after_the_backup():
    cluster = Values()
    add(cluster, "anna")
    backup = Values(cluster)
    lost_uid, lost_export_id = add(cluster, "olga")
    counters.advance(DATABASE, backup, {})
    assert add(backup, "quinn") == (lost_uid + 10_000, lost_export_id + 1000)


@pytest.mark.skipif(os.geteuid() != 0, reason="pdbedit adds users only for root")
def test_samba_gives_a_new_user_a_sid_beyond_the_margin(tmp_path):
    conf = tmp_path / "smb.conf"
    folders = ("private dir", "state directory", "cache directory", "lock directory")
    conf.write_text("[global]\n" + "".join(f"{name} = {tmp_path}\n" for name in folders))

    def add_user(name):
        argv = ["pdbedit", "-s", conf, "--create", "--password-from-stdin", "--user", name]
        said = subprocess.check_output(argv, input="secret\nsecret\n", text=True, timeout=60)
        return int(said.partition("User SID:")[2].split()[0].rpartition("-")[2])

    rid = add_user("daemon")
    with Tdb.open(tmp_path / "passdb.tdb") as tdb:
        counters.advance("passdb.tdb", tdb, {})
    assert add_user("bin") == rid + 1 + 10_000


def test_a_restore_ends_the_attempt_that_has_made_its_backup():
    values = Values()
    running = Series("/backups", has_secrets=True, number=1, result=Result.RUNNING)
    failed = replace(running, directory="/other", result=Result.FAILED)
    nightly._SERIES.update_in(values, lambda _none: [running, failed])
    nightly.end_attempts(values)
    assert nightly._SERIES.update_in(values, list) == [replace(running, result=Result.COMPLETE), failed]


def test_the_margin_also_holds_for_a_backup_without_users_and_exports():
    backup = Values()
    counters.advance(DATABASE, backup, {})
    # A node leaves the NFS server alone until the first export.
    assert store.decode(backup.fetch).next_export_id == IDS.start
    lost_uid, lost_export_id = add(Values(), "olga")
    assert add(backup, "quinn") == (lost_uid + 10_000, lost_export_id + 1000)


def test_a_range_of_the_hosts_does_not_use_the_margin_up():
    idmap_range = [(10_000, 999_999)]
    backup = Values()
    counters.advance(DATABASE, backup, {})
    assert add(backup, "quinn", idmap_range)[0] == add(Values(), "olga", idmap_range)[0] + 10_000


def test_a_second_restore_goes_beyond_the_counters_of_the_first():
    first, second = Values(), Values()
    counters.advance(DATABASE, first, {})
    reached = counters.read(DATABASE, first.fetch)
    lost_uid, lost_export_id = add(first, "olga")
    counters.advance(DATABASE, second, {**reached, "of a later release": 7})
    assert add(second, "quinn") == (lost_uid + 10_000, lost_export_id + 1000)
