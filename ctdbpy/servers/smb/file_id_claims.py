# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps nodes with different file ids from serving together: they would not see each other's locks.

A node's smbd runs only while the node has a claim in one record of ctdb.tdb, and a transaction grants a claim
only if it fits those of the other active nodes. So the nodes that serve already are the reference. The record
outlasts a stop of all nodes, so after a cold start the ids win that were served last.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError, ClientError, StoreError
from ctdbpy.runtime import node_actions, script_database
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.script_database import Topic
from ctdbpy.runtime.state import StateFile
from ctdbpy.servers.facts import compare
from ctdbpy.servers.facts.file_ids import FileIds
from ctdbpy.servers.facts.published import Claim
from ctdbpy.servers.smb import configuration_cache, file_ids
from ctdbpy.servers.smb.smb_conf import SambaConfiguration
from ctdbpy.servers.smb.subject import RELEASE_FILE_IDS
from ctdbpy.servers.storage import directories
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.nodes import NodeEntry

_CLAIMS: Final = Topic("ctdbpy file ids", Claim)
_PROBE_TIMEOUT_S, _DAEMON_TIMEOUT_S, _RELEASE_TIMEOUT_S = 2.0, 5.0, 8.0


@dataclass(frozen=True, slots=True)
class _Memory:
    """What the last event has found. Older releases use the same fields, also for an smbd that keeps running.

    ids: those of the present mounts and shares.
    observed: a checksum of these mounts and shares. None if a file system has not answered.
    served: the ids that smbd's connections may have.
    claimed: the ids that were last granted, and the database's sequence number before that.
    refused: the mount point for which the last claim was refused.
    """

    ids: FileIds = field(default_factory=dict)
    observed: int | None = None
    served: FileIds = field(default_factory=dict)
    claimed: tuple[FileIds, int | None] | None = None
    refused: str | None = None


_MEMORY: Final = StateFile("samba/file-ids", _Memory)


def find_conflict(node: Node, *, is_stopped: bool) -> Condition | None:
    """Why smbd must not run now. Otherwise the node has its claim, or cannot ask and has not changed.

    is_stopped: smbd has no connections with earlier ids. The caller holds the lock of the mounts.
    """
    memory = _observe(node, _MEMORY.read(node) or _Memory())
    if memory.ids and (missing := file_ids.provide_mount_table(node)):
        return missing
    # An unmounted file system may still have clients. One without shares has none.
    table = mounts.read_mounts()
    served = {at: ids for at, ids in memory.served.items() if at in memory.ids or at not in table}

    conflict = _find_change(memory, served, is_stopped=is_stopped)
    # A running smbd has to stop before its node may claim other ids.
    if is_stopped or conflict is None:
        with (
            suppress(ClientError, StoreError),
            node.connect(timeout_s=_DAEMON_TIMEOUT_S) as connection,
        ):
            memory, conflict = _renew_claim(connection, memory)

    if conflict is None:
        memory = replace(memory, served=memory.ids if is_stopped else served | memory.ids)
    _MEMORY.try_write(node, memory)
    return conflict


def release(connection: Connection) -> None:
    """Give up this node's claim. Its smbd must not run. Raises CtdbpyError."""
    _CLAIMS.withdraw(connection)


def is_observed(node: Node) -> bool:
    """False if a file system did not answer the last `find_conflict`."""
    memory = _MEMORY.read(node)
    return memory is not None and memory.observed is not None


# -- this node's ids ---------------------------------------------------------------------------


