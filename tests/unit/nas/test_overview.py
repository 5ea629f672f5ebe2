# SPDX-License-Identifier: GPL-3.0-or-later
"""What the status of a single server shows, without asking Samba."""

from __future__ import annotations

import socket

from ctdbpy.nas import overview
from ctdbpy.nas.kinds.export.model import Export, to_rows
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs import managed_exports
from ctdbpy.servers.nfs.servers.selection import configured_server


def test_only_file_shares_and_other_hosts_are_shown(tmp_path):
    environ = {"CTDB_BASE": str(tmp_path), "CTDB_SCRIPT_VARDIR": str(tmp_path)}
    node = Node.from_environment(environ)
    (tmp_path / "events/legacy").mkdir(parents=True)
    (tmp_path / "events/legacy/50.samba.script").touch(0o755)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        (node.state_dir("samba") / "smb.conf").write_text(
            f"[global]\nsmb ports = {server.getsockname()[1]}\n[homes]\nvalid users = %S\n"
            f"[print$]\npath = /\n[usb]\npath = {tmp_path}/usb\n[docs]\npath = {tmp_path}\n"
        )
        found = overview.read(node)
    docs, usb = found["rows"]
    assert docs["size_bytes"] >= docs["free_bytes"] > 0
    assert usb["error"] == "No such file or directory"
    assert found["clients"] == {"SMB": []}


def test_an_export_of_cephfs_is_shown_with_its_directory_on_this_host(tmp_path):
    (tmp_path / "ganesha.conf").touch()
    (tmp_path / "events/legacy").mkdir(parents=True)
    (tmp_path / "events/legacy/60.nfs.script").touch(0o755)
    options = {"CTDB_NFS_SERVER": "ganesha", "CTDB_GANESHA_CONF": str(tmp_path / "ganesha.conf")}
    node = Node.from_environment({"CTDB_BASE": str(tmp_path), "CTDB_SCRIPT_VARDIR": str(tmp_path), **options})
    export = Export(str(tmp_path), ["*"], id=7, fsal={"Name": "CEPH", "Path": "/builds", "User_Id": "nas"})
    managed_exports.set_wanted(node, to_rows([export]))
    managed_exports.write_file(node, configured_server(node))
    (row,) = overview.read(node)["rows"]
    assert (row["share"], row["path"]) == (str(tmp_path), str(tmp_path))
    assert row["size_bytes"]
