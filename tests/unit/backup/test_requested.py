# SPDX-License-Identifier: GPL-3.0-or-later
"""Backups that a command asks for, and the list of backups. The files are real, and the job runs at once."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import pytest

from ctdbpy.backup import catalogue, nightly, requested
from ctdbpy.backup.extraction import verify
from ctdbpy.errors import ClientError
from ctdbpy.runtime import jobs
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.service_control import identify
from tests.unit.backup.test_nightly import Site


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(jobs, "trigger", lambda *_: None)
    site = Site(tmp_path, monkeypatch)
    site._connection.pnn = 0
    return site


def node_of(site):
    return Node.from_environment({"CTDB_TEST_MODE": "yes", "CTDB_BASE": str(site.base), **site.options})


def back_up(site, directory=""):
    node = node_of(site)
    begun = requested.begin(node, directory=str(directory))
    requested.back_up(node)
    return requested.follow(node, attempt_id=begun["id"], step=begun["step"])


def test_backups_of_one_second_have_the_nightly_key_and_replace_no_file(site):
    first, second = back_up(site), back_up(site)
    assert len(site.files()) == 2 and first["path"] != second["path"]
    assert verify(Path(first["path"]), b"").sealed
    with pytest.raises(ClientError, match="cannot decrypt"):
        verify(Path(first["path"]), b"another pass phrase")


def test_without_a_key_a_backup_has_no_secrets_and_a_new_directory_is_only_roots(site, tmp_path):
    site.key.unlink()
    ended = back_up(site, tmp_path / "new")
    assert verify(Path(ended["path"]), b"").sealed is None and not ended["has_secrets"]
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("share/backups", "it lies in the share"),
        ("link/backups", "it lies in the share"),
        ("open", "other users could replace"),
        ("missing/backups", "No such file"),
        ("system/cron.d", "it belongs to the system"),
        ("a\nb", "give an absolute path"),
    ],
)
def test_an_unsafe_directory_is_refused_and_not_created(site, tmp_path, monkeypatch, name, why):
    for each in ("share", "open", "system"):
        (tmp_path / each).mkdir()
    (tmp_path / "open").chmod(0o777)
    (tmp_path / "link").symlink_to("share")
    monkeypatch.setattr(nightly, "_unsafe_places", lambda _node: [("share", tmp_path / "share")])
    monkeypatch.setattr(requested, "_SYSTEM_DIRECTORIES", (str(tmp_path / "system"),))
    with pytest.raises(ClientError, match=why):
        back_up(site, tmp_path / name)
    assert not [each for top in ("share", "open", "system") for each in (tmp_path / top).iterdir()]


def test_a_missing_directory_of_the_nightly_backups_is_not_created(site):
    site.backups.rmdir()
    with pytest.raises(ClientError, match="mount its file system"):
        back_up(site)


def test_a_second_backup_is_refused_until_the_job_of_the_first_is_gone(site):
    node = node_of(site)
    begun = requested.begin(node, directory="")
    with pytest.raises(ClientError, match="is making one"):
        requested.begin(node, directory="")
    requested._ATTEMPT.write(node, replace(requested._ATTEMPT.read(node), process=f"{os.getpid()} 0"))
    assert "its process has ended" in requested.follow(node, attempt_id=begun["id"], step="")["error"]
    assert back_up(site)["path"]


def test_a_job_that_outlasts_its_limit_is_not_waited_for(site):
    node = node_of(site)
    begun = requested.begin(node, directory="")
    running = replace(requested._ATTEMPT.read(node), process=identify(os.getpid()))
    requested._ATTEMPT.write(node, running)
    assert not requested.follow(node, attempt_id=begun["id"], step="")["error"]
    requested._ATTEMPT.write(node, replace(running, asked_s=running.asked_s - 3600))
    assert "it hangs" in requested.follow(node, attempt_id=begun["id"], step="")["error"]


def test_a_key_is_stored_for_root_alone_and_never_replaced(site):
    node = node_of(site)
    requested.store_key(node, passphrase="a long pass phrase", is_dry_run=False)
    with pytest.raises(ClientError, match="has another passphrase"):
        requested.store_key(node, passphrase="another pass phrase", is_dry_run=False)
    site.key.unlink()
    requested.store_key(node, passphrase="l\u00e4ngere Losung", is_dry_run=False)
    assert nightly.load_key(site.key) == "l\u00e4ngere Losung".encode()


def test_the_list_has_the_backups_of_earlier_directories_and_names_a_damaged_one(site, tmp_path):
    site.run()
    site.missing = ["files of node 1: it is off"]
    partial = back_up(site)["path"]
    (site.backups / "cluster-20200101T000000Z.tar.gz").write_text("password")
    (site.backups / "holidays.tar.gz").write_text("no backup")
    assert catalogue.read(node_of(site))["nightly_time"] == "03:00"
    site.options.clear()
    found = catalogue.read(node_of(site))
    kinds = {(each["path"] == partial, each["is_nightly"], each["is_complete"]) for each in found["files"]}
    assert kinds == {(False, True, True), (True, False, False)} and not found["nightly_time"]
    assert found["warnings"] == [
        f"'{site.backups}/cluster-20200101T000000Z.tar.gz' is damaged, or is a backup of a later release"
    ]
