# SPDX-License-Identifier: GPL-3.0-or-later
"""Structures of our own controls and messages. Upstream's daemons refuse or ignore them.

Source: docs/internals/protocol.md, "Own controls and messages".
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import ClassVar, Final, Self

from ctdbpy.conditions import encoding
from ctdbpy.conditions.condition import Condition
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.addresses import Connection, SockAddr
from ctdbpy.wire.buffers import Reader, Writer, encode_text, read_list, write_list
from ctdbpy.wire.codecs import Numbers, Structure
from ctdbpy.wire.fields import (
    Bool32,
    CountedText,
    Fields,
    UInt32,
    UInt64,
)
from ctdbpy.wire.text import REASON_TEXT_MAX


@dataclass(frozen=True, slots=True)
class DbGeneration(Numbers):
    """The last recovery of a node's copy of a database; INVALID_GENERATION if there is no valid one."""

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=II")

    db_id: int
    generation: int


@dataclass(frozen=True, slots=True)
class DbGenerations(Fields):
    """The generations of all databases that a node has attached."""

    entries: tuple[DbGeneration, ...] = ()


#: Maximum number of reasons that a node reports about itself: one for each flag, one for being
#: suspended, 6 other warnings.
ACCOUNT_MAX: Final = 16
_KIND_MAX: Final = 16
#: A longer condition is not sent, so only its reason's text arrives.
_CONDITION_BYTES_MAX: Final = 1 << 15

#: Kinds of reasons that can still hold: why a node has a flag, why it is suspended, and a problem that an
#: administrator has to solve although the node serves.
FLAGS: Final = "flags"
SUSPENDED: Final = "suspended"
TROUBLE: Final = "trouble"
#: Kind of an event: an unhealthy node has a new reason for that.
HEALTH: Final = "health"


@dataclass(frozen=True, slots=True)
class Reason(Structure):
    """Something that happened to a node, and why.

    wall_us: time by the clock of node `source`, microseconds since 1970.
    source: the node that reports this.
    flags: if the reason still holds, the flag that it explains, or 0; for an event, the node's flags then.
    kind: the category, such as `flags`, `ban`, `recovery`.
    text: for people.
    condition: the same as data. Events that are only a record of what was done have none. It is not part of
        this layout: a packet has its conditions at its end.
    """

    wall_us: int
    pnn: int
    source: int
    flags: int
    kind: str
    text: str
    condition: Condition | None = None

    SIZE_MIN: ClassVar[int] = 28

    def write(self, writer: Writer) -> None:
        kind, text = encode_text(self.kind, "kind"), encode_text(self.text)
        if len(kind) > _KIND_MAX or len(text) > REASON_TEXT_MAX:
            raise ProtocolError(
                f"cannot encode 'Reason': kind ({len(kind)} bytes) or text ({len(text)} bytes) is too long"
            )
        writer.u64(self.wall_us, "wall_us")
        writer.u32(self.pnn, "pnn").u32(self.source, "source").u32(self.flags, "flags")
        writer.counted(kind, "kind").counted(text, "text")

    @classmethod
    def read(cls, reader: Reader) -> Self:
        wall_us = reader.u64("wall_us")
        pnn, source, flags = reader.u32("pnn"), reader.u32("source"), reader.u32("flags")
        return cls(wall_us, pnn, source, flags, _read_text(reader, "kind", _KIND_MAX), _read_text(reader))


def _read_text(reader: Reader, field: str = "text", limit: int = REASON_TEXT_MAX) -> str:
    return reader.texts([limit], field)[0]


def _write_conditions(writer: Writer, reasons: Sequence[Reason]) -> None:
    """Append the condition of each reason."""
    writer.u32(len(reasons), "conditions")
    for each in reasons:
        data = b"" if each.condition is None else encoding.encode(each.condition).encode()
        writer.counted(data if len(data) <= _CONDITION_BYTES_MAX else b"", "condition")


