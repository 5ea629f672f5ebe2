# SPDX-License-Identifier: GPL-3.0-or-later
"""Writes maintenance records, and keeps this node in line with its own.

Records are written by node actions, because only an active node can commit.
"""

from __future__ import annotations

import shutil
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach
from ctdbpy.client.maintenance import OUT_OF_SERVICE, find_record
from ctdbpy.client.nodes import Cluster, process_exists
from ctdbpy.client.transactions import Transaction
from ctdbpy.conditions import codes
from ctdbpy.errors import ClientError, ProtocolError, ServiceError
from ctdbpy.maintenance.subject import DRAIN_FILE, FINISH_DRAIN
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.comparison import compare_entries
from ctdbpy.nas.audit.model import maintenance_key
from ctdbpy.runtime import configured, jobs
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.state import Marker, StateFile
from ctdbpy.store.maintenance import read_maintenance
from ctdbpy.wire.constants import DbFlag, NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.maintenance import (
    DATABASE,
    DEFAULT_REASON,
    TEXT_MAX,
    DrainTerms,
    Maintenance,
    record_key,
)
from ctdbpy.wire.nodes import NodeEntry

_TIMEOUT_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class _Drain:
    """A drain of this node. process: the node and the pid of its command, until that has ended."""

    process: list[int] | None = None
    force: bool = False


_DRAIN: Final = StateFile(DRAIN_FILE, _Drain)
#: This node has stopped itself for its record once, since the daemon's start.
_STOPPED: Final = Marker("maintenance/stopped")


def run(node: Node, event: Event) -> None:
    """Handle an event, or `finish` a drain. Raises ServiceError if the node is to stay stopped."""
    if event.name == "init":
        _note_start(node)
        return
    if event.name == "finish":
        jobs.trigger(node, FINISH_DRAIN)
        return
    try:
        with node.connect(timeout_s=_TIMEOUT_S) as connection:
            entry = Cluster(connection).node(connection.pnn)
            record = find_record(connection, entry)
            if event.name == "startup" and record and record.reason and _is_new(node, entry, record):
                connection.ask(Control.STOP_NODE)
                _STOPPED.set(node)
                raise ServiceError(
                    codes.STAYS_STOPPED(because=codes.DRAINED(by=record.by, note=record.reason))
                )
            _follow(node, connection, entry, record)
    except ClientError as error:
        node.warnings.append(f"WARNING: cannot check whether this node's maintenance is over: {error}")


def _note_start(node: Node) -> None:
    """At `init`: keep the records as the daemon finds them, before it fetches those of the other nodes."""
    for path in configured.paths(node).persistent.glob(f"{DATABASE}.*"):
        if path.suffix[1:].isdigit():
            with suppress(OSError):
                shutil.copyfile(path, _directory(node) / "at-start")


def _is_new(node: Node, entry: NodeEntry, record: Maintenance) -> bool:
    """Whether the daemon has started without knowing the record, as it does on a new disk."""
    known = read_maintenance(_directory(node) / "at-start", entry.address.host)
    return known != record and not _STOPPED.exists(node)


def _follow(node: Node, connection: Connection, entry: NodeEntry, record: Maintenance | None) -> None:
    """Finish a drain whose command has died. Delete the record when the node serves again."""
    drain = _DRAIN.read(node) or _Drain()
    if drain.process and process_exists(connection, *drain.process):
        return
    if record and entry.flags & OUT_OF_SERVICE:
        _DRAIN.write(node, _Drain(force=is_forced(node)))
        if drain.process and not entry.flags & NodeFlag.STOPPED:
            jobs.trigger(node, FINISH_DRAIN)
        return
    if record:
        _store(node, connection, entry.pnn, None)
    _DRAIN.delete(node)


def is_draining(node: Node, connection: Connection) -> bool:
    """Whether a drain of this node has begun, and no administrator has resumed the node since."""
    entry = Cluster(connection).node(connection.pnn)
    if not (entry.flags & OUT_OF_SERVICE and _DRAIN.exists(node)):
        return False
    # A drain that has given up leaves a node disabled that was so before, but deletes the record.
    return find_record(connection, entry) is not None


def is_forced(node: Node) -> bool:
    """Whether that drain was begun with `--force`."""
    drain = _DRAIN.read(node)
    return drain is not None and drain.force


def begin(this_node: Node, *, node: int, reason: str, by: str, terms: dict[str, Any] | None = None) -> None:
    """Record a node's maintenance. A repeated drain without a reason changes only the terms of the record."""
    with this_node.connect(timeout_s=_TIMEOUT_S) as connection:
        entry = Cluster(connection).node(node)
        record = earlier = find_record(connection, entry) if entry.flags & OUT_OF_SERVICE else None
        if record is None or replaces(reason, record):
            record = Maintenance(reason[:TEXT_MAX], by[:TEXT_MAX], time.time_ns() // 1000)
        if terms:
            record = replace(record, terms=DrainTerms.from_fields(terms))
        elif earlier:
            record = replace(record, terms=earlier.terms)
        if record != earlier:
            _store(this_node, connection, node, record)


def replaces(reason: str, earlier: Maintenance) -> bool:
    """Whether a further drain of a node says more than its record: it lasts longer, or has a real reason."""
    if reason == DEFAULT_REASON:
        return not earlier.reason
    return bool(reason)


def end(this_node: Node, *, node: int) -> None:
    """Delete a node's record."""
    with this_node.connect(timeout_s=_TIMEOUT_S) as connection:
        _store(this_node, connection, node, None)


def expect(node: Node, *, process: list[int] | None, force: bool) -> None:
    """This node is being drained by the command with this node and pid. None: that command has ended."""
    _DRAIN.write(node, _Drain(process, force))


def go_on(node: Node) -> None:
    """Have this node finish its drain, unless the drain's command still runs. That may have failed."""
    drain = _DRAIN.read(node) or _Drain()
    with node.connect(timeout_s=_TIMEOUT_S) as connection:
        if drain.process and process_exists(connection, *drain.process):
            return
    _DRAIN.write(node, _Drain(force=drain.force))
    jobs.trigger(node, FINISH_DRAIN)


def _directory(node: Node) -> Path:
    return node.state_dir("maintenance")


def _store(node: Node, connection: Connection, pnn: int, record: Maintenance | None) -> None:
    key = record_key(Cluster(connection).node(pnn).address.host)
    database = attach(connection, DATABASE, DbFlag.PERSISTENT)
    with Transaction(connection, database, limit_s=_TIMEOUT_S) as transaction:
        before = transaction.fetch(key)
        after = record.pack() if record else b""
        transaction.store(key, after)
    trail.record(node, compare_entries(_as_entries(pnn, before), _as_entries(pnn, after)))


def _as_entries(pnn: int, stored: bytes) -> dict[str, object]:
    """A record as the audit trail shows it. One that is missing or damaged is no entry."""
    try:
        record = Maintenance.unpack(stored)
    except ProtocolError:
        return {}
    fields: dict[str, object] = {"by": record.by, "reason": record.reason or None}
    if record.terms:
        with suppress(OverflowError, ValueError):
            deadline = datetime.fromtimestamp(record.terms.deadline_us / 1e6, UTC)
            fields["clients_until"] = deadline.isoformat(timespec="seconds")
        fields["gives_up"] = record.terms.gives_up
    return {maintenance_key(pnn): fields}
