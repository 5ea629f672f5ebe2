# SPDX-License-Identifier: GPL-3.0-or-later
"""Compares copies of a persistent or replicated database by their histories, and chooses one.

An *epoch* is the time between two recoveries, restores or wipes of a database. `histories` keeps a node's
histories, `recovery.sources` asks the nodes for theirs.

Source: docs/decisions/024.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import replace
from enum import Enum
from typing import Final

from ctdbpy.core.records.blake2 import blake2b_64
from ctdbpy.wire.histories import FINAL, REPLACED, SEALED, VERIFIED, Content, Copy, Epoch, History

#: A longer history drops an old epoch, if possible one without commits.
EPOCHS_MAX: Final = 128
#: Stands for the content of a file whose records libtdb cannot read.
UNREADABLE: Final = Content(0, 1)


class Relation(Enum):
    """How one copy relates to another.

    SAME        both have the same acknowledged commits
    ANCESTOR    the other copy has all of them, and more
    DESCENDANT  this copy has all of the other's, and more
    DIVERGED    they have a common past, and each has changed since
    FOREIGN     they were created independently
    EMPTY       this copy has no record, and not because of a wipe
    UNKNOWN     they differ, and their histories do not say how
    CORRUPTED   this copy is not what its commits have written
    """

    SAME = "same"
    ANCESTOR = "ancestor"
    DESCENDANT = "descendant"
    DIVERGED = "diverged"
    FOREIGN = "foreign"
    EMPTY = "empty"
    UNKNOWN = "unknown"
    CORRUPTED = "corrupted"

    @property
    def is_loss(self) -> bool:
        """True if commits may be lost when the other copy replaces this one."""
        return self not in (Relation.SAME, Relation.ANCESTOR, Relation.EMPTY)


def compare(one: Copy, other: Copy) -> Relation:
    """How `one` relates to `other`."""
    if one.is_damaged:
        return Relation.CORRUPTED
    if is_empty(one):
        return Relation.EMPTY
    if is_empty(other):
        return Relation.DESCENDANT
    fork = _last_common_epoch(one.history, other.history)
    if one.content == other.content and not fork:
        return Relation.SAME
    is_covered, covers = _covers(other, one, fork), _covers(one, other, fork)
    if is_covered != covers:
        # Even with the same content: a restore has to stay in the history.
        return Relation.ANCESTOR if is_covered else Relation.DESCENDANT
    if one.content == other.content:
        return Relation.SAME
    if covers:
        # They differ only by commits that were never acknowledged.
        ours, theirs = (_progress(each, fork) for each in (one, other))
        if ours == theirs:
            return Relation.SAME
        return Relation.ANCESTOR if ours < theirs else Relation.DESCENDANT
    if fork:
        return Relation.DIVERGED
    origins = {one.history.origin, other.history.origin}
    return Relation.FOREIGN if len(origins) == 2 and all(origins) else Relation.UNKNOWN


def choose(copies: Mapping[int, Copy], verifying: Collection[int] = ()) -> int:
    """The node whose copy all nodes get: the one of the highest rank, or a successor of that.

    verifying: the nodes that would have noticed damage. ctdbd does not.
    """
    copies = {pnn: each for pnn, each in copies.items() if not _is_replaceable(each, copies)}
    ranked = sorted(
        copies, key=lambda pnn: (_rank(copies[pnn], copies), pnn in verifying, -pnn), reverse=True
    )
    best = ranked.pop(0)
    while successors := [pnn for pnn in ranked if _succeeds(copies[pnn], copies[best])]:
        best = successors[0]
        ranked.remove(best)
    return best


def is_undecided(copies: Collection[Copy]) -> bool:
    """True if the copies have the same commits, there is damage, and nothing shows a sound copy."""
    numbers = {each.content.number for each in copies}
    epochs = {each.history.epochs[-1].epoch_id if each.history.epochs else 0 for each in copies}
    if len(numbers) > 1 or len(epochs) > 1 or 0 in epochs:
        return False
    if not all(each.content.number or each.content == UNREADABLE for each in copies):
        return False  # These records were not written by transactions.
    if any(each.is_damaged for each in copies):
        return all(each.is_damaged for each in copies)
    if any(each.is_live and not each.history.is_undecided for each in copies):
        return False  # Its node has verified it.
    votes = sorted(Counter(each.content for each in copies).values(), reverse=True)
    return len(votes) > 1 and votes[0] == votes[1]


def is_empty(copy: Copy) -> bool:
    """True if the copy has no record, and no administrator has wiped it."""
    return copy.content == Content() and not any(each.flags & REPLACED for each in copy.history.epochs)


def knows_replacements(copy: Copy, other: Copy) -> bool:
    """True if `other` was not restored or wiped after the two copies forked."""
    fork = _last_common_epoch(copy.history, other.history)
    return not any(each.flags & REPLACED for each in _epochs_after(other.history, fork))


def has_changed_at_rest(history: History, content: Content) -> bool:
    """True if a copy has other records than its daemon has shut down with, but no further commit."""
    return any(each.flags & FINAL and _contradicts(each, content) for each in history.epochs[-1:])


def is_contradicted(copy: Copy, history: History) -> bool:
    """True if another history has ended the copy's epoch with the same commits, but other records."""
    last = {each.epoch_id for each in copy.history.epochs[-1:]}
    return any(each.epoch_id in last and _contradicts(each, copy.content) for each in history.epochs[:-1])