def _read_conditions(reader: Reader, reasons: tuple[Reason, ...]) -> tuple[Reason, ...]:
    """The reasons with their conditions, if the sender has appended them."""
    if reader.remaining < 4 or reader.u32("conditions") != len(reasons):
        return reasons
    return tuple(
        _with_condition(each, _read_text(reader, "condition", _CONDITION_BYTES_MAX)) for each in reasons
    )


def _with_condition(reason: Reason, text: str) -> Reason:
    if text:
        with suppress(ProtocolError):  # The reason's text still tells what is wrong.
            return replace(reason, condition=encoding.decode(text))
    return reason


@dataclass(frozen=True, slots=True)
class Reasons(Structure):
    """A list of reasons, followed by their conditions."""

    entries: tuple[Reason, ...] = ()

    def write(self, writer: Writer) -> None:
        write_list(writer, self.entries)
        if any(each.condition for each in self.entries):
            _write_conditions(writer, self.entries)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        return cls(_read_conditions(reader, read_list(reader, Reason, Reason.SIZE_MIN)))


#: A survey finds far fewer: it names at most 20 subjects for each code.
_RISKS_BYTES_MAX: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class NodeRisks(Structure):
    """The standing risks of a node. lines: one condition on each, which daemons pass on without reading."""

    pnn: int
    lines: str = ""

    SIZE_MIN: ClassVar[int] = 8

    @classmethod
    def of(cls, pnn: int, conditions: Iterable[Condition]) -> Self:
        return cls(pnn, "\n".join(map(encoding.encode, conditions)))

    def conditions(self) -> list[Condition]:
        """A line that cannot be read is left out."""
        found = []
        for line in self.lines.splitlines():
            with suppress(ProtocolError):
                found.append(encoding.decode(line))
        return found

    def write(self, writer: Writer) -> None:
        data = encode_text(self.lines, "risks")
        if len(data) > _RISKS_BYTES_MAX:
            raise ProtocolError(f"cannot encode 'NodeRisks': {len(data)} bytes are too many")
        writer.u32(self.pnn, "pnn").counted(data, "risks")

    @classmethod
    def read(cls, reader: Reader) -> Self:
        return cls(reader.u32("pnn"), _read_text(reader, "risks", _RISKS_BYTES_MAX))


@dataclass(frozen=True, slots=True)
class ReasonReport(Structure):
    """Why nodes are in their current state (`standing`), and what led to it (`events`, the newest last).

    recovering_ms: for how long the reporting node has been in recovery mode; 0 if it is not, or does not say.
    silent_ms: in a report on one node that is late or has no link, the time since its last heartbeat, at
        least 1. 0 in any other report, if the time is not known, and from older releases.
    risks: in a report on all nodes, those of each node that has any.
    """

    standing: Reasons = Reasons()
    events: Reasons = Reasons()
    recovering_ms: int = 0
    silent_ms: int = 0
    risks: tuple[NodeRisks, ...] = ()

    def write(self, writer: Writer) -> None:
        write_list(writer, self.standing.entries)
        write_list(writer, self.events.entries)
        reasons = self.standing.entries + self.events.entries
        if self.recovering_ms or self.silent_ms or self.risks or any(each.condition for each in reasons):
            _write_conditions(writer, reasons)
            writer.u64(self.recovering_ms, "recovering_ms")
        if self.silent_ms or self.risks:
            writer.u64(self.silent_ms, "silent_ms")
        if self.risks:
            write_list(writer, self.risks)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        standing = read_list(reader, Reason, Reason.SIZE_MIN)
        reasons = _read_conditions(reader, standing + read_list(reader, Reason, Reason.SIZE_MIN))
        recovering_ms = reader.u64("recovering_ms") if reader.remaining >= 8 else 0
        silent_ms = reader.u64("silent_ms") if reader.remaining >= 8 else 0
        risks = read_list(reader, NodeRisks, NodeRisks.SIZE_MIN) if reader.remaining >= 8 else ()
        count = len(standing)
        return cls(Reasons(reasons[:count]), Reasons(reasons[count:]), recovering_ms, silent_ms, risks)


