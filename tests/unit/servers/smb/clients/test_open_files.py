# SPDX-License-Identifier: GPL-3.0-or-later
"""Which smbd has an open file. The test's own process stands for one."""

from __future__ import annotations

import os
import subprocess
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ctdbpy.errors import CheckError
from ctdbpy.servers.smb.clients import actions, open_files
from ctdbpy.servers.smb.clients.smbstatus import SmbOpen, SmbStatus
from ctdbpy.servers.smb.smb_conf import SambaConfiguration

READ, WRITE, LIST = 0x120089, 0x12019F, 0x100081
PERSISTENT = "[global]\npersistent handles = yes\n[share]\ncontinuous availability = yes\n"
UNMOUNTED = "[direct]\npath = /volume\nvfs objects = ceph\n"


@pytest.fixture
def smbd(tmp_path):
    """smbd(name, flags, ...) starts a process that has these paths open, and returns its pid."""
    for name in ("share/folder", "share/samba", "elsewhere", "databases"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "link").symlink_to("databases")
    with ExitStack() as stack:

        def start(*files):
            descriptors = []
            for name, flags in files:
                if not (tmp_path / name).exists():
                    (tmp_path / name).touch()
                descriptors.append(os.open(tmp_path / name, flags))
                stack.callback(os.close, descriptors[-1])
            null = subprocess.DEVNULL
            process = subprocess.Popen(
                ["cat"], stdin=subprocess.PIPE, stdout=null, stderr=null, pass_fds=descriptors
            )
            return stack.enter_context(process).pid

        yield start


def snapshot(tmp_path, pid, more="", read_handles=None):
    text = f"[global]\nlock directory = {tmp_path}/share/samba\n[share]\npath = {tmp_path}/share\n{more}"
    read_handles = read_handles or Mock(side_effect=AssertionError("smbstatus is not needed"))
    return open_files.OpenFiles([pid], SambaConfiguration.parse(text), [f"{tmp_path}/link"], read_handles)


def handle(pid, name, access=WRITE, share_path="/volume", **fields):
    return replace(
        SmbOpen(f"0:{pid}", 1, share_path, name, name, access, "DENY_NONE", "NONE", 0, ()), **fields
    )


@pytest.mark.parametrize(
    ("name", "flags", "is_busy"),
    [
        ("share/read", os.O_RDONLY, True),
        ("share/to-be-deleted", os.O_PATH, True),
        ("share/users.tdb", os.O_RDWR, True),
        ("elsewhere/behind-a-link", os.O_RDWR, True),
        ("elsewhere/users.tdb", os.O_RDWR, True),
        ("share/folder", os.O_DIRECTORY, False),
        ("share/folder", os.O_PATH, False),
        ("share/samba/names.tdb", os.O_RDWR, False),
        ("databases/locking.tdb.0", os.O_RDWR, False),
        ("/etc/passwd", os.O_RDONLY, False),
    ],
)
def test_the_kernel_alone_tells_files_from_folders_and_from_sambas_own(tmp_path, smbd, name, flags, is_busy):
    pid = smbd((name, flags))
    assert snapshot(tmp_path, pid).busy_pids() == ({pid} if is_busy else set())


def test_a_deleted_file_is_still_open_and_a_process_that_has_exited_has_none(tmp_path, smbd):
    pid = smbd(("share/gone", os.O_RDWR))
    (tmp_path / "share/gone").unlink()
    assert snapshot(tmp_path, pid).busy_pids() == {pid}
    assert snapshot(tmp_path, 2**22 + 1).busy_pids() == set()


def test_a_process_is_free_only_if_smbstatus_shows_each_descriptor_to_be_persistent(tmp_path, smbd):
    pid = smbd(("share/disk", os.O_RDWR), ("share/disk", os.O_RDONLY))
    persistent = handle(pid, "disk", is_persistent=True)
    for listed, busy in (
        ([persistent, replace(persistent, access_mask=READ)], set()),
        ([persistent, handle(pid, "disk", READ)], {pid}),
        ([persistent], {pid}),
    ):
        assert snapshot(tmp_path, pid, PERSISTENT, Mock(return_value=listed)).busy_pids() == busy
    assert snapshot(tmp_path, smbd(), PERSISTENT).busy_pids() == set()


@pytest.mark.parametrize(
    ("fields", "is_busy"),
    [
        ({"name": "read", "access": READ}, True),
        ({"name": "locked", "access": LIST, "locks": (("R", 0, 1),)}, True),
        ({"name": "folder", "access": LIST}, False),
        ({"name": ".", "access": WRITE}, False),
        ({"name": "disk", "is_persistent": True}, False),
        ({"name": "folder", "access": READ, "share_path": "/mounted"}, False),
    ],
)
def test_a_share_without_a_mount_is_read_twice_since_smbstatus_can_miss_a_file(
    tmp_path, smbd, fields, is_busy
):
    pid = smbd()
    read_handles = Mock(side_effect=[[], [handle(pid, **fields)]])
    assert snapshot(tmp_path, pid, UNMOUNTED, read_handles).busy_pids() == ({pid} if is_busy else set())


def test_the_handles_that_a_drain_names_are_no_folders(tmp_path, smbd):
    pid = smbd(("share/read", os.O_RDONLY), ("share/folder", os.O_DIRECTORY))
    listed = [handle(pid, "read", READ), handle(pid, "folder")]
    assert snapshot(tmp_path, pid, "", lambda: listed).handles() == listed[:1]


def test_processes_are_found_by_their_program():
    assert os.getpid() in open_files.smbd_pids(Path("/proc/self/comm").read_text().strip())


def test_a_configuration_that_cannot_be_read_is_an_error(monkeypatch):
    monkeypatch.setattr(open_files, "smbd_pids", lambda: [7])
    monkeypatch.setattr(
        actions.configuration_cache, "current", Mock(side_effect=CheckError("testparm fails"))
    )
    with pytest.raises(CheckError):
        actions.list_busy_processes(Mock())


@pytest.mark.parametrize(
    ("column", "is_persistent"), [("", False), ("no         ", False), ("yes        ", True)]
)
def test_smbstatus_of_4_25_says_which_handles_are_persistent(monkeypatch, column, is_persistent):
    row = f"2:77  1000  DENY_ALL  0x12019f  RDWR  LEASE(RH)  {column}/fs   a   Tue Jan  5 18:00:00 2027\n"
    monkeypatch.setattr(SmbStatus, "_run", lambda *_: SimpleNamespace(output=row, errors=""))
    (found,) = SmbStatus().read_opens()
    assert (found.pid, found.path, found.is_persistent) == (77, "/fs/a", is_persistent)
