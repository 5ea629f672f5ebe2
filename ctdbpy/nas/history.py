# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds out for the audit trail what a transaction has done to the document. This module does no I/O."""

from __future__ import annotations

from typing import Final

from ctdbpy.nas.audit import comparison, model
from ctdbpy.nas.audit.model import Change
from ctdbpy.nas.core.state import Entry, Phase
from ctdbpy.nas.document import Document

#: The counter of uids and gids changes with each new account, whose record has its id.
_UNRECORDED_KEYS: Final = frozenset({"ids/next"})


def snapshot(document: Document) -> Document:
    """A copy of what a document wants now, to compare it with later."""
    entries = {key: Entry(each.revision, each.wanted) for key, each in document.entries.items()}
    return Document(entries=entries)


def changes_between(before: Document, after: Document) -> list[Change]:
    """A change for each entry whose wanted value differs. The nodes' reports of progress make none."""
    changes = []
    for key in before.entries | after.entries:
        if key in _UNRECORDED_KEYS or _stored(before, key) == _stored(after, key):
            continue
        old, new = before.value(key), after.value(key)
        differences = comparison.compare(old, new)
        if differences or (old is None) != (new is None):
            action, reason = _classify(key, before, after)
            changes.append(Change(key, action, differences, reason))
    return changes


def _stored(document: Document, key: str) -> object:
    entry = document.entries.get(key)
    return entry.wanted if entry else None


def _classify(key: str, before: Document, after: Document) -> tuple[str, str]:
    """The action that has changed an entry, and its reason."""
    old = before.value(key)
    for failure in after.failures:
        if failure.revision == before.revision_of(key) and key in failure.keys:
            error = comparison.without_secrets(failure.error, old)
            return model.ROLLED_BACK, f"node {failure.node} has refused it: {error}"
    if after.value(key) is None:
        return model.REMOVED, ""
    # Only what the servers have already gets into the document without a proposal.
    if after.entries[key].phase != Phase.PROPOSED:
        return model.ADOPTED, "the servers had this already"
    return (model.ADDED if old is None else model.CHANGED), ""
