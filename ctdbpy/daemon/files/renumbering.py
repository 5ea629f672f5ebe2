# SPDX-License-Identifier: GPL-3.0-or-later
"""A host whose node number has changed takes the files of its earlier number along.

The nodes file gives numbers by its lines, so a line that is inserted or removed changes those below it. The
databases are named by the number, and would otherwise lie unused beside new, empty ones.

The roster and the quorum configuration name other nodes by their old numbers, so they are dropped. The
history file says so, and the leader then waits for all nodes (`core.records.rosters`).

Source: docs/decisions/024.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from ctdbpy.config.paths import Paths
from ctdbpy.core.records.histories import Renumbering, parse_renumbering, renumbered_history
from ctdbpy.daemon.files.history_file import HistoryFile
from ctdbpy.daemon.files.quorum_file import QuorumFile, stored_address
from ctdbpy.errors import HostError
from ctdbpy.host.files.atomic import sync
from ctdbpy.store import journal
from ctdbpy.store.databases import HEALTH_NAME, persistent_files

log = logging.getLogger("ctdbpy.daemon")

#: Event scripts create this database on any host that runs a daemon. It has nothing that users miss.
_SCRIPTS_DATABASE: Final = "ctdb.tdb"
#: Files in the state directory that stay true under another number.
_STATE_FILES: Final = (HEALTH_NAME, "events", "public_addresses", "pending-fences")


def follow_number(paths: Paths, pnn: int, addresses: Mapping[int, str]) -> bool:
    """Rename the files of this host's earlier number, if it had one. No database may be open.

    addresses: by pnn, those of the nodes that are not deleted.
    Returns True if there are databases of other numbers that may be the cluster's, but not this host's.
    Raises HostError.
    """
    try:
        numbers = _numbers_with_databases(paths.persistent)
        own = [each for each in numbers if _is_own(paths, each, pnn, addresses)]
        begun = parse_renumbering(HistoryFile(paths.persistent, pnn).read())
        if begun and begun.old_number != pnn and persistent_files(paths.persistent, begun.old_number):
            _move_files(paths, begun.old_number, pnn)
        elif own and (last := max(own, key=lambda each: _changed_ns(paths.persistent, each))) != pnn:
            _begin(paths, last, pnn)
            _move_files(paths, last, pnn)
        _remove_old_quorum_files(paths.state, pnn, addresses[pnn])
        return bool(_numbers_with_databases(paths.persistent) - {pnn})
    except OSError as error:
        raise HostError(
            f"cannot take over the files of this host's earlier node number: '{error.filename}': "
            f"{error.strerror}"
        ) from error


def _numbers_with_databases(directory: Path) -> set[int]:
    numbers = set()
    for path in directory.glob("*.tdb.*"):
        name, _, number = path.name.rpartition(".")
        if name.endswith(".tdb") and name != _SCRIPTS_DATABASE and number.isdecimal():
            numbers.add(int(number))
    return numbers


def _is_own(paths: Paths, number: int, pnn: int, addresses: Mapping[int, str]) -> bool:
    """Whether this host has run as that node. Not if the files are a copy of another node's disk."""
    if number == pnn:
        return True
    if address := stored_address(paths.state, number):
        return address == addresses[pnn] or address not in addresses.values()
    # ctdbd stores no address. But sambacc leaves databases for node 0 on each host, where no daemon ran as 0.
    return (paths.state / f"{HEALTH_NAME}.{number}").exists()


def _changed_ns(directory: Path, number: int) -> int:
    """When the databases of this number, or their history, were last written."""
    files = (*persistent_files(directory, number).values(), HistoryFile(directory, number).path)
    return max((each.stat().st_mtime_ns for each in files if each.exists()), default=0)


def _begin(paths: Paths, old: int, new: int) -> None:
    """Write the new history file. If the daemon ends after that, the next one moves the other files."""
    log.warning(
        "this host was node %d, and is node %d now: it keeps its databases",
        old,
        new,
    )
    for path in persistent_files(paths.persistent, new).values():
        # They are from a still earlier time with this number. The node reports them as kept copies.
        kept = path.with_name(f"{path.name}.unknown.{datetime.now(UTC):%Y%m%d%H%M%S.%f}Z")
        Path(journal.path_of(str(path))).unlink(missing_ok=True)
        path.rename(kept)
    (paths.state / f"quorum.{new}").unlink(missing_ok=True)
    sync(paths.state)
    quorum = QuorumFile(paths.state, old, stored_address(paths.state, old)).read()
    renumbering = Renumbering(old, quorum.version if quorum else 0)
    text = renumbered_history(HistoryFile(paths.persistent, old).read(), renumbering)
    HistoryFile(paths.persistent, new).file.write(text.encode())


def _move_files(paths: Paths, old: int, new: int) -> None:
    """The databases come last, because they show that something is left to do."""
    for name in _STATE_FILES:
        _rename(paths.state / f"{name}.{old}", paths.state / f"{name}.{new}")
    (paths.state / f"quorum.{old}").unlink(missing_ok=True)
    # `ctdb_get_pnn` of the event scripts keeps the number there.
    (paths.var / "scripts/my-pnn").unlink(missing_ok=True)
    sync(paths.state)
    HistoryFile(paths.persistent, old).path.unlink(missing_ok=True)
    for name, path in persistent_files(paths.persistent, old).items():
        target = path.with_name(f"{name}.{new}")
        _rename(Path(journal.path_of(str(path))), Path(journal.path_of(str(target))))
        path.rename(target)
    sync(paths.persistent)


def _remove_old_quorum_files(state: Path, pnn: int, address: str) -> None:
    """Commands that read the files of a stopped daemon would take their nodes for this cluster's."""
    for path in state.glob("quorum.*"):
        number = path.suffix[1:]
        if number.isdecimal() and int(number) != pnn and stored_address(state, int(number)) == address:
            path.unlink()


def _rename(source: Path, target: Path) -> None:
    if source.exists():
        source.rename(target)
