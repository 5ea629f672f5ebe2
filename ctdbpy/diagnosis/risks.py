# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps this node's standing risks current, and mutes risks.

A job of the agent runs `config check` for that: `diagnosis.risk_survey`.
"""

from __future__ import annotations

import os
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.mutes import Mute, store_mutes
from ctdbpy.client.risks import encode_for_older, read_risks, report_risks
from ctdbpy.conditions import encoding
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema import mounts
from ctdbpy.diagnosis.subject import FIND_RISKS
from ctdbpy.nas.audit import trail
from ctdbpy.nas.audit.comparison import compare_entries
from ctdbpy.runtime import jobs
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.script_database import Record
from ctdbpy.servers import stored_needs
from ctdbpy.servers.smb import configuration_cache
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

#: Logins and containers keep mounting there.
_BUSY_PLACES: Final = ("/run/", "/var/", "/tmp/")
_EXPORT_DIRECTORIES: Final = (Path("/etc/ganesha"), Path("/etc/exports.d"))
_MUTES: Final = Record("ctdbpy muted risks", Mute)
_DAEMON_TIMEOUT_S, _SURVEY_TIMEOUT_S = 5.0, 45.0


def run(node: Node, _event: Event) -> None:
    """Handle `monitor`."""
    jobs.follow(node, FIND_RISKS)


def inputs(node: Node) -> int:
    """A checksum of what most risks depend on. It touches no cluster file system. Raises CtdbpyError."""
    found: list[object] = [
        (each, each.device)
        for each in mounts.read_mounts().values()
        if not (each.is_disk and each.mount_point.startswith(_BUSY_PLACES))
    ]
    own = Paths.from_environment(node.environ).cluster.parent
    for directory in (own, node.base, node.base / "events/legacy", *_EXPORT_DIRECTORIES):
        with suppress(OSError):
            if (mount := mounts.mount_of(str(directory))) and mount.is_disk:
                found += sorted(os.lstat(each).st_ctime_ns for each in directory.iterdir())
    found += [configuration_cache.checksum(node), stored_needs.read(node)]
    with connect(node) as connection:
        found += [
            connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(e)) for e in ("ctdb.tdb", "ctdbpy_api.tdb")
        ]
    return zlib.crc32(ascii(found).encode())


def survey(node: Node) -> None:
    """Run a survey now."""
    jobs.run_and_wait(node, FIND_RISKS, timeout_s=_SURVEY_TIMEOUT_S)


def exchange(node: Node, *, pnn: int, risks: list[str]) -> list[str]:
    """Take another node's risks, and return those of this one. Daemons before 0.6 do not send them."""
    with connect(node) as connection:
        report_risks(connection, pnn, map(encoding.decode, risks))
        return encode_for_older(read_risks(connection).get(connection.pnn, ()))


def mute(node: Node, *, code: str, subjects: list[str], reason: str) -> None:
    """Mute these risks in the cluster's database. Without a reason, unmute them."""
    before: list[Mute] = []

    def change(mutes: list[Mute]) -> list[Mute]:
        before.extend(mutes)
        others = [each for each in mutes if each["code"] != code or each["subject"] not in subjects]
        return others + [Mute(code=code, subject=each, reason=reason) for each in subjects if reason]

    with connect(node) as connection:
        after = _MUTES.update(connection, change)
    trail.record(node, compare_entries(_as_entries(before), _as_entries(after)))


def _as_entries(mutes: list[Mute]) -> dict[str, object]:
    return {f"mute/{each['code']} {each['subject']}".rstrip(): {"reason": each["reason"]} for each in mutes}


def copy_mutes(node: Node) -> None:
    """Copy the mutes from the database to this node's file."""
    with connect(node) as connection:
        store_mutes(connection, _MUTES.read(connection))


def connect(node: Node) -> Connection:
    return node.connect(timeout_s=_DAEMON_TIMEOUT_S)
