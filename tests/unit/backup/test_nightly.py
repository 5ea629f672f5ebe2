# SPDX-License-Identifier: GPL-3.0-or-later
"""The job of the nightly backup, with real files. The daemon, its record and ssh are stand-ins."""

from __future__ import annotations

import json
import time
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from ctdbpy.backup import cluster_backup, creation, nightly
from ctdbpy.backup.collection import HostFile
from ctdbpy.backup.creation import NodePart
from ctdbpy.backup.extraction import read_manifest, verify
from ctdbpy.backup.manifest import NodeEntry
from ctdbpy.backup.nightly_schedule import SAME_NODE_RETRY_S, Series
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.locations import Share

DAY_S = 24 * 3600


class Site:
    """Two nodes with one directory, and the record that they share."""

    def __init__(self, directory, patch):
        self.base, self.backups = directory / "etc", directory / "backups"
        self.key = self.base / "secrets/backup.key"
        self.key.parent.mkdir(parents=True)
        self.key.touch(0o600)
        self.key.write_text("a long pass phrase\n")
        self.backups.mkdir(0o700)
        self.options = {"CTDB_BACKUP_DIR": str(self.backups), "CTDB_BACKUP_SECRETS": "no"}
        self.now_s = time.time()
        self.other_key = self.key.read_bytes()
        self.missing = []
        self.record = "[]"
        self._connection = MagicMock()
        self._connection.__enter__.return_value = self._connection
        nodes = [SimpleNamespace(pnn=pnn, flags=0) for pnn in (0, 1)]
        patch.setattr(time, "time", lambda: self.now_s)
        patch.setattr(nightly, "_SERIES", self)
        patch.setattr(Node, "connect", lambda _node: self._connection)
        patch.setattr(nightly.Cluster, "nodes", lambda _self: nodes)
        patch.setattr(cluster_backup, "require_active", lambda *_args: None)
        patch.setattr(cluster_backup, "_nodes", lambda _connection: nodes)
        patch.setattr(cluster_backup, "_fetch_parts", self._fetch_parts)
        patch.setattr(creation, "read_databases", lambda *_args, **_options: ([], []))

    def read(self, _connection):
        return typed_json.decoder(list[Series])(json.loads(self.record))

    def update(self, connection, change):
        self.record = json.dumps(typed_json.encode(change(Site.read(self, connection))))

    def run(self, pnn=0, *, after_s=0):
        """Run the job, and return what the status would show."""
        self.now_s += after_s
        self._connection.pnn = pnn
        environ = {"CTDB_TEST_MODE": "yes", "CTDB_BASE": str(self.base), **self.options}
        outcome = nightly.back_up_if_due(Node.from_environment(environ))
        return "\n".join(each.text for each in outcome.conditions or ())

    def files(self):
        return sorted(path.name for path in self.backups.iterdir())

    def _fetch_parts(self, _connection, _nodes, *, secrets):
        parts = []
        for pnn, key in enumerate((self.key.read_bytes() if secrets else b"", self.other_key)):
            files = [HostFile("/etc/ctdb/nodes", b"all\n")]
            if secrets:
                files.append(HostFile(str(self.key), key, is_secret=True))
            parts.append(
                NodePart(NodeEntry(pnn, f"10.0.0.{pnn}", "", "/var/p", "/etc/ctdb/nodes"), tuple(files))
            )
        return parts, list(self.missing)


@pytest.fixture
def site(tmp_path, monkeypatch):
    return Site(tmp_path, monkeypatch)


def test_one_node_makes_the_backup_and_only_root_reads_it(site):
    assert site.run(1) == site.run(0, after_s=1) == site.run(1, after_s=1) == ""
    (path,) = site.backups.iterdir()
    assert path.stat().st_mode & 0o777 == 0o600
    assert len(verify(path, b"").nodes) == 2


def test_a_node_that_comes_second_with_its_commit_makes_none(site):
    site.run(1)
    site.read = lambda _connection: []
    assert site.run(0, after_s=1) == ""
    assert len(site.files()) == 1


def test_pruning_deletes_only_the_oldest_of_its_own_series(site):
    site.options["CTDB_BACKUP_KEEP"] = "2"
    site.run()
    (first,) = site.files()
    others = [
        "cluster-20200101T000000Z.tar.gz",
        "nightly-1000000-20200101T000000Z.tar.gz",
        first.replace(".tar", "-mine.tar"),
    ]
    for name in others:
        (site.backups / name).touch()
    for _ in range(4):
        assert site.run(after_s=DAY_S + 3600) == ""
    assert set(others) < set(site.files())
    assert len(site.files()) == len(others) + 2
    assert first not in site.files()


