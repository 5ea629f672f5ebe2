# SPDX-License-Identifier: GPL-3.0-or-later
"""Moves the counters in a restored database ahead, so that no id is given out twice.

A backup lacks the ids that were assigned after it was made. But the cluster file system may have survived,
with files and ACLs that name them, and clients may still have file handles.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from ctdbpy.client.transactions import Values
from ctdbpy.nas import store
from ctdbpy.nas.core.state import Entry
from ctdbpy.nas.kinds.account.model import NextId
from ctdbpy.servers.nfs import export_table
from ctdbpy.servers.storage import share_database

ACCOUNTS_MARGIN: Final = 10_000
#: Export ids have 16 bits, and a range of id mappings often has only a few thousand ids.
SMALL_MARGIN: Final = 1000
#: Each range of `autorid` has a million ids, and a domain needs one for each million of its accounts.
RANGES_MARGIN: Final = 4
_COUNTER_BYTES: Final = 4


@dataclass(frozen=True, slots=True)
class _SambaCounter:
    """A little-endian number. first: what Samba takes if there is no such record; None if it stores one."""

    key: bytes
    margin: int
    first: int | None = None


_ID_MAPPINGS: Final = (
    _SambaCounter(b"USER HWM\0", SMALL_MARGIN),
    _SambaCounter(b"GROUP HWM\0", SMALL_MARGIN),
)
#: Source: Samba's pdb_tdb.c, idmap_tdb2.c and idmap_autorid_tdb.c.
_SAMBA_COUNTERS: Final[Mapping[str, tuple[_SambaCounter, ...]]] = {
    "passdb.tdb": (_SambaCounter(b"NEXT_RID\0", ACCOUNTS_MARGIN, first=1000),),
    "idmap2.tdb": _ID_MAPPINGS,
    "winbindd_idmap.tdb": _ID_MAPPINGS,
    "autorid.tdb": (
        _SambaCounter(b"NEXT RANGE\0", RANGES_MARGIN),
        _SambaCounter(b"NEXT ALLOC UID\0", SMALL_MARGIN),
        _SambaCounter(b"NEXT ALLOC GID\0", SMALL_MARGIN),
    ),
}
DATABASES: Final = frozenset({share_database.DATABASE, *_SAMBA_COUNTERS})


def advance(database: str, values: Values) -> None:
    """Add its margin to each counter of one of the `DATABASES`. Raises CheckError."""
    if database == share_database.DATABASE:
        _advance_desired_state(values)
        return
    for counter in _SAMBA_COUNTERS[database]:
        stored = values.fetch(counter.key)
        number = int.from_bytes(stored, "little") if stored else counter.first
        if number is not None:
            values.store(counter.key, (number + counter.margin).to_bytes(_COUNTER_BYTES, "little"))


def _advance_desired_state(values: Values) -> None:
    document = store.decode(values.fetch)
    old = document.find(NextId()) or NextId()
    new = NextId(old.id + ACCOUNTS_MARGIN)
    document.revision += 1
    document.entries[new.key] = Entry(document.revision, document.encode(new))
    # In a cluster that has never had an export, a higher id would have 60.nfs change the server's files.
    if document.next_export_id > export_table.IDS.start:
        document.next_export_id = min(document.next_export_id + SMALL_MARGIN, export_table.IDS.stop)
    for key, value in store.encode(document).items():
        values.store(key, value)
