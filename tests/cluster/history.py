# SPDX-License-Identifier: GPL-3.0-or-later
"""What happened to records: clients that note every change they make, and a checker for these notes.

A client behaves as smbd does. It locks the chain and checks whether this node owns the record; only then it
changes the record. If the node does not own it, the client unlocks, asks the daemon and tries again. Like
smbd, it watches its connection and exits when the daemon has, even if it needs nothing from it.

A change adds one to the counter in the record. While the client holds the record, it notes key, counter and
time before the change, and the time again after it. All hosts of a lab share one clock, so the notes of all
clients can be put in order. They must show that no change is lost, and that no two clients hold a record at
the same time. The notes are in mapped files, which survive a SIGKILL.
"""

from __future__ import annotations

import argparse
import mmap
import random
import select
import signal
import socket
import struct
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import DEFAULT_SOCKET, Connection
from ctdbpy.store.tdb import Tdb
from ctdbpy.wire.constants import CallFlag, CallId, Operation
from ctdbpy.wire.packets import ReqCall

#: key, kind, counter before, when the client got the record and when it was done. Packing clears first: a
#: client that is killed meanwhile must leave either the whole note or none.
NOTE: Final = struct.Struct("=IIQQQ")
HEADER: Final = struct.Struct("=QIIIxxxx")
_COUNTER: Final = struct.Struct("=Q")
_REQID_AT: Final = 28
#: The kind of a note: nothing yet, a change, a look. It is written last.
_CHANGE, _LOOK = 1, 2
_KIND: Final = struct.Struct("=I")
_KIND_AT, _TIMES_AT, _END_AT = 4, 16, 24
_TIMES: Final = struct.Struct("=QQ")
_TIME: Final = struct.Struct("=Q")
# At most this many changes in a row before the client takes another record.
_RUN_MAX: Final = 8
_HAS_COPIES: Final = 0x01000000
_IS_COPY: Final = 0x02000000
_NO_DAEMON: Final = "the daemon closed the connection"


@dataclass(frozen=True, slots=True, order=True)
class Change:
    """One change of a record, as its client noted it.

    `end_ns` is 0 if the client was killed before the end.
    """

    begin_ns: int
    end_ns: int
    key: int
    before: int
    client: str


@dataclass(frozen=True, slots=True)
class Look:
    """A counter seen by a client that only reads, in the record itself or in a read-only copy of it."""

    begin_ns: int
    end_ns: int
    key: int
    counter: int
    client: str


# --- the checker ---------------------------------------------------------------------------------------


def problems(changes: Iterable[Change], finals: Mapping[int, int]) -> Iterator[str]:
    """Everything in a history that must not happen. `finals` are the counters found afterwards.

    If a client was killed during a change, the change may have happened or not: later changes show which.
    """
    by_key: dict[int, list[Change]] = defaultdict(list)
    for change in changes:
        by_key[change.key].append(change)
    for key, final in finals.items():
        yield from _problems_of_record(key, sorted(by_key[key]), final)
    for key in by_key.keys() - finals.keys():
        yield f"record {key}: it is gone after {len(by_key[key])} changes"


def _problems_of_record(key: int, changes: list[Change], final: int) -> Iterator[str]:
    counter, held_until_ns, holder = 0, 0, "nobody"
    for number, change in enumerate(changes):
        if change.begin_ns < held_until_ns:
            late_us = (held_until_ns - change.begin_ns) / 1000
            yield f"record {key}: {change.client} held it {late_us:.1f} us before {holder} was done"
        if change.before != counter:
            yield f"record {key}: {change.client} found {change.before} after {holder} left {counter}"
            counter = change.before
        follower = changes[number + 1].before if number + 1 < len(changes) else final
        if change.end_ns or follower != counter:
            counter += 1
        held_until_ns = max(held_until_ns, change.end_ns or change.begin_ns)
        holder = change.client
    if counter != final:
        yield f"record {key}: it says {final} after {holder} left {counter}"


def stale_looks(changes: Iterable[Change], looks: Iterable[Look]) -> Iterator[str]:
    """Every counter seen that the record did not have at any moment of the look.

    The daemon takes a copy back before the record changes, so every copy shows the record's present value.
    Changes that their client did not finish prove nothing here.
    """
    by_counter = {(change.key, change.before): change for change in changes if change.end_ns}
    for look in looks:
        follower = by_counter.get((look.key, look.counter))
        if follower is not None and follower.end_ns < look.begin_ns:
            late_us = (look.begin_ns - follower.end_ns) / 1000
            yield f"record {look.key}: {look.client} saw {look.counter} {late_us:.1f} us after it had changed"
        maker = by_counter.get((look.key, look.counter - 1))
        if maker is not None and maker.begin_ns > look.end_ns:
            yield f"record {look.key}: {look.client} saw {look.counter} before it was made"


