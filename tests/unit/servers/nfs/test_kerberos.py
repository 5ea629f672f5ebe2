# SPDX-License-Identifier: GPL-3.0-or-later
"""The watcher of the keytab. tests/cluster/test_nfs_kerberos.py has a real domain."""

from __future__ import annotations

import socket

from ctdbpy.runtime.node import Node
from ctdbpy.servers.domain import keytabs, machine_account
from ctdbpy.servers.domain.machine_account import MachineAccount
from ctdbpy.servers.nfs import kerberos
from ctdbpy.servers.nfs.servers.kernel import KernelServer

EXPORT = {"path": "/a", "export_id": 1000, "clients": ["*(sec=krb5)"], "read_only": True, "root_squash": True}


def test_the_keytab_follows_each_new_password_until_the_daemon_exits(tmp_path, monkeypatch):
    def next_seqnum(_node):
        if len(seqnums) == 1:
            daemon.accept()[0].close()
        return seqnums.pop(0)

    def read_account():
        return MachineAccount("NAS", "LAB.TEST", "today", [(18, keys.pop(0))])

    seqnums, keys, registered = [1, 1, 2], [b"first key", b"second key"], []
    monkeypatch.setattr(keytabs, "secrets_seqnum", next_seqnum)
    monkeypatch.setattr(machine_account, "read", read_account)
    monkeypatch.setattr(MachineAccount, "register", lambda _self, service: registered.append(service))
    monkeypatch.setattr(kerberos, "_POLL_S", 0)
    (tmp_path / "events/legacy").mkdir(parents=True)
    (tmp_path / "events/legacy/60.nfs.script").touch(0o755)
    options = {"CTDB_SYS_ETCDIR": str(tmp_path), "CTDB_SOCKET": str(tmp_path / "socket")}
    server = KernelServer(Node(tmp_path, tmp_path, options))
    kerberos.configure(server, [EXPORT])
    with socket.create_server(options["CTDB_SOCKET"], family=socket.AF_UNIX) as daemon:
        kerberos.watch(server.node)
    assert b"second key" in server.keytab.read_bytes()
    assert registered == ["nfs"]
