# SPDX-License-Identifier: GPL-3.0-or-later
"""Samba's module fileid needs /etc/mtab."""

from __future__ import annotations

from ctdbpy.conditions import codes
from ctdbpy.runtime.node import Node
from ctdbpy.servers.smb import file_id_claims
from ctdbpy.servers.smb.file_id_claims import _Memory


def find_conflict(etc, tmp_path, monkeypatch):
    ids = {"/cluster": {"fsname": "1"}}
    monkeypatch.setattr(file_id_claims, "_observe", lambda *_: _Memory(ids=ids, served=ids))
    node = Node(tmp_path, tmp_path, {"CTDB_SYS_ETCDIR": str(etc), "CTDB_SOCKET": str(tmp_path / "none")})
    return file_id_claims.find_conflict(node, is_stopped=True)


def test_a_node_makes_the_link_before_smbd_may_run(tmp_path, monkeypatch):
    assert find_conflict(tmp_path, tmp_path, monkeypatch) is None
    assert " /proc proc " in (tmp_path / "mtab").read_text()


def test_smbd_must_not_run_if_the_link_cannot_be_made(tmp_path, monkeypatch):
    assert find_conflict(tmp_path / "missing", tmp_path, monkeypatch).code == codes.MOUNT_TABLE_MISSING