@dataclass(frozen=True, slots=True)
class Loss:
    """A host that the others continued without, from some moment after `begin_ns` until `end_ns`.

    A host that was paused notices this only when it runs again. Until `stale_until_ns`, its clients may still
    change records that it does not own any more. Those changes do not count.
    """

    host: str
    begin_ns: int
    end_ns: int
    stale_until_ns: int = 0


def survived(changes: Iterable[Change], finals: Mapping[int, int], losses: Iterable[Loss]) -> list[Change]:
    """The changes without those that were lost with a host, because no other node had a copy.

    When the others continue without a host, its records return to the state that another node saw last. All
    changes since then, which only the lost host made, are undone. A value that a remaining node saw must
    survive.
    """
    by_key: dict[int, list[Change]] = defaultdict(list)
    for change in changes:
        by_key[change.key].append(change)
    kept: list[Change] = []
    for key, story in by_key.items():
        for loss in losses:
            story = _survived(sorted(story), finals.get(key, 0), loss)
        kept += story
    return kept


def _survived(story: list[Change], final: int, loss: Loss) -> list[Change]:
    kept: list[Change] = []
    have_gone_on = False
    for change in story:
        is_lost = _host_of(change) == loss.host
        if (
            is_lost
            and loss.begin_ns <= change.begin_ns < loss.stale_until_ns
            and change.before != _left(kept)
        ):
            continue
        if not have_gone_on and change.begin_ns >= (loss.end_ns if is_lost else loss.begin_ns):
            have_gone_on = _undo(kept, change.before, loss)
        kept.append(change)
    if not have_gone_on:
        _undo(kept, final, loss)
    return kept


def _left(story: list[Change]) -> int:
    """The counter after the last change, if that change was made."""
    return story[-1].before + 1 if story else 0


def _undo(kept: list[Change], counter: int, loss: Loss) -> bool:
    """Return to a counter if only the lost host made changes since then. Returns whether there were any."""
    since = len(kept)
    while since and kept[since - 1].before >= counter:
        since -= 1
        if _host_of(kept[since]) != loss.host or kept[since].begin_ns >= loss.end_ns:
            return False
    undone = kept[since:]
    del kept[since:]
    return bool(undone)


def _host_of(change: Change) -> str:
    return change.client.partition("-")[0]


def read_notes(path: Path) -> Iterator[Change | Look]:
    """All notes of a client."""
    with path.open("rb") as file:
        while len(data := file.read(NOTE.size)) == NOTE.size:
            key, kind, before, begin_ns, end_ns = NOTE.unpack(data)
            if not kind:
                return
            if kind == _CHANGE:
                yield Change(begin_ns, end_ns, key, before, path.stem)
            elif end_ns:
                yield Look(begin_ns, end_ns, key, before, path.stem)


def count_notes(path: Path) -> int:
    """How many notes a client has made so far. They have no gaps, and nothing follows them."""
    with path.open("rb") as file:
        least, most = 0, path.stat().st_size // NOTE.size
        while least < most:
            middle = (least + most) // 2
            file.seek(middle * NOTE.size)
            if NOTE.unpack(file.read(NOTE.size))[1]:
                least = middle + 1
            else:
                most = middle
        return least


def name_of(key: int) -> bytes:
    """The key of a record as it is in the database."""
    return b"history-%03d" % key


# --- the client ----------------------------------------------------------------------------------------


