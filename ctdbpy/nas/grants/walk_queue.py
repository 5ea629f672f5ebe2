# SPDX-License-Identifier: GPL-3.0-or-later
"""The stored walks: grants and revokes on their way through a share's files. Functions raise CtdbpyError.

A walk is stored in the transaction that changes the share's lists, and is never rolled back. The walks of one
directory run in their order. Any node can claim the first one, and confirms its claim as it goes. Another
node takes it over if that node is out of service, cannot reach the directory, or has been silent for long.

Walks have a record of their own, because older releases would drop them from the document.
"""

from __future__ import annotations

import json
import logging
import time
import zlib
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import InvalidArgument
from ctdbpy.nas import store
from ctdbpy.nas.grants.messages import Stage, Walk
from ctdbpy.runtime import typed_json
from ctdbpy.runtime.node import Node
from ctdbpy.servers.storage import share_database

log = logging.getLogger(__name__)

_KEY: Final = b"walks"
_WAITING_MAX: Final = 200
#: So many results are kept for the commands that wait for them, and so many failures for the status.
_ENDED_MAX: Final = 20
#: A claim ends after so long without a confirmation. Each takeover doubles that, for folders that list
#: slowly.
_SILENCE_MAX_S: Final = 60


def read(node: Node) -> list[Walk]:
    """All walks in their order, from this node's copy."""
    return _decode(share_database.fetch(node, _KEY)[_KEY])


@contextmanager
def editing(node: Node) -> Iterator[list[Walk]]:
    """Commit the block's changes of the walks."""
    with store.connect(node) as connection, share_database.transaction(connection) as started:
        walks = _decode(started.fetch(_KEY))
        yield walks
        _store(started, walks)


def require_room(node: Node) -> None:
    if sum(each.stage is not Stage.ENDED for each in read(node)) >= _WAITING_MAX:
        raise InvalidArgument(
            f"cannot begin another grant or revoke: {_WAITING_MAX} wait; see 'ctdbctl status'"
        )


def append(started: Transaction, new: list[Walk]) -> None:
    """Add walks. Each takes the place of an earlier failure for the same account."""
    walks = _decode(started.fetch(_KEY))
    subjects = {(each.directory, each.grant.account) for each in new}
    for each in walks:
        if (each.directory, each.grant.account) in subjects:
            each.is_superseded = True
    _store(started, [*walks, *(replace(each, confirmed_s=time.time()) for each in new)])


def queue_of(walk: Walk) -> str:
    """A short name for the walks of its directory."""
    return f"{zlib.crc32(ascii(walk.directory).encode()):08x}"


def firsts(walks: list[Walk]) -> dict[str, Walk]:
    """By queue, the walk whose turn it is."""
    found: dict[str, Walk] = {}
    for each in walks:
        if each.stage is not Stage.ENDED:
            found.setdefault(queue_of(each), each)
    return found


def may_claim(walk: Walk, pnn: int, active: Collection[int]) -> bool:
    """A wrong clock only makes a node take over early. The other one stops at its next confirmation."""
    if walk.node in (None, pnn) or walk.node not in active:
        return True
    return is_silent(walk)


def is_silent(walk: Walk) -> bool:
    """Whether nothing has been heard of a walk for long."""
    return abs(time.time() - walk.confirmed_s) > _SILENCE_MAX_S << walk.takeovers


def _store(started: Transaction, walks: list[Walk]) -> None:
    ended = [each for each in walks if each.stage is Stage.ENDED]
    kept = {each.id for each in sorted(ended, key=lambda each: each.confirmed_s)[-_ENDED_MAX:]}
    kept |= {each.id for each in [each for each in ended if each.has_failed][-_ENDED_MAX:]}
    walks = [each for each in walks if each.stage is not Stage.ENDED or each.id in kept]
    started.store(_KEY, json.dumps(typed_json.encode(walks), separators=(",", ":")).encode())


def _decode(value: bytes) -> list[Walk]:
    try:
        return typed_json.decoder(list[Walk])(json.loads(value or b"[]"))
    except ValueError as error:
        # A damaged record must not block each later revoke.
        log.error("cannot read the stored grants, so repeat those that were running: %s", error)
        return []
