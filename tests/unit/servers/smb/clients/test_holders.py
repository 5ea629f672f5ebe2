# SPDX-License-Identifier: GPL-3.0-or-later
"""Which handles lose something when their connection ends."""

from __future__ import annotations

import os
from contextlib import ExitStack, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from ctdbpy.core.failover.failback import HOLD_TIMEOUT_S
from ctdbpy.errors import ServiceError
from ctdbpy.runtime import commands
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb.clients import actions, descriptors
from ctdbpy.servers.smb.clients.holders import held_by
from ctdbpy.servers.smb.clients.smbstatus import SmbOpen

READ, WRITE, DELETE, ATTRIBUTES = 0x120089, 0x12019F, 0x10080, 0x80


@pytest.mark.parametrize(
    ("access", "deny", "oplock", "locks", "held"),
    [
        (READ, "DENY_NONE", "NONE", (), []),
        (READ, "DENY_NONE", "LEASE(RH)", (), []),
        (READ, "DENY_NONE", "LEVEL_II", (), []),
        (ATTRIBUTES, "DENY_ALL", "LEASE(RWH)", (), []),
        (READ, "DENY_NONE", "NONE", (("R", 0, 1),), ["lock"]),
        (WRITE, "DENY_NONE", "NONE", (), ["writer"]),
        (DELETE, "DENY_NONE", "NONE", (), ["writer"]),
        (READ, "DENY_WRITE", "NONE", (), ["share mode"]),
        (READ, "DENY_NONE", "LEASE(RWH)", (), ["cached locks"]),
        (READ, "DENY_NONE", "BATCH", (), ["cached locks"]),
        (WRITE, "DENY_ALL", "EXCLUSIVE", (("W", 0, 1),), ["lock", "writer", "share mode", "cached locks"]),
    ],
)
def test_only_a_reader_that_shares_the_file_has_nothing_to_lose(access, deny, oplock, locks, held):
    assert held_by(SmbOpen("0:7", 1000, "/fs", "a", "a", access, deny, oplock, 0, locks)) == held


def test_the_kernel_names_the_files_of_shares_that_are_open_for_their_data(tmp_path):
    (tmp_path / "share/folder").mkdir(parents=True)
    (tmp_path / "link").symlink_to("share")
    with ExitStack() as stack:
        for name, flags in (
            ("share/folder/read", os.O_CREAT | os.O_RDONLY),
            ("share/written", os.O_CREAT | os.O_WRONLY),
            ("share/written", os.O_PATH),
            ("share/folder", os.O_DIRECTORY),
            ("share/locking.tdb.0", os.O_CREAT | os.O_RDWR),
            ("shared", os.O_CREAT | os.O_RDWR),
        ):
            stack.callback(os.close, os.open(tmp_path / name, flags))
        (tmp_path / "share/written").unlink()
        found = descriptors.read([f"{tmp_path}/link"], Path("/proc/self/comm").read_text().strip())
    assert found == {
        descriptors.Descriptor(os.getpid(), *each) for each in (("read", False), ("written", True))
    }


def test_the_check_before_a_failback_ends_smbstatus_when_its_answer_is_of_no_use(monkeypatch):
    timeouts_s = []

    def hang(_argv, *, timeout_s, **_options):
        timeouts_s.append(timeout_s)
        raise ServiceError("timed out")

    monkeypatch.setattr(commands, "run", hang)
    monkeypatch.setattr(Node, "connect", lambda _node, **_: nullcontext(SimpleNamespace(pnn=0)))
    monkeypatch.setattr(actions.configuration_cache, "load", lambda _node: None)
    with pytest.raises(ServiceError):
        actions.list_holding_processes(Node.from_environment({}))
    assert max(timeouts_s) <= HOLD_TIMEOUT_S
