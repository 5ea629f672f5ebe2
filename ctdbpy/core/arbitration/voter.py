# SPDX-License-Identifier: GPL-3.0-or-later
"""The arbiter's decisions for one cluster. `ctdbpy.arbiter` and the simulator give it time and requests.

The arbiter has one vote, and lends it to one node at a time. It also keeps a roster: the nodes that have
every commit. A node leaves the roster when the other one begins to serve alone. It returns when it has served
together with that node since.

Source: docs/decisions/034.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Self

from ctdbpy.core.quorum import QuorumRule, format_ranges
from ctdbpy.wire.arbiter import ReplyFlag, RequestFlag, VoteReply, VoteRequest

#: A node that was refused the vote counts as waiting for it this long.
WAITING_S: Final = 2.0
#: The longest vote that is granted, as for the leases between nodes.
LEASE_MS_MAX: Final = 600_000
#: While a write hangs, older replies are dropped.
HELD_REPLIES_MAX: Final = 16


@dataclass(frozen=True, slots=True)
class VoterRecord:
    """All that the arbiter stores about a cluster.

    term: a random number, replaced whenever a node begins to serve alone. A counter could repeat a value
    after the disk was lost or restored.
    voters, agreement: the two nodes, and the version of the quorum configuration that made them the voters.
    members: the roster. lease_ms: the longest vote that may have been granted.
    """

    term: int
    voters: frozenset[int]
    agreement: int
    members: frozenset[int] = frozenset()
    is_enrolled: bool = False
    lease_ms: int = 0

    @property
    def text(self) -> str:
        """The text that is stored: a line for each field. Unknown lines are skipped when it is read."""
        return (
            f"term {self.term}\nvoters {format_ranges(sorted(self.voters), ',')}\n"
            f"agreement {self.agreement}\nmembers {format_ranges(sorted(self.members), ',')}\n"
            f"enrolled {int(self.is_enrolled)}\nlease {self.lease_ms}\n"
        )

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read what `text` returns. Raises ValueError."""
        fields = dict(line.strip().partition(" ")[::2] for line in text.splitlines())

        def nodes(name: str) -> frozenset[int]:
            return QuorumRule.parse(f"none {fields[name]}").voters if fields[name] else frozenset()

        try:
            term, agreement, enrolled, lease_ms = (
                int(fields[name]) for name in ("term", "agreement", "enrolled", "lease")
            )
            return cls(term, nodes("voters"), agreement, nodes("members"), bool(enrolled), lease_ms)
        except KeyError as name:
            raise ValueError(f"the line {name} is missing") from None


@dataclass(slots=True)
class _Contact:
    """The daemon of one node. offer: the ticket with which its next daemon begins."""

    offer: int
    session: int | None = None
    ticket: int = 0
    sequence: int = 0
    waiting_until_s: float = float("-inf")
    #: The generation in which it has last said that it is alone, and the term that this began.
    alone_in: tuple[int, int] | None = None


