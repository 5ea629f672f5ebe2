# SPDX-License-Identifier: GPL-3.0-or-later
"""The rules of all exports of a node, and whom they match."""

from __future__ import annotations

import pytest

from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import Export
from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs import served_rules
from ctdbpy.servers.nfs.client_rules import Rule
from ctdbpy.servers.nfs.servers.ganesha import Ganesha
from ctdbpy.servers.nfs.servers.kernel import KernelServer

MANAGED = [Export("/srv/a", ["*", "one(ro)"], id=1000).to_row()]


@pytest.fixture
def node(tmp_path):
    options = {"CTDB_GANESHA_CONF": str(tmp_path / "ganesha.conf"), "CTDB_SYS_ETCDIR": str(tmp_path)}
    return Node(tmp_path, tmp_path, options, is_health_check=True)


def spelled(exports):
    return {
        each.path: each.doubt or " ".join(map(str, each.rules)).replace(",fsid=1000", "") for each in exports
    }


@pytest.mark.parametrize(
    ("hosts", "names", "expected"),
    [
        ("* 192.0.2.7 192.0.2.0/24 0.0.0.0/0", [], True),
        ("192.0.2.8 ::/0", [], False),
        ("ws1 WS1.lab.test *.test ws[0-9].* ws[^a].*", ["ws1.lab.test"], True),
        ("ws2 ws? *.example", ["ws1.lab.test"], False),
        ("@lab ws1 *.test", [], None),
    ],
)
def test_a_rule_matches_by_address_or_by_name(hosts, names, expected):
    for host in hosts.split():
        assert Rule(host).matches("192.0.2.7", names) is expected, host


def test_a_node_without_nfs_has_no_rules(node):
    assert served_rules.served_rules(node, Document()) == []


def test_the_rules_of_ganesha_keep_their_order_and_get_its_defaults(node, tmp_path):
    (tmp_path / "ganesha.conf").write_text("""
        EXPORT_DEFAULTS { Anonymous_Gid = 9; PrivilegedPort = true; }
        EXPORT { Export_Id = 1; Path = /b/; Anonymous_Uid = 0;
                 CLIENT { Clients = 10.1.*, one; Access_Type = RW; } }
        EXPORT { Export_Id = 2; Path = /c; Access_Type = MDONLY; }
        """)
    found = spelled(served_rules.of_ganesha(Ganesha(node), MANAGED))
    assert found["/srv/a"] == "one(ro,anonuid=65534,anongid=65534) *(rw,anonuid=4294967294,anongid=9)"
    assert found["/b"] == "10.1.0.0/16(rw,anonuid=0,anongid=9) one(rw,anonuid=0,anongid=9)"
    assert "MDONLY" in found["/c"]


def test_the_rules_of_the_kernel_come_by_precedence(node, tmp_path):
    (tmp_path / "exports").write_text("/b -anonuid=1 * one(rw)\n/c *(xprtsec=tls)\n")
    found = spelled(served_rules.of_kernel(KernelServer(node), MANAGED))
    assert found["/b"] == "one(rw,anonuid=1,anongid=65534) *(ro,anonuid=1,anongid=65534)"
    assert "xprtsec" in found["/c"]
