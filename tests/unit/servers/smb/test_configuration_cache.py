# SPDX-License-Identifier: GPL-3.0-or-later
"""When the real testparm runs again, and who waits for it. tests/cluster/test_facts.py has the agent."""

from __future__ import annotations

import os
import socket
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from ctdbpy.conditions import codes
from ctdbpy.config.schema import mounts
from ctdbpy.runtime import jobs
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import configuration_cache, testparm
from ctdbpy.servers.smb.subject import CACHE_CONFIGURATION

pytestmark = pytest.mark.programs("testparm")
SHARE = "[new]\npath = /new\n"


class Samba:
    """An smb.conf with an include, which includes a file that does not exist yet."""

    def __init__(self, home: Path) -> None:
        self.main, self.outer, self.inner = home / "smb.conf", home / "outer.conf", home / "in ner.conf"
        self.main.write_text(f"[global]\r\n Include = {self.outer}\r\n include = /dev/null\r\n")
        self.outer.write_text(f"include = {self.inner}\n")
        self.socket = str(home / "socket")
        self.node = Node(home, home / "state", {"CTDB_SOCKET": self.socket}, is_health_check=True)
        self.seqnum = 1
        self.runs = 0

    def refresh(self) -> int:
        """Run the job, and count the runs of testparm."""
        self.runs = 0
        assert not configuration_cache.refresh(self.node).conditions
        return self.runs

    def is_job_due(self) -> bool:
        return CACHE_CONFIGURATION.inputs(self.node) != CACHE_CONFIGURATION.inputs(self.node)

    def has_share(self) -> bool:
        return "new" in configuration_cache.load(self.node).sections


@pytest.fixture
def samba(tmp_path, monkeypatch) -> Samba:
    samba, run = Samba(tmp_path), testparm._run

    def run_on_own_file(*arguments, **options):
        samba.runs += 1
        return run(*arguments, "--skip-logic-checks", str(samba.main), **options)

    monkeypatch.setattr(testparm, "_run", run_on_own_file)
    monkeypatch.setattr(configuration_cache, "_registry_seqnum", lambda _node: samba.seqnum)
    monkeypatch.setattr(mounts, "mount_of", lambda _path: mounts.Mount("/", "ext4", "/dev/sda"))
    # The first run only finds out which files there are.
    assert [samba.refresh() for _ in range(3)] == [1, 1, 0]
    assert not samba.is_job_due()
    return samba


@pytest.mark.parametrize("file", ["main", "outer", "inner"])
def test_an_edit_of_any_file_is_noticed(samba, file):
    with getattr(samba, file).open("a") as edited:
        edited.write(SHARE)
    assert samba.is_job_due()
    assert [samba.refresh(), samba.refresh()] == [1, 0]
    assert samba.has_share()


def test_an_edit_that_is_undone_between_two_checks_changes_the_version(samba):
    """Otherwise a node would go on publishing a section that it has read meanwhile."""
    version, checksum = configuration_cache.version(samba.node), configuration_cache.checksum(samba.node)
    content = samba.outer.read_text()
    samba.outer.write_text(content + SHARE)
    samba.outer.write_text(content)
    assert samba.is_job_due()
    assert [samba.refresh(), samba.refresh()] == [1, 0]
    assert configuration_cache.checksum(samba.node) == checksum
    assert configuration_cache.version(samba.node) != version


def test_a_change_of_the_registry_is_noticed(samba):
    samba.seqnum += 1
    assert samba.is_job_due()
    assert [samba.refresh(), samba.refresh()] == [1, 0]


def test_only_the_job_reads_files_on_a_cluster_file_system(samba, monkeypatch):
    monkeypatch.setattr(mounts, "mount_of", lambda _path: mounts.Mount("/", "ceph", "nas"))
    assert samba.refresh() == 0
    monkeypatch.setattr(configuration_cache, "_read", Mock(side_effect=AssertionError))
    assert samba.is_job_due()


def test_a_check_waits_for_testparm_only_if_the_daemon_is_gone(samba, monkeypatch):
    monkeypatch.setattr(jobs, "follow", Mock())
    samba.inner.write_text(SHARE)
    with socket.create_server(samba.socket, family=socket.AF_UNIX):
        configuration_cache.follow(samba.node)
    assert jobs.follow.called and not samba.has_share()
    configuration_cache.follow(samba.node)
    assert samba.has_share()


def test_a_full_disk_leaves_the_older_copy_whole(samba):
    before = configuration_cache.text(samba.node)
    samba.inner.write_text(SHARE)
    (samba.node.state / f"samba/smb.{os.getpid()}").symlink_to("/dev/full")
    (condition,) = configuration_cache.refresh(samba.node).conditions
    assert condition.code == codes.SAMBA_CONFIGURATION_STALE
    assert configuration_cache.text(samba.node) == before
    assert samba.refresh() == 1 and samba.has_share()


def test_lists_run_testparm_only_after_a_change_or_for_an_include_with_a_variable(samba, monkeypatch):
    def runs_a_minute_later():
        now_s, samba.runs = time.monotonic(), 0
        with monkeypatch.context() as patch:
            patch.setattr(configuration_cache, "time", Mock(monotonic=lambda: now_s + 60))
            configuration_cache.recent(samba.node)
        return samba.runs

    parse = configuration_cache._parse
    # testparm refuses `clustering = yes` without a daemon.
    monkeypatch.setattr(
        configuration_cache, "_parse", lambda text: parse(f"{text}\n[global]\nclustering = yes")
    )
    assert runs_a_minute_later() == 0
    samba.inner.write_text(SHARE)
    assert "new" in configuration_cache.recent(samba.node).sections
    assert runs_a_minute_later() == 0
    samba.inner.write_text(f"include = {samba.main.parent}/%h.conf\n")
    assert [samba.refresh() for _ in range(3)][-1] == 0
    assert runs_a_minute_later() == 1
