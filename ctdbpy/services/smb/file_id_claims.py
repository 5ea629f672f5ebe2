# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps nodes with different file ids from serving together: they would not see each other's locks.

A node's smbd runs only while the node has a claim in one record of ctdb.tdb, and a transaction grants a claim
only if it fits those of the other active nodes. So the nodes that serve already are the reference. The record
outlasts a stop of all nodes, so after a cold start the ids win that were served last.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection
from contextlib import suppress
from typing import Any, Final, TypedDict

from ctdbpy.client.connection import Connection
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition
from ctdbpy.config.schema import mounts
from ctdbpy.errors import CheckError, ClientError, StoreError
from ctdbpy.services.runtime import configured, directories, state
from ctdbpy.services.runtime.event import ScriptEvent
from ctdbpy.services.smb import configuration_cache, file_ids
from ctdbpy.services.smb.smb_conf import SambaConfiguration
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

#: The node action with which a node asks another one to give up its claim.
RELEASE_ACTION: Final = "smbd.release"
_KEY: Final = b"ctdbpy file ids"
_PROBE_TIMEOUT_S, _DAEMON_TIMEOUT_S, _RELEASE_TIMEOUT_S = 2.0, 5.0, 8.0

#: By mount point and algorithm, the result of `file_ids.compute`.
FileIds = dict[str, dict[str, str]]


class Claim(TypedDict):
    pnn: int
    ids: FileIds


def find_conflict(event: ScriptEvent, *, is_stopped: bool) -> Condition | None:
    """Why smbd must not run now. Otherwise the node has its claim, or cannot ask and has not changed.

    is_stopped: smbd has no connections with earlier ids. The caller holds the lock of the mounts.
    """
    file = event.state_dir("samba") / "file-ids"
    known = state.read_dict(file)
    before = dict(known)
    _observe(event, known)
    ids = known.get("ids", {})
    # An unmounted file system may still have clients. One without shares has none.
    table = mounts.read_mounts()
    served = {at: each for at, each in known.get("served", {}).items() if at in ids or at not in table}
    unclaimed = ids.keys() - served.keys() if is_stopped else ()
    place = differing_mount(served, ids) or known.get("refused") or min(unclaimed, default="")
    conflict = codes.FILE_IDS_CHANGED(mount_point=place) if place else None
    if is_stopped or not conflict:
        with (
            suppress(ClientError, StoreError),
            Connection(configured.daemon_socket(event), timeout_s=_DAEMON_TIMEOUT_S) as connection,
        ):
            conflict = _claim(connection, ids, known)
            known["refused"] = conflict and conflict.subject
    if not conflict:
        known["served"] = ids if is_stopped else served | ids
    if known != before:
        with suppress(CheckError):  # The node's own disk may be full.
            state.write(file, known)
    return conflict


def release(connection: Connection) -> None:
    """Give up this node's claim. Its smbd must not run. Raises CtdbpyError."""
    from ctdbpy.services.runtime import script_database

    script_database.update(connection, _KEY, lambda record: [e for e in record if e["pnn"] != connection.pnn])


def is_observed(event: ScriptEvent) -> bool:
    """False if a file system did not answer the last `find_conflict`."""
    return bool(state.read_dict(event.state_dir("samba") / "file-ids").get("observed"))


def differing_mount(one: FileIds, other: FileIds) -> str:
    """A mount point whose files have different ids with the two, or ""."""
    for place in sorted(one.keys() & other.keys()):
        common = one[place].keys() & other[place].keys()
        if not common or any(one[place][each] != other[place][each] for each in common):
            return place
    return ""


def with_claim(record: list[Claim], own: Claim, members: Collection[int]) -> list[Claim]:
    """The record with this claim if it fits those of the members, or else with none of its node.

    A node that is away loses a claim that no longer fits, so that it cannot displace those that serve.
    """
    others = [each for each in record if each["pnn"] != own["pnn"]]
    rivals = [each for each in others if differing_mount(each["ids"], own["ids"])]
    if not own["ids"] or any(each["pnn"] in members for each in rivals):
        return others
    return sorted([*(each for each in others if each not in rivals), own], key=lambda each: each["pnn"])


def _observe(event: ScriptEvent, known: dict[str, Any]) -> None:
    """Update `ids`. If a file system hangs, its last value stays."""
    if not (text := configuration_cache.text(event)):
        return
    table = mounts.read_mounts()
    inputs = zlib.crc32(ascii(table).encode(), zlib.crc32(text.encode()))
    if event.name == "monitor" and inputs == known.get("observed"):
        return
    used = file_ids.in_use(SambaConfiguration.parse(text))
    asked = [mount.mount_point for mount, algorithm in used if algorithm == "fsid"]
    fsids = {}
    with suppress(TimeoutError, CheckError):
        answers = directories.probe_in_child(
            asked,
            lambda at: file_ids.compute(table[at], "fsid"),
            state=event.state_dir("samba"),
            timeout_s=_PROBE_TIMEOUT_S,
        )
        fsids = {at: each for at, each in zip(asked, answers, strict=True) if isinstance(each, str)}
    ids: FileIds = {}
    for mount, algorithm in used:
        at = mount.mount_point
        value = fsids.get(at) if algorithm == "fsid" else file_ids.compute(mount, algorithm)
        if value := value or known.get("ids", {}).get(at, {}).get(algorithm):
            ids.setdefault(at, {})[algorithm] = value
    known |= {"ids": ids, "observed": inputs if len(fsids) == len(asked) else None}


def _claim(connection: Connection, ids: FileIds, known: dict[str, Any]) -> Condition | None:
    """Raises ClientError and StoreError if the node cannot know."""
    nodes = Cluster(connection).nodes()
    number = connection.try_ask(Control.GET_DB_SEQNUM, db_id_of("ctdb.tdb"))
    if connection.pnn not in active(nodes):
        raise ClientError("cannot claim file ids: this node is inactive")
    if (not ids) if number is None else known.get("claimed") == [ids, number]:
        return None
    # Imported here, because few health checks need them.
    from ctdbpy.services.runtime import node_actions, script_database

    own, members = Claim(pnn=connection.pnn, ids=ids), script_database.members(connection)
    record: list[Claim] = script_database.read(connection, _KEY)
    flags = {each.pnn: each.flags for each in nodes}
    rivals = [
        e["pnn"] for e in record if e["pnn"] in members - {own["pnn"]} and differing_mount(e["ids"], ids)
    ]
    if rivals and not flags[connection.pnn] & NodeFlag.PERMANENTLY_DISABLED:
        arguments = {"is_needed": all(flags[pnn] for pnn in rivals)}
        answers, _ = node_actions.ask_nodes(connection, rivals, RELEASE_ACTION, arguments, _RELEASE_TIMEOUT_S)
        if any(answers.values()):
            record = script_database.read(connection, _KEY)
    if with_claim(record, own, members) != record:
        record = script_database.update(connection, _KEY, lambda latest: with_claim(latest, own, members))
    for each in record:
        if each["pnn"] in members and (at := differing_mount(each["ids"], ids)):
            here, there = (map(" ".join, values[at].items()) for values in (ids, each["ids"]))
            return codes.FILE_IDS_DIFFER(mount_point=at, here=here, peer=each["pnn"], there=there)
    known["claimed"] = [ids, number]
    return None
