# SPDX-License-Identifier: GPL-3.0-or-later
"""What the status of a single server shows, without asking Samba."""

from __future__ import annotations

import socket

from ctdbpy.nas import overview
from ctdbpy.runtime.node import Node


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