def test_incomplete_backups_are_reported_kept_once_a_night_and_replace_no_complete_one(site):
    site.options |= {"CTDB_BACKUP_KEEP": "2", "CTDB_BACKUP_TIME": time.strftime("%H:%M")}
    site.now_s += 120
    site.run()
    site.missing = ["files of node 1: it is off"]
    lacks = "the nightly backup lacks files of node 1: it is off"
    assert site.run(after_s=DAY_S + 3600) == site.run(1) == lacks
    before = site.files()
    assert [".partial" in name for name in before] == [False, True]
    for _ in range(3):
        assert site.run(after_s=SAME_NODE_RETRY_S) == lacks
    assert site.files() == before

    site.missing = []
    assert site.run(after_s=SAME_NODE_RETRY_S) == site.run(1) == ""
    assert len(site.files()) == 3


def test_each_node_reports_a_failure_until_a_retry_succeeds(site, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(creation, "write_cluster", MagicMock(side_effect=OSError(28, "No space left")))
        assert site.run(0).endswith("No space left")
    assert site.run(1, after_s=60).startswith("the nightly backup fails: on node 0: cannot write")
    assert site.files() == []
    assert site.run(1, after_s=3600) == site.run(0) == ""
    assert len(site.files()) == 1


@pytest.mark.release
@pytest.mark.programs("gpg")
def test_secrets_are_encrypted_and_need_the_same_key_on_all_nodes(site):
    del site.options["CTDB_BACKUP_SECRETS"]
    assert site.run() == ""
    (path,) = site.backups.iterdir()
    assert read_manifest(path).sealed
    site.other_key = b"another\n"
    assert site.run(after_s=DAY_S + 3600).endswith("backup.key' differs on node 1")


@pytest.mark.parametrize(
    ("mistake", "said"),
    [
        (lambda site: site.backups.rmdir(), "create it with 'mkdir -m 700'"),
        (lambda site: site.backups.chmod(0o775), "other users could replace backups"),
        (lambda site: site.options.update(CTDB_BACKUP_DIR=str(site.key)), "it is not a directory"),
        (lambda site: site.options.update(CTDB_BACKUP_DIR=str(site.key.parent)), "configuration directory"),
        (lambda site: site.options.update(CTDB_BACKUP_DIR="backups"), "an absolute path"),
        (lambda site: site.options.update(CTDB_BACKUP_TIME="24:00"), "a time of day"),
        (lambda site: site.options.update(CTDB_BACKUP_KEEP="0"), "it must be from 1"),
        (lambda site: site.key.unlink(), "or set CTDB_BACKUP_SECRETS to 'no'"),
        (lambda site: site.key.chmod(0o640), "mode 600"),
        (lambda site: site.key.write_text("\n"), "its first line is empty"),
    ],
)
def test_a_node_with_a_mistake_says_so_and_leaves_the_backup_to_the_others(site, mistake, said):
    del site.options["CTDB_BACKUP_SECRETS"]
    site.key.parent.chmod(0o700)
    mistake(site)
    assert said in site.run()
    assert site.record == "[]"
    assert not list(site.backups.glob("*"))


def test_a_directory_in_a_share_or_an_export_is_refused_also_behind_a_link(site, tmp_path, monkeypatch):
    shares, exports = [Share(str(tmp_path / "back")), Share(str(tmp_path), is_parent=True)], []
    monkeypatch.setattr(Node, "is_enabled", lambda _self, _script: True)
    monkeypatch.setattr(
        nightly.configuration_cache, "load", lambda _node: SimpleNamespace(shares=lambda: shares)
    )
    monkeypatch.setattr(nightly, "configured_server", lambda _node: SimpleNamespace(exports=lambda: exports))
    (tmp_path / "link").symlink_to(site.backups)
    site.options["CTDB_BACKUP_DIR"] = str(tmp_path / "link")
    assert site.run() == ""
    exports.append(Share(str(site.backups)))
    assert "it lies in the export" in site.run()
    shares.append(Share(str(tmp_path)))
    assert "it lies in the share" in site.run()
