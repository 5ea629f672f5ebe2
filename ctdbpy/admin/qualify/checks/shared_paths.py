# SPDX-License-Identifier: GPL-3.0-or-later
"""Whether all nodes see the same file system at a path, also at that of the cluster lock."""

from __future__ import annotations

import os
import secrets
from typing import Final

from ctdbpy.admin.qualify.context import CheckFailed, Measurement, NotTested, RunContext, Test
from ctdbpy.admin.qualify.pool import StepFailed


def check_same_file_system(context: RunContext) -> Measurement:
    """A file that one node makes is there on all others."""
    first, *others = context.new_agents()
    text = secrets.token_hex(8)
    file = context.create_file(first, "same", text=text)
    missing_on = [other.node.pnn for other in others if other.call("read", file=file) != text]
    if missing_on:
        mounts = {pnn: facts.get("mount", {}) for pnn, facts in context.facts.items()}
        kinds = ", ".join(
            f"{each['kind']} '{each['source']}' on node {pnn}" for pnn, each in mounts.items() if each
        )
        raise CheckFailed(
            f"a new file of {first.node} is not there on node {', '.join(map(str, missing_on))}: they see "
            f"different file systems ({kinds})",
            repair="mount the cluster file system there on all nodes",
        )
    return Measurement(f"{len(others) + 1} nodes")


def check_cluster_lock(context: RunContext) -> Measurement:
    """The cluster lock is the same file on all nodes, and locks on it are exclusive."""
    locks = {pnn: facts.get("lock", "") for pnn, facts in context.facts.items()}
    if not any(locks.values()):
        raise NotTested("no cluster lock is configured", counts=False)
    if len(set(locks.values())) > 1:
        listed = ", ".join(f"'{lock or 'none'}' on node {pnn}" for pnn, lock in locks.items())
        raise CheckFailed(
            f"nodes have different cluster locks: {listed}", repair="make the setting the same everywhere"
        )
    lock = next(iter(locks.values()))
    if lock.startswith("!"):
        raise NotTested(f"the cluster lock is a program: '{lock[1:]}'", counts=False)
    first, *others = context.new_agents()
    # The lock itself belongs to the leader, so use a file beside it.
    file = f"{os.path.dirname(lock)}/.ctdbpy-qualify-{secrets.token_hex(8)}"
    context.pool.register_cleanup(file)
    try:
        first.call("make", file=file, size=1)
    except StepFailed as error:
        raise NotTested(f"cannot make a file beside the cluster lock '{lock}': {error}") from None
    try:
        first.call("lock", file=file)
        for other in others:
            try:
                is_free = other.call("try_lock", file=file)
            except StepFailed:
                raise CheckFailed(
                    f"the cluster lock '{lock}' is not one file for all: {other.node} does not see what "
                    f"{first.node} writes beside it",
                    repair="put the cluster lock on the cluster file system",
                ) from None
            if is_free:
                raise CheckFailed(f"{other.node} gets a lock beside '{lock}' that {first.node} holds")
    finally:
        first.call("remove", path=file)
    return Measurement(lock)


TESTS: Final = (
    Test(
        "places.same",
        "one file system on all nodes",
        "each node has files of its own",
        check_same_file_system,
    ),
    Test(
        "places.lock",
        "the cluster lock is one file",
        "split brain: both halves of a cluster serve",
        check_cluster_lock,
    ),
)