def validated_history(history: History, content: Content) -> History:
    """A history from disk, without its epochs if commits cannot have led from them to this content.

    That is so if the file was replaced, or if a daemon that keeps no history has changed it.
    """
    if not history.epochs:
        return history
    last = history.epochs[-1]
    if content.digest == last.digest or (content.number > last.number and not last.flags & FINAL):
        return history
    return replace(history, epochs=())


def with_new_epoch(copy: Copy, generation: int, content: Content, width: int, flags: int = 0) -> History:
    """The history of `copy` with a new epoch, which begins with `content`.

    All nodes that are given the same generation and content calculate the same id for the epoch.
    """
    # Damage is no commit. Without the earlier epochs, each copy that this one replaces is kept.
    history = replace(copy.history, epochs=()) if copy.is_damaged and not flags & REPLACED else copy.history
    # Several restores can take place in one generation.
    before = history.epochs[-1].epoch_id if history.epochs and flags & REPLACED else 0
    epoch_id = _hash(generation, content.digest, before)
    ended = _epoch_end(copy, history.epochs[-1].epoch_id) if history.epochs else None
    # Without a history, the content still identifies nodes that have left with it.
    ended = ended or Epoch(_hash(epoch_id), copy.content.number, copy.content.digest)
    epochs = [*history.epochs[:-1], ended, Epoch(epoch_id, content.number, content.digest, flags)]
    if len(epochs) > EPOCHS_MAX:
        idle = (
            index
            for index in range(1, EPOCHS_MAX // 2)
            if epochs[index].digest == epochs[index - 1].digest and not epochs[index].flags & REPLACED
        )
        del epochs[next(idle, 0)]
    return History(history.origin or epoch_id, max(history.width, width), tuple(epochs))


def final_history(history: History, content: Content) -> History:
    """The history of a copy that has this content when its daemon exits."""
    if not history.epochs:
        return history
    last = history.epochs[-1]
    final = Epoch(last.epoch_id, content.number, content.digest, last.flags | FINAL)
    return replace(history, epochs=(*history.epochs[:-1], final))


def _contradicts(epoch: Epoch, content: Content) -> bool:
    return epoch.number == content.number > 0 and epoch.digest != content.digest


def _is_replaceable(copy: Copy, copies: Mapping[int, Copy]) -> bool:
    """True for a damaged copy, if a sound one has all its acknowledged commits."""
    if not (copy.is_damaged and copy.history.epochs):
        return False
    if any(each.is_complete and not (each.history.epochs or each.is_damaged) for each in copies.values()):
        return True  # That of a member without histories.
    sound = [each for each in copies.values() if not (each.is_damaged or is_empty(each))]
    if copy.history.is_undecided or copy.content == UNREADABLE:
        # The first has no earlier epochs to compare, and the second cannot be sent.
        related = [each for each in sound if each.history.origin == copy.history.origin]
        if any(each.content.number >= copy.content.number for each in related):
            return True
    ends = (
        _epoch_end(each, copy.history.epochs[-1].epoch_id) for each in copies.values() if not each.is_damaged
    )
    return any(each and (each.flags & SEALED or each.number >= copy.content.number) for each in ends)


def _succeeds(copy: Copy, other: Copy) -> bool:
    """True for a descendant, and for a copy that has served on without the last commit of a left-out node.

    That commit was probably interrupted. A node that has booted since cannot prove it, so the two count as
    diverged, and the loser is kept.
    """
    relation = compare(copy, other)
    if relation is not Relation.DIVERGED or other.is_unbroken or other.is_damaged:
        return relation is Relation.DESCENDANT
    fork = _last_common_epoch(copy.history, other.history)
    if _epochs_after(other.history, fork) or not _epochs_after(copy.history, fork):
        return False
    end = _epoch_end(copy, fork)
    return end is not None and end.number == other.content.number - 1


def _covers(copy: Copy, other: Copy, fork: int) -> bool:
    """True if `copy` has passed through every acknowledged commit of `other`. fork: last common epoch."""
    later = _epochs_after(other.history, fork)
    if any(each.flags & REPLACED for each in later):
        return False
    ours, theirs = _epoch_end(copy, fork), _epoch_end(other, fork)
    if ours is not None and theirs is not None and theirs.digest == other.content.digest:
        # `other` has not changed since it left the common epoch. Within an epoch, commits are in one order.
        ahead = ours.number - theirs.number
        # A node that dies during a commit may be one commit behind the others, or ahead of them.
        if ours.digest == theirs.digest or ahead == 1 or (ahead > 0 and ours.flags & VERIFIED):
            return True
        if ours.flags & SEALED and not later and (ahead >= -1 or other.is_live):
            return True
    # `other` may have got its content without the history, from a recovery of which it knows nothing.
    passed = _epochs_after(copy.history, fork)
    return bool(passed) and any(each and each.digest == other.content.digest for each in (ours, *passed))


def _epoch_end(copy: Copy, epoch_id: int) -> Epoch | None:
    """The copy's state at the end of an epoch, or now for the current one. None if it lacks the epoch."""
    epochs = copy.history.epochs
    if not epochs or epochs[-1].epoch_id != epoch_id:
        return next((each for each in reversed(epochs) if each.epoch_id == epoch_id), None)
    flags = epochs[-1].flags & REPLACED | SEALED * copy.is_complete
    if copy.is_live or copy.content.digest == epochs[-1].digest:
        flags |= VERIFIED
    return Epoch(epoch_id, copy.content.number, copy.content.digest, flags)


def _last_common_epoch(one: History, other: History) -> int:
    """The id of the last epoch that both have, 0 if there is none."""
    if one.epochs and other.epochs and one.epochs[-1].epoch_id == other.epochs[-1].epoch_id:
        return one.epochs[-1].epoch_id
    known = {each.epoch_id for each in other.epochs}
    return next((each.epoch_id for each in reversed(one.epochs) if each.epoch_id in known), 0)


def _epochs_after(history: History, epoch_id: int) -> tuple[Epoch, ...]:
    """The epochs that follow this one; all if it is not among them."""
    for index in range(len(history.epochs), 0, -1):
        if history.epochs[index - 1].epoch_id == epoch_id:
            return history.epochs[index:]
    return history.epochs


def _progress(copy: Copy, fork: int) -> tuple[bool, bool, int]:
    return bool(_epochs_after(copy.history, fork)), copy.is_live, copy.content.number


def _rank(copy: Copy, copies: Mapping[int, Copy]) -> tuple[int, ...]:
    """Orders copies of which none descends from another. The members' copy comes before a joiner's."""
    # A file that was damaged while no daemon ran may fit its history. The majority then decides.
    same_content = sum(each.content == copy.content for each in copies.values())
    last = (copy.content.number, same_content, len(copy.history.epochs))
    if any(not each.history.epochs and not is_empty(each) for each in copies.values()):
        # Without a history, the sequence number decides, as upstream.
        return (not is_empty(copy), copy.is_unbroken, *last)
    same_origin = sum(each.history.origin == copy.history.origin for each in copies.values())
    served = [each.generation for each in copies.values() if each.has_served]
    # Generations wrap around: count those that this one is not behind.
    recency = sum((copy.generation - each) % (1 << 32) < 1 << 31 for each in served) * copy.has_served
    return (
        not is_empty(copy),
        copy.is_unbroken,
        copy.has_served,
        same_origin,
        copy.history.width,
        recency,
        *last,
    )


def _hash(*numbers: int) -> int:
    return blake2b_64(repr(numbers).encode()) or 1