@dataclass(frozen=True, slots=True)
class PauseRequest(Fields):
    """Pauses the cluster's automatic actions, or resumes them if no time remains.

    serial: 0 from a tool. Between nodes, the request with the highest one counts.
    until: the end of the pause, in words for the status.
    """

    serial: UInt64
    remaining_ms: UInt32
    until: CountedText


@dataclass(frozen=True, slots=True)
class EventsWanted(Numbers):
    """Asks a node for its own events with a number above `after`.

    wait_ms: how long the node may wait for such an event before it answers.
    """

    LAYOUT: ClassVar[struct.Struct] = struct.Struct("=QI")

    after: int
    wait_ms: int = 0


@dataclass(frozen=True, slots=True)
class NodeEvent(Fields):
    """An event with the number that its node gave it. No other event of that node ever has this number."""

    number: UInt64
    event: Reason

    SIZE_MIN: ClassVar[int] = 8 + Reason.SIZE_MIN


#: Maximum number of events in one answer. The client then asks for those after them.
EVENTS_TOLD_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class NodeEvents(Structure):
    """Events of one node, in the order of their numbers.

    forgotten: the highest number that this run of the daemon has given and no longer keeps, or 0.
    """

    forgotten: int = 0
    entries: tuple[NodeEvent, ...] = ()

    def write(self, writer: Writer) -> None:
        writer.u64(self.forgotten, "forgotten")
        write_list(writer, self.entries)
        if any(each.event.condition for each in self.entries):
            _write_conditions(writer, [each.event for each in self.entries])

    @classmethod
    def read(cls, reader: Reader) -> Self:
        forgotten, entries = reader.u64("forgotten"), read_list(reader, NodeEvent, NodeEvent.SIZE_MIN)
        events = _read_conditions(reader, tuple(each.event for each in entries))
        return cls(forgotten, tuple(map(NodeEvent, (each.number for each in entries), events)))


@dataclass(frozen=True, slots=True)
class Placement(Fields):
    """Why a public address is where it is.

    The reason's `pnn` is the node that has it, UNKNOWN_PNN if none has. If another node has had to give
    it up and is to get it back, the reason's `flags` are that node's pnn plus 1; otherwise they are 0.
    """

    address: SockAddr
    reason: Reason

    SIZE_MIN: ClassVar[int] = SockAddr.SIZE + Reason.SIZE_MIN


@dataclass(frozen=True, slots=True)
class Placements(Fields):
    """The placements of several addresses.

    is_news: they have just been decided. Otherwise, a node that knows a later one keeps that.
    """

    is_news: Bool32 = False
    entries: tuple[Placement, ...] = ()


class CheckResult(IntEnum):
    """The reply to CHECK_HEALTH."""

    GOOD = 0
    BAD = 1
    DELAYED = 2
    """Good, but far later than usual: the check may have waited for the end of a fault."""
    UNKNOWN = 3
    """The check has timed out without making the node unhealthy, or none could run."""


@dataclass(frozen=True, slots=True)
class CheckedFaults(Fields):
    """The reply to CHECK_FAULTS.

    result: a `CheckResult`. is_complete: every script has run. failed, hung: as in the node's profile.
    """

    result: UInt32 = CheckResult.UNKNOWN
    is_complete: Bool32 = False
    failed: CountedText = ""
    hung: CountedText = ""


#: Maximum number of connections that are listed. Further ones are only counted.
CONNECTIONS_NAMED_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class ServedConnections(Fields):
    """How many client connections to public addresses a node's processes serve, and the first of them."""

    count: UInt32 = 0
    first: tuple[Connection, ...] = ()


#: Longest text about a configuration in one packet, in bytes of UTF-8.
CONFIGURATION_TEXT_MAX: Final = 1 << 22
#: Limits of RUN_ACTION. The timeout is below the default ControlTimeout, which applies between nodes.
ACTION_BYTES_MAX: Final = 4 << 20
ACTION_TIMEOUT_S: Final = 50.0
#: The status of RUN_ACTION if the action has failed. Nodes that do not know the control answer -1.
ACTION_FAILED: Final = -2


