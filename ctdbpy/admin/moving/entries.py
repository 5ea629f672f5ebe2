# SPDX-License-Identifier: GPL-3.0-or-later
"""The changes of the desired state that close the entries of a move, and open them again. It does no I/O.

A closed share stays in the document. Exports and targets are removed, because only then do their servers
close the files. Initiators wait for a target that is away, but would get errors from a LUN that is missing.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from dataclasses import replace

from ctdbpy.nas.document import Document
from ctdbpy.nas.entries import ISCSI, Changes, Value
from ctdbpy.nas.move_journal import Move
from ctdbpy.servers.facts.directories import overlaps


def serving(document: Document, trees: Collection[str]) -> dict[str, Value]:
    """The entries that have files in these trees, by key."""
    found = {}
    for value in document.values(Value):
        if any(overlaps(own, tree) for own in value.trees for tree in trees):
            found[value.key] = value
    return found


def is_closed(value: Value) -> bool:
    return value.closed() == value


def remember(document: Document, move: Move) -> Move:
    """The move with the values that `close` is about to replace."""
    closed = dict(move.closed)
    for key, value in serving(document, move.trees).items():
        if not (is_closed(value) and key in closed):
            closed[key] = json.dumps(document.encode(value))
    return replace(move, closed=closed)


def close(document: Document, move: Move) -> Changes:
    """The change after which no server uses the old files."""
    return {key: each.closed() for key, each in serving(document, move.trees).items() if not is_closed(each)}


def reopen(document: Document, move: Move) -> Changes:
    """The change that serves the old files again."""
    return {each.key: each for each in _still_closed(document, move)}


def switch(document: Document, move: Move) -> Changes:
    """The change that serves the new files. It leaves out the entries that have them already."""
    moved = [each.moved(move.path_afterwards) for each in _still_closed(document, move)]
    return {each.key: each for each in moved}


def rehearsal(document: Document, move: Move, *, with_targets: bool) -> Changes:
    """`close` and `switch` as one change, for a dry run. A target can be planned only with its files."""
    changes: dict[str, Value | None] = {}
    for key, value in serving(document, move.trees).items():
        if with_targets or value.script != ISCSI:
            new = value.moved(move.path_afterwards)
            changes[key] = None
            changes[new.key] = new
    return changes


def _still_closed(document: Document, move: Move) -> Iterator[Value]:
    """The closed entries, as they are when they are open at their old place."""
    at_old_place = serving(document, move.trees)
    for key, stored in move.closed.items():
        old = document.decode(key, json.loads(stored))
        assert old is not None, "this release has stored it"
        new = old.moved(move.path_afterwards)
        is_switched = document.find(new) and new.key not in at_old_place
        if not is_switched and (opened := old.reopened(at_old_place.get(key))):
            yield opened
