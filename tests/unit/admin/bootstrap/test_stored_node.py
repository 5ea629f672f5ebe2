# SPDX-License-Identifier: GPL-3.0-or-later
"""What a node's files say without its daemon, and how a single server's address changes in them."""

from __future__ import annotations

import os

import pytest

from ctdbpy.admin.bootstrap.stored_node import NotSingle, require_single
from ctdbpy.config.configuration import load
from ctdbpy.config.paths import Paths
from ctdbpy.config.validation.plausibility import file_errors
from ctdbpy.core.quorum import Quorum, QuorumConfig, QuorumRule
from ctdbpy.daemon.files import own_address
from ctdbpy.daemon.files.quorum_file import QuorumFile
from ctdbpy.errors import ConfigError, StoreError
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.records import SEQNUM_KEY, RecordHeader

LOST = "203.0.113.7"
ONE = "version: 1\nnodes:  # ours\n  - {number: 0, address: 127.0.0.1}\n"
TWO = ONE + "  - {number: 1, address: 203.0.113.8}\n"
SHRUNK = ONE + "  - {number: 1, deleted: true}\n"


def node_with(home, text, members=(), address="127.0.0.1"):
    paths = Paths.from_environment({"CTDB_TEST_MODE": "yes", "CTDB_BASE": str(home)})
    for directory in paths.databases:
        directory.mkdir(parents=True)
    paths.cluster.write_text(text.replace("127.0.0.1", address))
    if members:
        QuorumFile(paths.state, 0, address).write(QuorumConfig(3, QuorumRule(Quorum.NONE, members)).text)
    return paths


@pytest.mark.parametrize(("text", "members"), [(ONE, ()), (SHRUNK, (0,)), ("[", (0,))])
def test_a_node_is_alone_if_no_file_names_another(tmp_path, text, members):
    assert require_single(node_with(tmp_path, text, members)).pnn == 0


@pytest.mark.parametrize(
    ("text", "members"), [(TWO, ()), (TWO, (0,)), (ONE, (0, 1)), ("[", (0, 1)), (TWO + "typo: 1\n", (0,))]
)
def test_one_file_that_names_another_node_is_enough_to_refuse(tmp_path, text, members):
    with pytest.raises(NotSingle):
        require_single(node_with(tmp_path, text, members))


def test_a_node_without_a_readable_file_is_not_taken_to_be_alone(tmp_path):
    with pytest.raises(ConfigError):
        require_single(node_with(tmp_path, "["))


def test_a_locked_database_is_read_without_its_deleted_records(tmp_path):
    node = require_single(node_with(tmp_path, ONE))
    with Tdb.open(node.database_file("passdb.tdb"), open_flags=os.O_RDWR | os.O_CREAT) as tdb:
        for key, value in {b"nina": b"hash", b"removed": b"", SEQNUM_KEY: bytes(8)}.items():
            tdb.store(key, bytes(RecordHeader.SIZE) + value)
        tdb.lockall()
        assert node.read_database("passdb.tdb") == {b"nina": b"hash"}
    assert node.read_database("registry.tdb") == {}


def test_a_damaged_database_is_not_taken_for_an_empty_one(tmp_path):
    node = require_single(node_with(tmp_path, ONE))
    node.database_file("passdb.tdb").write_text("junk")
    with pytest.raises(StoreError, match=r"passdb\.tdb\.0': it is damaged"):
        node.read_database("passdb.tdb")


def test_a_single_server_that_has_lost_its_address_starts_on_the_loopback(tmp_path):
    paths = node_with(tmp_path, ONE, (0,), LOST)
    paths.local_folders.touch()
    (warning,) = own_address.replace_if_lost(paths)
    assert LOST in warning and paths.cluster.read_text() == ONE
    assert QuorumFile(paths.state, 0, "127.0.0.1").read().version == 3
    assert own_address.replace_if_lost(paths) == []


@pytest.mark.parametrize(("text", "is_served"), [(ONE, False), (TWO, True), (SHRUNK, True)])
def test_no_other_host_takes_itself_for_a_node_whose_address_it_lacks(tmp_path, text, is_served):
    paths = node_with(tmp_path, text, address=LOST)
    if is_served:
        paths.local_folders.touch()
    with pytest.raises(ConfigError, match="cannot find this node"):
        own_address.replace_if_lost(paths)
        load(paths)
    assert LOST in paths.cluster.read_text()


def test_a_node_on_the_loopback_gets_no_peer_on_another_host(tmp_path):
    (error,) = file_errors(load(node_with(tmp_path, TWO)).cluster)
    assert "serve --address" in error