#: Name of a cluster file that was sent to a node, in messages that name a line of it.
GIVEN_FILE: Final = "cluster.yaml"


#: Prefix of the error for changes that only an administrator of its host may make.
NEEDS_ADMINISTRATOR: Final = "only an administrator of this host may change"


class ConfigurationOperation(IntEnum):
    """Requests to a node about its configuration."""

    READ = 0
    """Read the files with which the node would start now."""
    CHECK = 1
    """Check whether the node could use a cluster file."""
    STORE = 2
    """Store the cluster file, if the node can use it."""
    RESTORE = 3
    """Write back from memory the damaged files that the next start needs. The report's notes name them."""
    LIST_HOSTS = 4
    """Name the public addresses that not all nodes may host, as facts `ADDRESS = PNN PNN` in `running`."""


@dataclass(frozen=True, slots=True)
class ConfigurationRequest(Structure):
    """A request about a node's configuration.

    text: the cluster file to CHECK or STORE.
    replaces: the fact `configuration` of the file that STORE may replace; empty for any.
    """

    operation: int
    text: str = ""
    replaces: str = ""

    def write(self, writer: Writer) -> None:
        writer.u32(self.operation, "operation")
        _write_long(writer, self.text, "text")
        if self.replaces:
            _write_long(writer, self.replaces, "replaces")

    @classmethod
    def read(cls, reader: Reader) -> Self:
        operation, text = reader.u32("operation"), _read_text(reader, "text", CONFIGURATION_TEXT_MAX)
        return cls(
            operation, text, _read_text(reader, "replaces", REASON_TEXT_MAX) if reader.remaining else ""
        )


@dataclass(frozen=True, slots=True)
class ConfigurationReport(Structure):
    """A node's running configuration, and the one that it would have with the files or text in question.

    wall_us: the node's clock, microseconds since 1970.
    source: where its configuration comes from.
    running, found: facts, each a line `NAME = VALUE`. found is empty if problems keep the node from using it.
    problems, notes: lines of text.
    ignored: those of the notes that are about a setting which the daemon ignores.
    """

    wall_us: int
    source: str = ""
    running: str = ""
    found: str = ""
    problems: str = ""
    notes: str = ""
    ignored: str = ""

    def write(self, writer: Writer) -> None:
        writer.u64(self.wall_us, "wall_us")
        for field in _REPORT_TEXTS:
            _write_long(writer, getattr(self, field), field)

    @classmethod
    def read(cls, reader: Reader) -> Self:
        wall_us = reader.u64("wall_us")
        texts = [_read_text(reader, field, CONFIGURATION_TEXT_MAX) for field in _REPORT_TEXTS]
        return cls(wall_us, *texts)


_REPORT_TEXTS: Final = ("source", "running", "found", "problems", "notes", "ignored")


#: A node rolls a change back after this time at the latest.
TRIAL_S_MAX: Final = 3600


class TrialStep(IntEnum):
    """Steps of a trial: a configuration change that is rolled back unless confirmed (commit-confirm)."""

    BEGIN = 0
    """Record the current configuration, and return to it after `limit_s`."""
    EXTEND = 1
    """Return to it `limit_s` from now instead."""
    CONFIRM = 2
    ROLL_BACK = 3


@dataclass(frozen=True, slots=True)
class TrialRequest(Fields):
    """A step of a trial. trial_id: chosen by the program that begins it; not 0."""

    SIZE: ClassVar[int] = 12
    #: The status if a node cannot take the step. A node that takes no part in trials answers with -1.
    REFUSED: ClassVar[int] = 1

    step: UInt32
    trial_id: UInt32
    limit_s: UInt32 = 0


def _write_long(writer: Writer, text: str, field: str) -> None:
    data = encode_text(text, field)
    if len(data) > CONFIGURATION_TEXT_MAX:
        raise ProtocolError(f"cannot encode field '{field}': {len(data)} bytes of text are too many")
    writer.counted(data, field)
