# SPDX-License-Identifier: GPL-3.0-or-later
"""The settings of a new kernel server, as nfs-utils reads them."""

from __future__ import annotations

import subprocess

import pytest

from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs import setup

STOCK = "[mountd]\nmanage-gids=y\n# port=0\n"


@pytest.mark.parametrize(
    ("files", "has_old_clients", "expected"),
    [
        ({}, False, ["597", "599", "n"]),
        ({}, True, ["597", "599", ""]),
        ({"nfs.conf": f"{STOCK}port = 700\n"}, False, ["700", "", ""]),
        ({"exports": "/fs *(rw)\n"}, False, ["", "", ""]),
    ],
)
@pytest.mark.programs("/usr/sbin/nfsconf")
def test_only_a_kernel_server_that_nobody_uses_is_configured(tmp_path, files, has_old_clients, expected):
    def value(*name):
        argv = ["/usr/sbin/nfsconf", "--file", tmp_path / "nfs.conf", "--get", *name]
        return subprocess.run(argv, capture_output=True, text=True, check=False, timeout=30).stdout.strip()

    for name, text in ({"nfs.conf": STOCK} | files).items():
        (tmp_path / name).write_text(text)
    options = {
        "CTDB_NFS_SERVER": "kernel",
        "CTDB_SYS_ETCDIR": str(tmp_path),
        "CTDB_SERVICE_MANAGER": "commands",
    }
    node = Node(tmp_path, tmp_path, options)
    setup.configure_if_new(node, has_old_clients=has_old_clients)
    assert [value("mountd", "port"), value("lockd", "udp-port"), value("nfsd", "vers4")] == expected