class Client:
    """Changes records at random until it has made enough changes, or is killed.

    A `reader` only looks at records, and accepts read-only copies. A `careless` client changes records
    without checking that its node owns them: the checker has to catch it. A client with `freeze` stops for
    ever in the middle of its last change, with the record locked.
    """

    def __init__(
        self, database: str, notes: Path, *, changes: int, keys: int, careless: bool, reader: bool
    ) -> None:
        connection = Connection(DEFAULT_SOCKET)
        self._db_id, path, flags = connection.attach(database)
        self._pnn = connection.pnn
        self._tdb = Tdb.open(path, flags=flags)
        self._socket = socket.socket(fileno=connection.detach_fd())
        self._hangup = select.poll()
        self._hangup.register(self._socket, select.POLLRDHUP)
        self._reqid = 1000
        self._changes = changes
        self._careless = careless
        self._reader = reader
        self._keys = [name_of(key) for key in range(keys)]
        self._requests = [bytearray(self._request(key)) for key in self._keys]
        with notes.open("w+b") as file:
            file.truncate(NOTE.size * changes)
            self._notes = mmap.mmap(file.fileno(), 0)
        self._noted = 0
        self._seen: dict[int, tuple[int, int | None]] = {}

    def run(self, dice: random.Random, *, freeze: bool) -> None:
        """Make the changes."""
        while self._noted < self._changes:
            key = dice.randrange(len(self._keys))
            for _ in range(dice.randint(1, _RUN_MAX)):
                while not (
                    self._look(key)
                    if self._reader
                    else self._change(key, freeze=freeze and self._noted == self._changes - 1)
                ):
                    self._ask(key)
                if self._noted == self._changes:
                    return

    def _request(self, key: bytes) -> bytes:
        flags = CallFlag.IMMEDIATE_MIGRATION | (CallFlag.WANT_READONLY if self._reader else 0)
        call = ReqCall(0, 0, 0, 0, flags, self._db_id, CallId.NULL, 0, key, b"")
        return call.encode(padded=False)

    def _change(self, key: int, *, freeze: bool) -> bool:
        name, tdb = self._keys[key], self._tdb
        tdb.chainlock(name)
        try:
            record = tdb.fetch(name)
            if record is None:
                return False
            rsn, dmaster, reserved, flags = HEADER.unpack_from(record)
            if not self._careless and (dmaster != self._pnn or flags & _HAS_COPIES):
                return False
            at, begin_ns = self._noted * NOTE.size, time.monotonic_ns()
            self._exit_without_daemon()
            (before,) = _COUNTER.unpack_from(record, HEADER.size) if len(record) > HEADER.size else (0,)
            self._note(at, _CHANGE, key, before, begin_ns, 0)
            if freeze:
                print("holds", flush=True)
                signal.pause()
            tdb.store(name, HEADER.pack(rsn, dmaster, reserved, flags) + _COUNTER.pack(before + 1))
            _TIME.pack_into(self._notes, at + _END_AT, time.monotonic_ns())
            self._noted += 1
        finally:
            tdb.chainunlock(name)
        return True

    def _look(self, key: int) -> bool:
        name, tdb = self._keys[key], self._tdb
        tdb.chainlock(name)
        try:
            begin_ns, record = time.monotonic_ns(), tdb.fetch(name)
            self._exit_without_daemon()
            if record is None:
                return False
            _rsn, dmaster, _reserved, flags = HEADER.unpack_from(record)
            if dmaster != self._pnn and not flags & _IS_COPY:
                return False
            (counter,) = _COUNTER.unpack_from(record, HEADER.size) if len(record) > HEADER.size else (0,)
            self._note_look(key, counter, begin_ns, time.monotonic_ns())
        finally:
            tdb.chainunlock(name)
        return True

    def _exit_without_daemon(self) -> None:
        """Called after the time for a note is taken, so that no note begins after the daemon's end."""
        if self._hangup.poll(0):
            raise SystemExit(_NO_DAEMON)

    def _note_look(self, key: int, counter: int, begin_ns: int, end_ns: int) -> None:
        """Of several looks that see the same counter, note only the first and the latest."""
        seen, latest = self._seen.get(key, (None, None))
        if seen == counter and latest is not None:
            _TIMES.pack_into(self._notes, latest + _TIMES_AT, begin_ns, end_ns)
            return
        at = self._noted * NOTE.size
        self._note(at, _LOOK, key, counter, begin_ns, end_ns)
        self._noted += 1
        self._seen[key] = (counter, at if seen == counter else None)

    def _note(self, at: int, kind: int, key: int, counter: int, begin_ns: int, end_ns: int) -> None:
        NOTE.pack_into(self._notes, at, key, 0, counter, begin_ns, end_ns)
        _KIND.pack_into(self._notes, at + _KIND_AT, kind)

    def _ask(self, key: int) -> None:
        """Have the daemon fetch the record to this node."""
        self._reqid += 1
        request = self._requests[key]
        struct.pack_into("=I", request, _REQID_AT, self._reqid)
        self._socket.sendall(request)
        received = b""
        while len(received) < 4 or len(received) < int.from_bytes(received[:4], "little"):
            data = self._socket.recv(65536)
            if not data:
                raise SystemExit(_NO_DAEMON)
            received += data
        _length, _magic, _version, _generation, operation, _to, _from, reqid = struct.unpack_from(
            "=8I", received
        )
        if (operation, reqid) != (Operation.REPLY_CALL, self._reqid):
            raise SystemExit(f"expected the answer to {self._reqid}, got operation {operation} for {reqid}")


def main() -> None:
    """Run one client."""
    parser = argparse.ArgumentParser()
    parser.add_argument("database")
    parser.add_argument("notes", type=Path)
    parser.add_argument("--changes", type=int, required=True)
    parser.add_argument("--keys", type=int, required=True)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--careless", action="store_true")
    parser.add_argument("--reader", action="store_true")
    parser.add_argument("--freeze", action="store_true")
    given = parser.parse_args()
    client = Client(
        given.database,
        given.notes,
        changes=given.changes,
        keys=given.keys,
        careless=given.careless,
        reader=given.reader,
    )
    client.run(random.Random(given.seed), freeze=given.freeze)


if __name__ == "__main__":
    main()
