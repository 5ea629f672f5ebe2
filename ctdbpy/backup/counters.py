# SPDX-License-Identifier: GPL-3.0-or-later
"""Moves the counters in a restored database ahead, so that no id is given out twice.

A backup lacks the ids that were assigned after it was made. But the cluster file system may have survived,
with files and ACLs that name them, and clients may still have file handles. The identities of LUNs need no
counter, because they are random.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from ctdbpy.client.transactions import Values
from ctdbpy.nas import store
from ctdbpy.nas.core.state import Entry
from ctdbpy.nas.kinds.account.model import NextId
from ctdbpy.servers.nfs import export_table
from ctdbpy.servers.storage import share_database

#: The next value of each counter, by a name that all releases keep.
Counters = Mapping[str, int]

ACCOUNTS_MARGIN: Final = 10_000
#: Export ids have 16 bits, and a range of id mappings often has only a few thousand ids.
SMALL_MARGIN: Final = 1000
#: Each range of `autorid` has a million ids, and a domain needs one for each million of its accounts.
RANGES_MARGIN: Final = 4
_COUNTER_BYTES: Final = 4
_COUNTER_MAX: Final = 2**31 - 1
#: The two parts of `NextId`. Its margin is counted in the ids that are free, which only the hosts know.
_ACCOUNTS: Final = "accounts"
_SKIPPED_ACCOUNTS: Final = "skipped accounts"
_EXPORTS: Final = "exports"


@dataclass(frozen=True, slots=True)
class _SambaCounter:
    """A little-endian number. first: what Samba takes if there is no such record; None if it stores one."""

    database: str
    text: str
    margin: int
    first: int | None = None

    @property
    def name(self) -> str:
        return f"{self.database} {self.text}"

    @property
    def key(self) -> bytes:
        return f"{self.text}\0".encode()


#: Source: Samba's pdb_tdb.c, idmap_tdb.c, idmap_tdb2.c and idmap_autorid_tdb.h.
_SAMBA_COUNTERS: Final = (
    _SambaCounter("passdb.tdb", "NEXT_RID", ACCOUNTS_MARGIN, first=1000),
    _SambaCounter("winbindd_idmap.tdb", "USER HWM", SMALL_MARGIN),
    _SambaCounter("winbindd_idmap.tdb", "GROUP HWM", SMALL_MARGIN),
    _SambaCounter("idmap2.tdb", "USER HWM", SMALL_MARGIN),
    _SambaCounter("idmap2.tdb", "GROUP HWM", SMALL_MARGIN),
    _SambaCounter("autorid.tdb", "NEXT RANGE", RANGES_MARGIN),
    _SambaCounter("autorid.tdb", "NEXT ALLOC UID", SMALL_MARGIN),
    _SambaCounter("autorid.tdb", "NEXT ALLOC GID", SMALL_MARGIN),
)
_MARGINS: Final = {
    _ACCOUNTS: 0,
    _SKIPPED_ACCOUNTS: ACCOUNTS_MARGIN,
    _EXPORTS: SMALL_MARGIN,
    **{each.name: each.margin for each in _SAMBA_COUNTERS},
}
DATABASES: Final = frozenset({share_database.DATABASE, *(each.database for each in _SAMBA_COUNTERS)})


def read(database: str, fetch: Callable[[bytes], bytes]) -> dict[str, int]:
    """The counters of one of the `DATABASES`. Raises CheckError."""
    if database == share_database.DATABASE:
        document = store.decode(fetch)
        next_id = document.find(NextId()) or NextId()
        return {
            _ACCOUNTS: next_id.id - next_id.margin,
            _SKIPPED_ACCOUNTS: next_id.margin,
            _EXPORTS: document.free_export_ids.start,
        }
    found = {}
    for counter in _counters_in(database):
        stored = fetch(counter.key)
        number = int.from_bytes(stored, "little") if stored else counter.first
        if number is not None:
            found[counter.name] = number
    return found


def advance(database: str, values: Values, reached: Counters) -> None:
    """Move each counter of one of the `DATABASES` ahead by its margin. Raises CheckError.

    reached: what the counters are known to have reached since the backup. The margin is added to that.
    """
    new = {}
    for name, number in highest(read(database, values.fetch), reached).items():
        if name in _MARGINS:
            new[name] = min(number + _MARGINS[name], _COUNTER_MAX)
    if database == share_database.DATABASE:
        _store_in_desired_state(values, new)
    for counter in _counters_in(database):
        if counter.name in new:
            values.store(counter.key, new[counter.name].to_bytes(_COUNTER_BYTES, "little"))


def highest(*all_counters: Counters) -> dict[str, int]:
    """The highest value of each counter."""
    found: dict[str, int] = {}
    for counters in all_counters:
        for name, number in counters.items():
            found[name] = max(number, found.get(name, 0))
    return found


def _counters_in(database: str) -> list[_SambaCounter]:
    return [each for each in _SAMBA_COUNTERS if each.database == database]


def _store_in_desired_state(values: Values, new: Counters) -> None:
    document = store.decode(values.fetch)
    next_id = NextId(min(new[_ACCOUNTS] + new[_SKIPPED_ACCOUNTS], _COUNTER_MAX), new[_SKIPPED_ACCOUNTS])
    document.revision += 1
    document.entries[next_id.key] = Entry(document.revision, document.encode(next_id))
    document.restored_export_id = min(new[_EXPORTS], export_table.IDS.stop)
    # Older releases know only this one. Without an export, it would have 60.nfs change the server's files.
    if document.next_export_id > export_table.IDS.start:
        document.next_export_id = document.restored_export_id
    for key, value in store.encode(document).items():
        values.store(key, value)
