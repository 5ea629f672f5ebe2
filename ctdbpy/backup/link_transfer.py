# SPDX-License-Identifier: GPL-3.0-or-later
"""Fetches a node's files over the cluster's own links, by a node action.

Each client of a daemon may run node actions, also the API, which has no privileges. So the request and the
answer are encrypted with a key that is derived from the cluster key, which only root on a node can read.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import zlib
from collections.abc import Sequence
from dataclasses import asdict
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ctdbpy.backup.collection import HostFile
from ctdbpy.backup.creation import NodePart, collect_local_part
from ctdbpy.backup.manifest import NodeEntry
from ctdbpy.backup.subject import SEND_FILES
from ctdbpy.client.connection import Connection
from ctdbpy.config.key_file import read_keys
from ctdbpy.config.paths import Paths
from ctdbpy.errors import ClientError
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.node_actions import run_on_nodes
from ctdbpy.wire.cluster_keys import BACKUP, ClusterKey
from ctdbpy.wire.extensions import ACTION_BYTES_MAX

#: In base64, a chunk has to fit into the result of an action. Nearly all nodes need only one.
_CHUNK_BYTES: Final = ACTION_BYTES_MAX // 2
_NONCE_BYTES: Final = 12
_CHECKSUM_BYTES: Final = 32
_ATTEMPTS: Final = 3
#: What a request is bound to. An answer is bound to its request, so that no other can take its place.
_REQUEST: Final = "request"


def fetch(connection: Connection, pnn: int, keys: Sequence[ClusterKey], *, secrets: bool) -> NodePart:
    """The files of a running node. Raises ClientError."""
    if not keys:
        raise ClientError("the cluster has no key; see 'ctdbctl cluster key --help'")
    for _ in range(_ATTEMPTS):
        packed = _fetch_chunks(connection, pnn, keys[0], secrets=secrets)
        if packed is not None:
            return _unpack(packed)
    raise ClientError("its files change while they are read")


def send(node: Node, *, request: str) -> str:
    """The action: returns the checksum of all packed files, and one chunk of them. Raises CtdbpyError.

    It collects the files again for each chunk, so that it leaves no copy of them behind.
    """
    paths = Paths.from_environment(node.environ)
    key, plain = _decrypt(read_keys(paths.cluster_key), request, _REQUEST)
    asked = json.loads(plain)
    packed = _pack(collect_local_part(paths, asked["node"], secrets=asked["secrets"]))
    chunk = packed[asked["offset"] : asked["offset"] + _CHUNK_BYTES]
    return _encrypt(key, _checksum(packed) + chunk, request)


def _fetch_chunks(connection: Connection, pnn: int, key: ClusterKey, *, secrets: bool) -> bytes | None:
    """None if the node's files have changed between two chunks."""
    packed = b""
    while True:
        asked = {"node": pnn, "secrets": secrets, "offset": len(packed)}
        request = _encrypt(key, json.dumps(asked).encode(), _REQUEST)
        answers, errors = run_on_nodes(connection, [pnn], SEND_FILES, request=request)
        if errors:
            raise ClientError(errors[pnn])
        _key, answer = _decrypt([key], answers[pnn], request)
        checksum, chunk = answer[:_CHECKSUM_BYTES], answer[_CHECKSUM_BYTES:]
        packed += chunk
        if _checksum(packed) == checksum:
            return packed
        if not chunk:
            return None


def _checksum(packed: bytes) -> bytes:
    return hashlib.sha256(packed).digest()


def _pack(part: NodePart) -> bytes:
    """Unlike an archive, this has no times, so the same files give the same bytes."""
    files = [asdict(each) | {"content": base64.b64encode(each.content).decode()} for each in part.belongings]
    fields = {"node": asdict(part.node), "files": files, "missing": part.missing}
    return zlib.compress(json.dumps(fields).encode())


def _unpack(packed: bytes) -> NodePart:
    fields = json.loads(zlib.decompress(packed))
    try:
        files = [
            HostFile(**each | {"content": base64.b64decode(each["content"])}) for each in fields["files"]
        ]
        return NodePart(NodeEntry(**fields["node"]), tuple(files), tuple(fields["missing"]))
    except (KeyError, TypeError):
        raise ClientError("its release sends its files in another format") from None


def _encrypt(key: ClusterKey, data: bytes, context: str) -> str:
    nonce = os.urandom(_NONCE_BYTES)
    encrypted = AESGCM(key.derive(BACKUP)).encrypt(nonce, data, context.encode())
    return base64.b64encode(nonce + encrypted).decode()


def _decrypt(keys: Sequence[ClusterKey], text: str, context: str) -> tuple[ClusterKey, bytes]:
    """The key that fits, and the data. During a rotation, a node has several keys. Raises ClientError."""
    for key in keys:
        try:
            data = base64.b64decode(text)
            nonce, encrypted = data[:_NONCE_BYTES], data[_NONCE_BYTES:]
            return key, AESGCM(key.derive(BACKUP)).decrypt(nonce, encrypted, context.encode())
        except (InvalidTag, ValueError):
            continue
    raise ClientError("it sends its files only to root on a node with the same cluster key")
