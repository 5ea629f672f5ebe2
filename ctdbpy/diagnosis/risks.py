# SPDX-License-Identifier: GPL-3.0-or-later
"""Keeps the standing risks of `client.risks` current on all nodes.

A job of the agent runs `config check` for that: `diagnosis.risk_survey`.
"""

from __future__ import annotations

import os
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.risks import Mute, RiskFiles
from ctdbpy.conditions import encoding
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema import mounts
from ctdbpy.runtime import configured, jobs
from ctdbpy.runtime.actions import action
from ctdbpy.runtime.event import ScriptEvent
from ctdbpy.runtime.jobs import Job
from ctdbpy.runtime.script_database import Record
from ctdbpy.servers import stored_needs
from ctdbpy.servers.api import api_server
from ctdbpy.servers.smb import configuration_cache
from ctdbpy.wire.controls import Control
from ctdbpy.wire.records import db_id_of

#: Logins and containers keep mounting there.
_BUSY_PLACES: Final = ("/run/", "/var/", "/tmp/")
_MUTES: Final = Record("ctdbpy muted risks", Mute)
_DAEMON_TIMEOUT_S, _SURVEY_TIMEOUT_S = 5.0, 45.0


def run(event: ScriptEvent) -> None:
    """Handle `monitor`."""
    jobs.follow(event, JOB)
    jobs.check_agent(event)  # Each health check of 00.ctdb comes here.
    api_server.follow(event)


def inputs(event: ScriptEvent) -> int:
    """A checksum of what most risks depend on. It touches no cluster file system. Raises CtdbpyError."""
    found: list[object] = [
        (each, each.device)
        for each in mounts.read_mounts().values()
        if not (each.is_disk and each.mount_point.startswith(_BUSY_PLACES))
    ]
    own = Paths.from_environment(event.environ).cluster.parent
    for directory in (own, event.base, event.base / "events/legacy", Path("/etc/ganesha")):
        with suppress(OSError):
            if (mount := mounts.mount_of(str(directory))) and mount.is_disk:
                found += sorted(os.lstat(each).st_ctime_ns for each in directory.iterdir())
    found += [configuration_cache.checksum(event), stored_needs.read(event)]
    with connect(event) as connection:
        found += [
            connection.try_ask(Control.GET_DB_SEQNUM, db_id_of(e)) for e in ("ctdb.tdb", "ctdbpy_api.tdb")
        ]
    return zlib.crc32(ascii(found).encode())


JOB: Final = Job("risks", timeout_s=300, interval_s=3600, inputs=inputs, retry_s=60, retry_max_s=3600)


@action("risks.survey", script="00.ctdb", needs_trust=False)
def survey(event: ScriptEvent) -> None:
    """Run a survey now."""
    jobs.run_and_wait(event, JOB, timeout_s=_SURVEY_TIMEOUT_S)


@action("risks.exchange", script="00.ctdb", needs_trust=False)
def exchange(event: ScriptEvent, *, pnn: int, risks: list[str]) -> list[str]:
    """Store another node's risks, and return those of this one."""
    with connect(event) as connection:
        files = RiskFiles(connection)
        files.store_risks(pnn, map(encoding.decode, risks))
        return list(map(encoding.encode, files.risks(connection.pnn)))


@action("risks.mute", script="00.ctdb")
def mute(event: ScriptEvent, *, code: str, subjects: list[str], reason: str) -> None:
    """Mute these risks in the cluster's database. Without a reason, unmute them."""

    def change(mutes: list[Mute]) -> list[Mute]:
        others = [each for each in mutes if each["code"] != code or each["subject"] not in subjects]
        return others + [Mute(code=code, subject=each, reason=reason) for each in subjects if reason]

    with connect(event) as connection:
        _MUTES.update(connection, change)


@action("risks.copy_mutes", script="00.ctdb", needs_trust=False)
def copy_mutes(event: ScriptEvent) -> None:
    """Copy the mutes from the database to this node's file."""
    with connect(event) as connection:
        RiskFiles(connection).store_mutes(_MUTES.read(connection))


def connect(event: ScriptEvent) -> Connection:
    return Connection(configured.daemon_socket(event), timeout_s=_DAEMON_TIMEOUT_S)
