# SPDX-License-Identifier: GPL-3.0-or-later
"""rpc.statd's list of clients, and the files for which `statd-callout` waits."""

from __future__ import annotations

import pytest

from ctdbpy.runtime.node import Node
from ctdbpy.servers.nfs.handover.client_watch import ClientWatch
from ctdbpy.servers.nfs.servers.kernel import KernelServer

HOST, NAME = "192.0.2.9", "::ffff:192.0.2.9"


@pytest.fixture
def server(tmp_path, monkeypatch):
    (tmp_path / "sm").mkdir()
    monkeypatch.setattr(KernelServer, "statd_directory", lambda _self: tmp_path)
    return KernelServer(Node(tmp_path, tmp_path, {}))


def monitor(directory, file, *names):
    draft = directory / "sm" / f"{file}.new"
    draft.write_text("".join(f"0100007f 000186b5 00000004 00000010 00 {name} node\n" for name in names))
    draft.rename(directory / "sm" / file)
    return directory / "sm" / file


def test_the_callout_passes_a_client_only_while_it_is_recorded(tmp_path, server):
    watch, marker = ClientWatch(tmp_path), tmp_path / "nfs-clients" / NAME
    assert not watch.v3_hosts(server)
    monitor(tmp_path, "clerk.example", NAME)
    watch.wait()
    assert (watch.v3_hosts(server), marker.exists()) == ({HOST}, False)
    watch.acknowledge({HOST})
    assert (watch.names_of({HOST}), marker.exists()) == ([NAME], True)
    watch.acknowledge(set())
    assert not marker.exists()


def test_a_client_that_locks_between_two_listings_is_listed_once(tmp_path, server):
    watch, file = ClientWatch(tmp_path), monitor(tmp_path, HOST, NAME)
    watch.v3_hosts(server)
    file.unlink()
    watch.wait()
    assert [watch.v3_hosts(server), watch.v3_hosts(server)] == [{HOST}, set()]


def test_each_address_of_a_client_with_one_name_is_listed(tmp_path, server):
    watch = ClientWatch(tmp_path)
    assert not watch.v3_hosts(server)
    for hosts in ([HOST], [HOST, "2001:db8::9"], ["2001:db8::9"]):
        monitor(tmp_path, "clerk.example", *hosts)
        watch.wait()
        assert watch.v3_hosts(server) == set(hosts)


def test_a_client_without_an_address_is_reported_and_delays_no_other(tmp_path, server):
    watch = ClientWatch(tmp_path)
    monitor(tmp_path, HOST, NAME)
    monitor(tmp_path, "nobody", "no..body")
    assert watch.v3_hosts(server) == {HOST}
    assert watch.problem.startswith("cannot find the address of the NFSv3 client 'no..body': ")
