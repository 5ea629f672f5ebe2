# SPDX-License-Identifier: GPL-3.0-or-later
"""Whether all nodes see the same file system at a path, also at that of the cluster lock."""

from __future__ import annotations

import os
import secrets
from typing import Final

from ctdbpy.admin.qualify.context import Failed, Found, NotTested, Stage, Test
from ctdbpy.admin.qualify.pool import Refused


def same(stage: Stage) -> Found:
    """A file that one node makes is there on all others."""
    first, *others = stage.hands()
    text = secrets.token_hex(8)
    file = stage.make(first, "same", text=text)
    apart = [other.node.pnn for other in others if other.ask("read", file=file) != text]
    if apart:
        mounts = {pnn: facts.get("mount", {}) for pnn, facts in stage.facts.items()}
        kinds = ", ".join(
            f"{each['kind']} '{each['source']}' on node {pnn}" for pnn, each in mounts.items() if each
        )
        raise Failed(
            f"a new file of {first.node} is not there on node {', '.join(map(str, apart))}: they see "
            f"different file systems ({kinds})",
            repair="mount the cluster file system there on all nodes",
        )
    return Found(f"{len(others) + 1} nodes")


def cluster_lock(stage: Stage) -> Found:
    """The cluster lock is the same file on all nodes, and locks on it are exclusive."""
    locks = {pnn: facts.get("lock", "") for pnn, facts in stage.facts.items()}
    if not any(locks.values()):
        raise NotTested("no cluster lock is configured", counts=False)
    if len(set(locks.values())) > 1:
        told = ", ".join(f"'{lock or 'none'}' on node {pnn}" for pnn, lock in locks.items())
        raise Failed(
            f"nodes have different cluster locks: {told}", repair="make the setting the same everywhere"
        )
    lock = next(iter(locks.values()))
    if lock.startswith("!"):
        raise NotTested(f"the cluster lock is a program: '{lock[1:]}'", counts=False)
    first, *others = stage.hands()
    # The lock itself belongs to the leader, so use a file beside it.
    file = f"{os.path.dirname(lock)}/.ctdbpy-qualify-{secrets.token_hex(8)}"
    stage.crew.note_leftover(file)
    try:
        first.ask("make", file=file, size=1)
    except Refused as error:
        raise NotTested(f"cannot make a file beside the cluster lock '{lock}': {error}") from None
    try:
        first.ask("lock", file=file)
        for other in others:
            try:
                is_free = other.ask("try_lock", file=file)
            except Refused:
                raise Failed(
                    f"the cluster lock '{lock}' is not one file for all: {other.node} does not see what "
                    f"{first.node} writes beside it",
                    repair="put the cluster lock on the cluster file system",
                ) from None
            if is_free:
                raise Failed(f"{other.node} gets a lock beside '{lock}' that {first.node} holds")
    finally:
        first.ask("remove", path=file)
    return Found(lock)


TESTS: Final = (
    Test("places.same", "one file system on all nodes", "each node has files of its own", same),
    Test(
        "places.lock",
        "the cluster lock is one file",
        "split brain: both halves of a cluster serve",
        cluster_lock,
    ),
)
