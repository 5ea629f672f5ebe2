# SPDX-License-Identifier: GPL-3.0-or-later
"""Notices: the guard's 64-byte event reports about peers, heartbeats and the lease.

The guard writes them without Python, the daemon decodes them.
"""

from __future__ import annotations

import struct
from ipaddress import ip_address
from typing import Final, Literal

from ctdbpy.conditions import codes
from ctdbpy.conditions.condition import Condition

Event = (
    tuple[Literal["seen"], int, str, str]
    | tuple[Literal["late"], int, int, float]
    | tuple[Literal["lease_lost"], str, Condition]
    | tuple[Literal["lease_held"]]
    | tuple[Literal["paused"], float]
    | tuple[Literal["blocked"], int, bool]
    | tuple[Literal["signatures"], int, bool]
    | tuple[Literal["refused"], int | str, str, int]
)

NOTICE: Final = struct.Struct("<BBBBIqq10I")

#: States of a node, by their number in a notice. The names are the values of `core.inputs.PeerState`.
PEER_STATES: Final = ("unknown", "live", "still", "stalled", "gone", "silent")

#: Why heartbeats are rejected, by their number in a notice. The core's inputs use the same names.
REJECTION_REASONS: Final = ("", "unsigned", "foreign", "forged", "old", "strange")
#: Replaces the pnn for a sender that is not a node.
UNKNOWN_SENDER: Final = 256

_PEER_STATE, _LEASE_LOST, _LEASE_HELD, _PAUSED, _BLOCKED, _SIGNATURES, _REJECTED = range(1, 8)
_HEARTBEAT, _TIMEOUT, _NEW_LINK, _ONE_WAY, _LATE = range(5)
_TOO_FEW, _LEADER, _STALLED, _GONE = range(4)
_NEVER_MS = 0xFFFFFFFF


def decode(notice: bytes) -> Event:
    """Decode a notice.

    ("seen", pnn, state, text), ("lease_lost", text, condition), ("lease_held",), ("paused", seconds),
    ("late", pnn, the boot id of the guard whose heartbeats are missing, for how many seconds), which the
    next "seen" ends,
    ("blocked", pnn, True if the node's heartbeats arrive only over its TCP link),
    ("signatures", pnn, True if the node signs its heartbeats), or
    ("refused", sender, one of REJECTION_REASONS, how many since the guard began). The sender is a node's
    number, or the address of a host that is not a node.
    """
    kind, state, reason, count, pnn, first, second, *extra = NOTICE.unpack(notice)
    if kind == _PEER_STATE and reason == _LATE:
        return "late", pnn, extra[3] | extra[4] << 32, first / 1e6
    if kind == _PEER_STATE:
        return (
            "seen",
            pnn,
            PEER_STATES[state],
            _describe_state(PEER_STATES[state], reason, first, second, extra),
        )
    if kind == _LEASE_LOST:
        missing = [(extra[2 * i], extra[2 * i + 1]) for i in range(count)]
        return (
            "lease_lost",
            _describe_lease_loss(reason, pnn, first, second, missing),
            _lease_loss(reason, pnn),
        )
    if kind == _LEASE_HELD:
        return ("lease_held",)
    if kind == _BLOCKED:
        return "blocked", pnn, bool(first)
    if kind == _SIGNATURES:
        return "signatures", pnn, bool(first)
    if kind == _REJECTED:
        return (
            "refused",
            pnn if pnn != UNKNOWN_SENDER else _format_address(second, extra),
            REJECTION_REASONS[reason],
            first,
        )
    assert kind == _PAUSED, f"unknown notice {kind}"
    return "paused", first / 1e6


def _describe_state(state: str, reason: int, age_us: int, progress_us: int, extra: list[int]) -> str:
    limit = f"limit {extra[0]} x {extra[1] / 1000:g} ms"
    match state:
        case "unknown" if reason == _NEW_LINK:
            return "its link is new, and no heartbeat has come since"
        case "unknown" if reason == _ONE_WAY:
            return (
                f"no heartbeat for {_seconds(age_us)} ({limit}), and it has not received ours: "
                "only keepalives monitor it"
            )
        case "unknown":
            return (
                f"no heartbeat since its link came up {extra[2] / 1000:.2f} s ago: "
                "it has no guard, or UDP is blocked; only keepalives monitor it"
            )
        case "silent":
            return (
                f"no heartbeat for {_seconds(age_us)} ({limit}); "
                f"its daemon's last progress {_seconds(progress_us)} ago"
            )
        case "stalled":
            return (
                "its guard is alive, but its daemon has stalled "
                f"(last progress seen {_seconds(progress_us)} ago)"
            )
        case "gone":
            return "its guard reports that its daemon has exited"
        case "still":
            return "its heartbeats arrive, its databases are frozen"
        case _:
            return "its heartbeats arrive"


def _lease_loss(reason: int, leader: int) -> Condition:
    if reason == _LEADER:
        return codes.NO_LEASE_FROM_LEADER(leader=leader)
    return {_TOO_FEW: codes.NO_LEASE_FROM_MAJORITY, _STALLED: codes.DAEMON_STALLED}.get(
        reason, codes.NO_LEASE
    )()


def _describe_lease_loss(
    reason: int, leader: int, first: int, second: int, missing: list[tuple[int, int]]
) -> str:
    if reason == _GONE:
        return "the daemon has ended"
    if reason == _STALLED:
        return f"the daemon made no progress for {_seconds(first)}"
    details = (
        ", ".join(f"node {pnn} {_describe_confirmation(ms)}" for pnn, ms in missing) or "no node is missing"
    )
    if reason == _LEADER:
        return f"its leader, node {leader}, does not confirm our heartbeats: {details}"
    return f"{second} of the {first} nodes needed confirm our heartbeats: {details}"


def _describe_confirmation(ms: int) -> str:
    return "never did" if ms == _NEVER_MS else f"last confirmed a heartbeat sent {ms / 1000:.2f} s ago"


def _format_address(version: int, extra: list[int]) -> str:
    packed = struct.pack("<4I", *extra[:4])
    return str(ip_address(packed[:4] if version == 4 else packed)) if version else ""


def _seconds(us: int) -> str:
    return f"{us / 1e6:.2f} s"