def _observe(node: Node, memory: _Memory) -> _Memory:
    """Bring the ids up to date. If a file system hangs, its last value stays."""
    text = configuration_cache.text(node)
    if not text:
        return memory
    inputs = zlib.crc32(ascii(mounts.read_mounts()).encode(), zlib.crc32(text.encode()))
    if node.is_health_check and inputs == memory.observed:
        return memory

    used = file_ids.in_use(SambaConfiguration.parse(text))
    asked = {mount.mount_point: mount for mount, algorithm in used if algorithm == "fsid"}
    fsids = _probe_fsids(node, asked)
    ids: FileIds = {}
    for mount, algorithm in used:
        at = mount.mount_point
        value = fsids.get(at) if algorithm == "fsid" else file_ids.compute(mount, algorithm)
        value = value or memory.ids.get(at, {}).get(algorithm)
        if value:
            ids.setdefault(at, {})[algorithm] = value
    is_complete = len(fsids) == len(asked)
    return replace(memory, ids=ids, observed=inputs if is_complete else None)


def _probe_fsids(node: Node, asked: dict[str, mounts.Mount]) -> dict[str, str]:
    """By mount point, the `fsid` of the file systems that answer in time."""
    try:
        answers = directories.probe_in_child(
            list(asked),
            lambda at: file_ids.compute(asked[at], "fsid"),
            state=node.state_dir("samba"),
            timeout_s=_PROBE_TIMEOUT_S,
        )
    except (TimeoutError, CheckError):
        return {}
    return {at: each for at, each in zip(asked, answers, strict=True) if isinstance(each, str)}


def _find_change(memory: _Memory, served: FileIds, *, is_stopped: bool) -> Condition | None:
    """Why this node needs a new claim before smbd may run. It holds if the cluster cannot be asked."""
    mount_points = compare.differing_mounts(served, memory.ids)
    if memory.refused:
        mount_points.append(memory.refused)
    if is_stopped:
        mount_points += sorted(memory.ids.keys() - served.keys())
    return codes.FILE_IDS_CHANGED(mount_point=mount_points[0]) if mount_points else None


# -- the cluster's claims ----------------------------------------------------------------------


def _renew_claim(connection: Connection, memory: _Memory) -> tuple[_Memory, Condition | None]:
    """Claim the present ids, unless nothing has changed. Returns the new memory, and the refusal if any.

    Raises ClientError and StoreError if the node cannot know.
    """
    nodes = Cluster(connection).nodes()
    seqnum = script_database.seqnum(connection)
    if connection.pnn not in active(nodes):
        raise ClientError("cannot claim file ids: this node is inactive")
    needs_no_claim = seqnum is None and not memory.ids
    is_unchanged = seqnum is not None and memory.claimed == (memory.ids, seqnum)
    if needs_no_claim or is_unchanged:
        return replace(memory, refused=None), None

    refusal = _claim(connection, Claim(connection.pnn, memory.ids), nodes)
    if refusal is not None:
        return replace(memory, refused=refusal.subject), refusal
    return replace(memory, refused=None, claimed=(memory.ids, seqnum)), None


def _claim(connection: Connection, own: Claim, nodes: Sequence[NodeEntry]) -> Condition | None:
    """Enter a claim into the record, or return why it does not fit."""
    members = script_database.members(connection)
    claims = _CLAIMS.read(connection)
    rivals = [each.pnn for each in compare.rival_claims(own, claims) if each.pnn in members]
    if rivals and _ask_to_release(connection, rivals, nodes):
        claims = _CLAIMS.read(connection)
    if compare.with_claim(claims, own, members) != claims:
        claims = _CLAIMS.update(connection, lambda latest: compare.with_claim(latest, own, members))

    for rival in compare.rival_claims(own, claims):
        if rival.pnn in members:
            return compare.describe_rival(own, rival)
    return None


def _ask_to_release(connection: Connection, rivals: list[int], nodes: Sequence[NodeEntry]) -> bool:
    """Ask these nodes to give up their claims if they do not serve. Returns whether one has done so."""
    flags = {each.pnn: each.flags for each in nodes}
    if flags[connection.pnn] & NodeFlag.PERMANENTLY_DISABLED:
        return False
    arguments = {"is_needed": all(flags[pnn] for pnn in rivals)}
    answers, _ = node_actions.ask_nodes(
        connection, rivals, RELEASE_FILE_IDS.name, arguments, _RELEASE_TIMEOUT_S
    )
    return any(answers.values())
