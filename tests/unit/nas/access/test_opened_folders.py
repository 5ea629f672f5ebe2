# SPDX-License-Identifier: GPL-3.0-or-later
"""The search for closed folders that a grant has opened. tests/cluster has the case of release 0.4 itself."""

from __future__ import annotations

import math
import os
import signal

import pytest

from ctdbpy.nas.access import opened_folders
from ctdbpy.nas.access.model import file_settings
from ctdbpy.nas.access.model.closed_files import Rule
from ctdbpy.nas.access.model.file_changes import TreeChange
from ctdbpy.nas.access.tree_permissions import Mode, walk
from ctdbpy.nas.grants import opened_folders as node_action
from ctdbpy.servers.storage.acls import Access, Account
from ctdbpy.servers.storage.shared_directory import MountedDirectory

ERIK = Account(False, 70001, "S-1-22-1-70001")
SMB = {"inherit permissions": "Yes"}


@pytest.fixture
def top(tmp_path):
    for name in (".", "open", "open/hr", "open/hr/below", "private"):
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name).chmod(0o775)
    file = os.open(tmp_path, os.O_DIRECTORY)
    list(walk(MountedDirectory(file), TreeChange(ERIK, Access.MODIFY, smb=SMB), Mode.WRITE))
    (tmp_path / "open/hr").chmod(0o770)
    (tmp_path / "private").chmod(0o700)
    yield MountedDirectory(file)
    os.close(file)


def search(top, depth_max=9, deadline_s=math.inf):
    return list(
        opened_folders.search(top, Rule(file_settings.parse(SMB)), depth_max=depth_max, deadline_s=deadline_s)
    )


def test_a_closed_folder_with_an_effective_grant_is_named_until_the_grant_is_renewed(top):
    assert search(top) == [(("open", "hr"), {ERIK.trustee})]
    for access in (None, Access.MODIFY):
        list(walk(top, TreeChange(ERIK, access, smb=SMB), Mode.WRITE))
    assert not search(top)


def test_the_search_ends_at_its_depth_and_at_its_deadline(top):
    assert not search(top, depth_max=1) and not search(top, deadline_s=0)


def test_a_share_that_hangs_is_named_and_loses_no_earlier_result(tmp_path, monkeypatch):
    def hanging(share, _depth_max, _deadline_s):
        yield {"share": share, "path": f"/{share}/hr", "names": ["erik"]}
        if share == "b":
            signal.pause()

    monkeypatch.setattr(node_action, "_TIMEOUT_S", 2.0)
    found = node_action.search_in_child(["a", "b", "c"], hanging, tmp_path)
    assert [each["path"] for each in found["folders"]] == ["/a/hr", "/b/hr"]
    assert found["unsearched"] == ["b", "c"]
