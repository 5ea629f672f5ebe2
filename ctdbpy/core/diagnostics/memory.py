# SPDX-License-Identifier: GPL-3.0-or-later
"""A report of the memory that a node uses, as text in the format of upstream's reports.

It lists this program's own tables, with their number of entries and an estimate of their size. The format is
that of talloc, upstream's memory allocator, because tools and tests read such reports.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sized
from typing import Final

from ctdbpy.core.state import Client, Database, State

#: Estimated size of a Python object with a few attributes, and its entry in a dictionary.
_OBJECT: Final = 200
_NUMBER: Final = 32


class MemoryReport:
    """A list of tables with the size of each entry. `text` is the finished report."""

    def __init__(self, title: str) -> None:
        self._title = title
        self._rows: list[tuple[int, str, int, int]] = []
        self._address = 0x1000

    def table(self, name: str, entries: Iterable[tuple[str, int]]) -> None:
        """Add a table with its entries, each as (name, bytes)."""
        listed = list(entries)
        self._rows.append((1, name, _OBJECT + sum(size for _, size in listed), 1 + len(listed)))
        self._rows.extend((2, entry, size, 1) for entry, size in listed)

    @property
    def total(self) -> int:
        """Bytes of all tables together."""
        return _OBJECT + sum(size for level, _, size, _ in self._rows if level == 1)

    @property
    def text(self) -> str:
        """The report, one line for each entry, as talloc writes it."""
        blocks = 1 + sum(blocks for level, _, _, blocks in self._rows if level == 1)
        lines = [f"full talloc report on '{self._title}' (total {self.total} bytes in {blocks} blocks)"]
        for number, (level, name, size, count) in enumerate(self._rows):
            lines.append(
                f"{'    ' * level}{_plain(name):<30} contains {size:6d} bytes in {count:3d} blocks (ref 0) "
                f"{self._address + number * 16:#x}"
            )
        return "\n".join(lines) + "\n"


def report(state: State, tables: Mapping[str, Sized | int]) -> MemoryReport:
    """Make the report of a node. `tables` are those of its components, or just their number of entries."""
    result = MemoryReport("ctdbpy")
    result.table("nodes", ((f"node {node.pnn} {node.address}", _OBJECT) for node in state.nodes))
    result.table("databases", ((database.name, _database(database)) for database in state.databases.values()))
    result.table("clients", ((f"client {each.pid}", _client(each)) for each in state.clients.values()))
    for name, size in tables.items():
        number = size if isinstance(size, int) else len(size)
        result.table(name, [(f"{number} entries", number * _OBJECT)])
    counters = state.records.counters()
    result.table("record engine counters", ((name, _NUMBER) for name in sorted(counters)))
    return result


def _database(database: Database) -> int:
    return _OBJECT + len(database.name) + len(database.unhealthy)


def _client(client: Client) -> int:
    kept = sum(len(data) + _NUMBER for data in client.notifications.values())
    return _OBJECT + kept + len(client.connections) * _OBJECT


def _plain(name: str) -> str:
    return name if name.isprintable() else ascii(name)
