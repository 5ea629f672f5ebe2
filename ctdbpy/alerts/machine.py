# SPDX-License-Identifier: GPL-3.0-or-later
"""Decides which messages are due, and whether this node sends them. This module does no I/O."""

from __future__ import annotations

import json
import zlib
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from ctdbpy.alerts.journal import FAILING, Journal, Record
from ctdbpy.alerts.view import LOST, View
from ctdbpy.diagnosis.checks.findings import Finding

#: `step` is called at this interval, and each node then tells the others its `heartbeat`.
INTERVAL_S: Final = 5.0
#: A condition has to last so long, or be gone for so long. That hides restarts and flapping.
BEGIN_S, END_S = 20.0, 30.0
_PEER_TIMEOUT_S: Final = 3.5 * INTERVAL_S
_RETRY_S, _RETRY_MAX_S = 15.0, 120.0
_TEXT_MAX: Final = 500

#: Of the nodes that reach each other, the one with the lowest rank sends.
Rank = tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Send:
    """finding: None if the condition has ended. record: goes into the journal when this is delivered."""

    receiver: str
    key: str
    finding: Finding | None
    record: Record


@dataclass(frozen=True, slots=True)
class _Peer:
    heard_s: float
    digest: int
    ranks: Mapping[str, Rank]


class Alerter:
    """One node's part. Each receiver has at most one message under way, and none waits for another."""

    def __init__(self, pnn: int, journal: Journal) -> None:
        self._pnn = pnn
        self._journal = journal
        self._view = View(is_complete=False, is_in_service=False)
        self._receivers: Collection[str] = ()
        self._peers: dict[int, _Peer] = {}
        #: By receiver and key: since when the view differs from the journal.
        self._differs_s: dict[tuple[str, str, int], float] = {}
        self._sending: set[str] = set()
        self._failures: Counter[str] = Counter()
        self._retry_s: dict[str, float] = {}
        self._failed_s: dict[tuple[str, str], float] = {}
        self._stepped_s = 0.0

    def step(self, now_s: float, wall_s: int, view: View, receivers: Collection[str]) -> list[Send]:
        """Returns what to send. `on_result` has to follow for each."""
        if now_s - self._stepped_s > _PEER_TIMEOUT_S:
            self._differs_s.clear()  # This host was paused, and another node may have sent meanwhile.
        self._view, self._receivers, self._stepped_s = view, receivers, now_s
        self._peers = {pnn: e for pnn, e in self._peers.items() if now_s - e.heard_s < _PEER_TIMEOUT_S}
        self._journal.prune(receivers)
        for receiver in set(self._failures).difference(self.failing):
            del self._failures[receiver], self._retry_s[receiver]
        before, self._differs_s, sends = self._differs_s, {}, []
        due = [each for receiver in receivers for each in self._differences(receiver, wall_s)]
        # A message that a receiver rejects must not keep the others back.
        for send in sorted(due, key=lambda each: self._failed_s.get((each.receiver, each.key), 0)):
            name = send.receiver, send.key, send.record.messages
            self._differs_s[name] = before.get(name, now_s)
            has_lasted = now_s - self._differs_s[name] >= (BEGIN_S if send.finding else END_S)
            if has_lasted and self._may_send(send.receiver, now_s):
                self._sending.add(send.receiver)
                sends.append(send)
        self._failed_s = self._failed_s if due else {}
        return sends

    def on_result(self, now_s: float, send: Send, *, problem: str) -> None:
        """problem: why the message was not delivered, "" if it was."""
        receiver = send.receiver
        self._sending.remove(receiver)
        if not problem:
            self._journal.put(receiver, send.key, send.record)
        else:
            self._failed_s[receiver, send.key] = now_s
            self._failures[receiver] += 1
            self._retry_s[receiver] = now_s + min(_RETRY_S * self._failures[receiver], _RETRY_MAX_S)
        self._journal.note_attempt(receiver, send.record.wall_s, problem and f"node {self._pnn}: {problem}")

    def heartbeat(self) -> bytes:
        """The message for the other nodes. It has the journal only if one of them has another."""
        rows = self._journal.rows()
        digest = zlib.crc32(json.dumps(rows).encode())
        fields = {
            "pnn": self._pnn,
            "digest": digest,
            "ranks": {each: self._rank(each) for each in self._receivers},
            "journal": rows if any(each.digest != digest for each in self._peers.values()) else [],
        }
        return json.dumps(fields).encode()

    def on_heartbeat(self, now_s: float, data: bytes) -> None:
        """A message that cannot be read is ignored."""
        try:
            fields: dict[str, Any] = json.loads(data)
            ranks = {name: tuple(map(int, each)) for name, each in fields["ranks"].items()}
            if (pnn := int(fields["pnn"])) != self._pnn:
                self._journal.merge(fields["journal"])
                self._peers[pnn] = _Peer(now_s, fields["digest"], ranks)
        except (ValueError, TypeError, KeyError, AttributeError):
            return

    @property
    def failing(self) -> list[str]:
        """The receivers to which the last delivery or test of any node has failed."""
        return [each for each in self._receivers if self._journal.get(each, FAILING).is_open]

    def _differences(self, receiver: str, wall_s: int) -> Iterator[Send]:
        view = self._view
        for key, found in view.findings.items():
            last = self._journal.get(receiver, key)
            if not (last.is_open or self._journal.get(receiver, LOST + key).is_open):
                record = Record(last.messages + 1, wall_s, found.text[:_TEXT_MAX], found.reporters)
                yield Send(receiver, key, found, record)
        for key in self._journal.open_keys(receiver) if view.is_complete else ():
            last = self._journal.get(receiver, key)
            is_unknown = last.reporters and all(each in view.unchecked for each in last.reporters)
            if not (view.findings.keys() & {key, LOST + key, key.removeprefix(LOST)} or is_unknown):
                yield Send(receiver, key, None, Record(last.messages + 1, wall_s, last.text))

    def _may_send(self, receiver: str, now_s: float) -> bool:
        if receiver in self._sending or now_s < self._retry_s.get(receiver, now_s):
            return False
        own = self._rank(receiver)
        return all(own <= each.ranks.get(receiver, own) for each in self._peers.values())

    def _rank(self, receiver: str) -> Rank:
        """After a failure it is another node's turn, because only this one may lack a route."""
        return (
            receiver not in self._sending,
            not self._view.is_in_service,
            self._failures[receiver],
            self._pnn,
        )