class Voter:
    """Answers the requests of one cluster, from one start of the arbiter to its end.

    record: what is on disk. store: begins to write a record; `on_stored` has to follow, after the sync. Votes
    are renewed meanwhile. new_number: returns 64 random bits.
    """

    def __init__(
        self,
        record: VoterRecord | None,
        started_s: float,
        store: Callable[[VoterRecord], None],
        new_number: Callable[[], int],
    ) -> None:
        #: What is decided, what is on disk, and what is being written.
        self.record = record
        self._stored = record
        self._writing: VoterRecord | None = None
        #: The replies that wait for the write in progress, and for the one after it.
        self._sends_after_write: list[Callable[[], None]] = []
        self._held: deque[Callable[[], None]] = deque(maxlen=HELD_REPLIES_MAX)
        self._store = store
        self._new_number = new_number
        self._contacts: dict[int, _Contact] = {}
        self._started_s = started_s
        #: The node that has had the vote last, and until when. None: no node since this start.
        self._holder: int | None = None
        self._until_s = started_s
        #: The nodes that have said since this start that they have no vote.
        self._without_vote: set[int] = set()

    def holder(self, now_s: float) -> int | None:
        """The node that has the vote, as far as is known."""
        return self._holder if now_s < self._until_s else None

    def answer(self, request: VoteRequest, now_s: float, send: Callable[[VoteReply], None]) -> None:
        """Decide on a request, and send the reply: at once, or when the record that it needs is on disk.

        A request that is late or a replay gets no reply.
        """
        if request.pnn not in self._contacts:
            self._contacts[request.pnn] = _Contact(self._new_number())
        contact = self._contacts[request.pnn]
        if request.ticket == contact.offer:
            contact = _Contact(self._new_number(), request.session, contact.offer)
            self._contacts[request.pnn] = contact
        elif (request.session, request.ticket) != (contact.session, contact.ticket):
            is_starting = self.record is not None and self._is_starting(self.record, now_s)
            flags = ReplyFlag.STARTING * is_starting
            send(VoteReply(request.session, request.sequence, contact.offer, 0, flags))
            return
        if request.sequence <= contact.sequence:
            return
        contact.sequence = request.sequence
        before, record = self.record, self._record_for(request)
        if record is None:
            send(VoteReply(request.session, request.sequence, contact.ticket, 0, ReplyFlag.ACCEPTED))
            return
        is_granted = record.is_enrolled and self._may_have_vote(record, request, now_s)
        is_alone = is_granted and bool(request.flags & RequestFlag.ALONE)
        record = self.record = self._next_record(record, request, is_alone=is_alone)
        self._lend(request, now_s, is_granted=is_granted)
        stored = self._stored
        needs_write = record != before or (is_granted and not _allows_vote(stored, record))
        flags = (
            ReplyFlag.ACCEPTED
            | ReplyFlag.GRANTED * is_granted
            | ReplyFlag.RECORDING * (is_alone and not needs_write and not _has_term(stored, record))
            | ReplyFlag.ENROLLED * (record.is_enrolled and (needs_write or _allows_vote(stored, record)))
            | ReplyFlag.MEMBER * (request.pnn in record.members)
            | ReplyFlag.PEER_MEMBER * (request.peer in record.members)
        )
        reply = VoteReply(request.session, request.sequence, contact.ticket, record.term, flags)
        if needs_write:
            self._held.append(partial(send, reply))
        else:
            send(reply)
        self._write()

    def on_stored(self, *, is_good: bool) -> None:
        """The write that `store` began has ended. After a failure, the next request repeats it."""
        record, sends = self._writing, self._sends_after_write
        self._writing, self._sends_after_write = None, []
        if is_good:
            self._stored = record
            for send in sends:
                send()
            self._write()

    def _write(self) -> None:
        """One write at a time. All changes that are decided meanwhile share the next one."""
        if self._writing is None and self.record is not None and (self._held or self.record != self._stored):
            self._writing, self._sends_after_write = self.record, list(self._held)
            self._held.clear()
            self._store(self.record)

    def _record_for(self, request: VoteRequest) -> VoterRecord | None:
        """The record that applies. Other voters begin anew, unless their configuration is the older one."""
        record, voters = self.record, frozenset((request.pnn, request.peer))
        if record is not None and record.voters == voters:
            return replace(record, agreement=max(record.agreement, request.agreement))
        if record is None or request.agreement > record.agreement:
            return VoterRecord(self._new_number(), voters, request.agreement)
        return None

    def _may_have_vote(self, record: VoterRecord, request: VoteRequest, now_s: float) -> bool:
        if not request.flags & RequestFlag.WANTS or request.lease_ms > LEASE_MS_MAX:
            return False
        rival = self._contacts.get(request.peer)
        if request.flags & RequestFlag.YIELDS and rival is not None and now_s < rival.waiting_until_s:
            return False
        if self._is_starting(record, now_s):
            return bool(request.flags & RequestFlag.HOLDS)
        return self._holder == request.pnn or now_s >= self._until_s

    def _is_starting(self, record: VoterRecord, now_s: float) -> bool:
        """True while a node may still have a vote from before this start, and none has said so."""
        is_known = self._holder is not None or self._without_vote >= record.voters
        return not is_known and now_s < self._started_s + record.lease_ms / 1000

    def _next_record(self, record: VoterRecord, request: VoteRequest, *, is_alone: bool) -> VoterRecord:
        contact, alone = self._contacts[request.pnn], frozenset({request.pnn})
        if is_alone:
            # In a later recovery the term has to change: the other node may have served in this one.
            is_repeat = request.generation and contact.alone_in == (request.generation, record.term)
            if not (is_repeat and record.members == alone):
                record = replace(record, term=self._new_number(), members=alone)
            contact.alone_in = (request.generation, record.term)
        elif request.paired_term == record.term:
            record = replace(record, members=record.members | {request.pnn})
        return replace(
            record,
            is_enrolled=record.is_enrolled or record.members == record.voters,
            lease_ms=max(record.lease_ms, min(request.lease_ms, LEASE_MS_MAX)),
        )

    def _lend(self, request: VoteRequest, now_s: float, *, is_granted: bool) -> None:
        is_waiting = not is_granted and request.flags & ~RequestFlag.HOLDS == RequestFlag.WANTS
        self._contacts[request.pnn].waiting_until_s = now_s + WAITING_S if is_waiting else now_s
        if is_granted:
            # Never shorter: the node may still count on an earlier, longer vote.
            self._holder, self._until_s = request.pnn, max(self._until_s, now_s + request.lease_ms / 1000)
        elif not request.flags:
            self._without_vote.add(request.pnn)
            if self._holder == request.pnn:
                self._until_s = now_s


def _allows_vote(stored: VoterRecord | None, record: VoterRecord) -> bool:
    """True if an arbiter that restarts from `stored` would wait for the end of a vote by `record`."""
    return (
        stored is not None
        and stored.is_enrolled
        and (stored.voters, stored.lease_ms) == (record.voters, record.lease_ms)
    )


def _has_term(stored: VoterRecord | None, record: VoterRecord) -> bool:
    return stored is not None and stored.term == record.term
