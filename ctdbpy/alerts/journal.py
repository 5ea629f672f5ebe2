# SPDX-License-Identifier: GPL-3.0-or-later
"""What each receiver has been told. This module does no I/O.

Each node has a copy, and nodes that reach each other merge theirs. A record counts its messages, so an odd
count means that the condition's beginning was the last one. The higher count wins. That needs no quorum.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple

#: The key of the record of the last attempt to send. It is open while the deliveries to a receiver fail.
FAILING: Final = ""
#: For each receiver. Ended conditions are kept for nodes that were off, which would end them again.
_ENDED_MAX: Final = 200
_PROBLEM_MAX: Final = 1000


class Record(NamedTuple):
    """wall_s: when it has last changed. text, reporters: those of the finding."""

    messages: int = 0
    wall_s: int = 0
    text: str = ""
    reporters: tuple[int, ...] = ()

    @property
    def is_open(self) -> bool:
        return self.messages % 2 == 1


class Journal:
    """The records by receiver and key."""

    def __init__(self) -> None:
        self._records: dict[str, dict[str, Record]] = {}

    def get(self, receiver: str, key: str) -> Record:
        return self._records.get(receiver, {}).get(key, Record())

    def open_keys(self, receiver: str) -> list[str]:
        """The conditions of which a receiver has heard the beginning, but not the end."""
        return [
            key for key, each in self._records.get(receiver, {}).items() if each.is_open and key != FAILING
        ]

    def put(self, receiver: str, key: str, record: Record) -> None:
        """Store a record, unless a later one is known."""
        self._records.setdefault(receiver, {})[key] = max(record, self.get(receiver, key))

    def note_attempt(self, receiver: str, wall_s: int, problem: str, after: int = 0) -> None:
        """Store the result of a delivery or a test. problem: "" if it has succeeded. wall_s: 0 for none.

        after: The highest count that other copies are known to have.
        """
        last = max(self.get(receiver, FAILING), Record(after))
        # The count has to grow, and to be odd after a failure.
        step = 2 if last.is_open == bool(problem) else 1
        self.put(receiver, FAILING, Record(last.messages + step, wall_s, problem[:_PROBLEM_MAX]))

    def merge(self, rows: Iterable[Sequence[Any]]) -> None:
        """Take over what `rows` of another copy has. Raises ValueError and TypeError."""
        for receiver, key, messages, wall_s, text, reporters in rows:
            record = Record(int(messages), int(wall_s), str(text), tuple(map(int, reporters)))
            self.put(str(receiver), str(key), record)

    def rows(self) -> list[list[Any]]:
        """The journal for JSON. Equal journals have equal rows."""
        return sorted([name, key, *each] for name, own in self._records.items() for key, each in own.items())

    def prune(self, receivers: Collection[str]) -> None:
        """Forget other receivers, and the oldest conditions that have ended."""
        self._records = {name: own for name, own in self._records.items() if name in receivers}
        for own in self._records.values():
            ended = sorted((each.wall_s, key) for key, each in own.items() if not each.is_open)
            for _, key in ended[:-_ENDED_MAX]:
                del own[key]
