# SPDX-License-Identifier: GPL-3.0-or-later
"""A node's files reach only a caller that has the cluster key. `test_backup` runs this between daemons."""

from __future__ import annotations

import base64
import json
import os
import zlib

import pytest

from ctdbpy.backup import link_transfer
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.runtime.node import Node
from ctdbpy.wire.cluster_keys import ClusterKey, keys_text
from ctdbpy.wire.extensions import ACTION_BYTES_MAX

OLD, NEW, FOREIGN = (ClusterKey(f"0000000{number}", bytes([number]) * 32) for number in (1, 2, 3))

pytestmark = pytest.mark.root


class Peer:
    """A node in the middle of a key rotation. It keeps what its daemon would see."""

    def __init__(self, directory):
        self.node = Node.from_environment({"CTDB_BASE": str(directory), "CTDB_TEST_MODE": "yes"})
        self.file = directory / "rc.local"
        self.file.write_text("a password")
        key_file = Paths.from_environment(self.node.environ).cluster_key
        key_file.touch(0o400)
        key_file.write_text(keys_text((NEW, OLD)))
        self.answers = []
        self.after_answer = lambda: None

    def run(self, _connection, nodes, _action, *, request):
        self.answers.append(link_transfer.send(self.node, request=request))
        self.after_answer()
        return {nodes[0]: self.answers[-1]}, {}

    def fetch(self, key):
        part = link_transfer.fetch(None, 2, [key], secrets=True)
        return next(each.content for each in part.belongings if each.path == str(self.file))


@pytest.fixture
def peer(tmp_path, monkeypatch):
    peer = Peer(tmp_path)
    monkeypatch.setattr(link_transfer, "run_on_nodes", peer.run)
    monkeypatch.setattr("ctdbpy.backup.collection.is_system_path", lambda _path: False)
    return peer


@pytest.mark.parametrize("key", [OLD, NEW])
def test_each_key_of_the_node_gets_the_files_and_the_answer_is_encrypted(peer, key):
    assert peer.fetch(key) == b"a password"
    (answer,) = map(base64.b64decode, peer.answers)
    for offset in range(64):
        with pytest.raises(zlib.error):
            zlib.decompress(answer[offset:])


def test_a_caller_without_the_key_gets_nothing(peer):
    with pytest.raises(ClientError, match="only to root"):
        peer.fetch(FOREIGN)
    for request in ("", "?", json.dumps({"node": 2, "secrets": True, "offset": 0})):
        with pytest.raises(ClientError, match="only to root"):
            link_transfer.send(peer.node, request=request)
    assert not peer.answers


@pytest.mark.release
def test_large_files_come_in_chunks_and_never_as_a_mix_of_two_versions(peer):
    first, second = os.urandom(ACTION_BYTES_MAX), os.urandom(ACTION_BYTES_MAX)
    peer.file.write_bytes(first)
    peer.after_answer = lambda: peer.file.write_bytes(second)
    assert peer.fetch(NEW) == second
    assert max(map(len, peer.answers)) < ACTION_BYTES_MAX
