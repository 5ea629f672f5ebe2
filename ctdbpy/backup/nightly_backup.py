# SPDX-License-Identifier: GPL-3.0-or-later
"""The options of the cluster's nightly backup, and its job. `backup.nightly` makes the backup.

They are options of 00.ctdb, which runs on each node. An earlier release ignores an option that it does not
know, but would not start with an unknown setting.
"""

from __future__ import annotations

import datetime
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.backup.subject import BACK_UP_CLUSTER
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.script_variables import read_time_of_day
from ctdbpy.runtime import jobs, script_database
from ctdbpy.runtime.event import Event
from ctdbpy.runtime.node import Node

_OPTIONS: Final = ("CTDB_BACKUP_DIR", "CTDB_BACKUP_KEEP", "CTDB_BACKUP_SECRETS", "CTDB_BACKUP_TIME")
_DAEMON_TIMEOUT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class NightlyOptions:
    """key_file: None for backups without secrets. time: in the time zone of this host."""

    directory: Path
    keep: int
    key_file: Path | None
    time: datetime.time


def run(node: Node, _event: Event) -> None:
    """Handle `monitor`. The job checks the options, so a wrong one leaves the node healthy."""
    jobs.follow(node, BACK_UP_CLUSTER)


def read_options(node: Node) -> NightlyOptions:
    """Read and check the options. Raises ServiceError."""
    directory = Path(node.option("CTDB_BACKUP_DIR"))
    if not directory.is_absolute():
        raise node.option_error("CTDB_BACKUP_DIR", "it must be an absolute path")
    try:
        time = read_time_of_day(node.option("CTDB_BACKUP_TIME", "03:00"))
    except ValueError:
        raise node.option_error("CTDB_BACKUP_TIME", "it must be a time of day, as 03:00") from None
    keep = node.option_int("CTDB_BACKUP_KEEP", 14, minimum=1)
    has_secrets = node.option_bool("CTDB_BACKUP_SECRETS", default=True)
    return NightlyOptions(directory, keep, key_path(node) if has_secrets else None, time)


def key_path(node: Node) -> Path:
    """The file with the passphrase of the secrets.

    Its place is fixed, because a backup has each file that an option names, and not encrypted.

    All releases encrypt the files in this directory, and `node add` copies them.
    """
    return Paths.from_environment(node.environ).cluster.with_name("secrets") / "backup.key"


def inputs(node: Node) -> list[object]:
    """The options, the key, and the database in which the nodes record their backups."""
    found: list[object] = [node.option(name) for name in _OPTIONS]
    with suppress(OSError):
        found.append(key_path(node).lstat().st_ctime_ns)
    with node.connect(timeout_s=_DAEMON_TIMEOUT_S) as connection:
        found.append(script_database.seqnum(connection))
    return found
