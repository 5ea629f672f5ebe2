# SPDX-License-Identifier: GPL-3.0-or-later
"""Notices: the guard's 64-byte event reports about peers, heartbeats and the lease.

The guard writes them without Python, the daemon decodes them.
"""

from __future__ import annotations

import struct
from ipaddress import ip_address
from typing import Final, Literal

Event = (
    tuple[Literal["seen"], int, str, str]
    | tuple[Literal["lease_lost"], str]
    | tuple[Literal["lease_held"]]
    | tuple[Literal["paused"], float]
    | tuple[Literal["blocked"], int, bool]
    | tuple[Literal["signatures"], int, bool]
    | tuple[Literal["refused"], int | str, str, int]
)

NOTICE: Final = struct.Struct("<BBBBIqq10I")

#: States of a node, by their number in a notice. The names are the values of `core.inputs.PeerState`.
SIGHTS: Final = ("unknown", "live", "still", "stalled", "gone", "silent")

#: Why heartbeats are rejected, by their number in a notice. The core's inputs use the same names.
REFUSALS: Final = ("", "unsigned", "foreign", "forged", "old", "strange")
#: Replaces the pnn for a sender that is not a node.
STRANGERS: Final = 256

_SEEN, _LEASE_LOST, _LEASE_HELD, _PAUSED, _BLOCKED, _SIGNATURES, _REFUSED = range(1, 8)
_HEARD, _UNHEARD, _NEW_LINK, _ONE_WAY = range(4)
_TOO_FEW, _LEADER, _STALLED, _GONE = range(4)
_NEVER_MS = 0xFFFFFFFF


def decode(notice: bytes) -> Event:
    """Decode a notice.

    ("seen", pnn, state, text), ("lease_lost", text), ("lease_held",), ("paused", seconds),
    ("blocked", pnn, True if the node's heartbeats arrive only over its TCP link),
    ("signatures", pnn, True if the node signs its heartbeats), or
    ("refused", sender, one of REFUSALS, how many since the guard began). The sender is a node's number, or
    the address of a host that is not a node.
    """
    kind, sight, reason, count, pnn, first, second, *more = NOTICE.unpack(notice)
    if kind == _SEEN:
        return "seen", pnn, SIGHTS[sight], _sight_text(SIGHTS[sight], reason, first, second, more)
    if kind == _LEASE_LOST:
        named = [(more[2 * i], more[2 * i + 1]) for i in range(count)]
        return "lease_lost", _lost_text(reason, pnn, first, second, named)
    if kind == _LEASE_HELD:
        return ("lease_held",)
    if kind == _BLOCKED:
        return "blocked", pnn, bool(first)
    if kind == _SIGNATURES:
        return "signatures", pnn, bool(first)
    if kind == _REFUSED:
        return "refused", pnn if pnn != STRANGERS else _address(second, more), REFUSALS[reason], first
    assert kind == _PAUSED, f"unknown notice {kind}"
    return "paused", first / 1e6


def _sight_text(sight: str, reason: int, heard_us: int, progress_us: int, more: list[int]) -> str:
    limit = f"limit {more[0]} x {more[1] / 1000:g} ms"
    match sight:
        case "unknown" if reason == _NEW_LINK:
            return "its link is new, and no heartbeat has come since"
        case "unknown" if reason == _ONE_WAY:
            return (
                f"no heartbeat for {_s(heard_us)} ({limit}), and it has not received ours: "
                "only keepalives monitor it"
            )
        case "unknown":
            return (
                f"no heartbeat since its link came up {more[2] / 1000:.2f} s ago: it has no guard, or UDP is "
                "blocked; only keepalives monitor it"
            )
        case "silent":
            return (
                f"no heartbeat for {_s(heard_us)} ({limit}); its daemon's last progress {_s(progress_us)} ago"
            )
        case "stalled":
            return (
                f"its guard is alive, but its daemon has stalled (last progress seen {_s(progress_us)} ago)"
            )
        case "gone":
            return "its guard reports that its daemon has exited"
        case "still":
            return "its heartbeats arrive, its databases are frozen"
        case _:
            return "its heartbeats arrive"


def _lost_text(reason: int, leader: int, first: int, second: int, named: list[tuple[int, int]]) -> str:
    if reason == _GONE:
        return "the daemon has ended"
    if reason == _STALLED:
        return f"the daemon made no progress for {_s(first)}"
    who = ", ".join(f"node {pnn} {_confirmed(ms)}" for pnn, ms in named) or "no node is missing"
    if reason == _LEADER:
        return f"its leader, node {leader}, does not confirm our heartbeats: {who}"
    return f"{second} of the {first} nodes needed confirm our heartbeats: {who}"


def _confirmed(ms: int) -> str:
    return "never did" if ms == _NEVER_MS else f"last confirmed a heartbeat sent {ms / 1000:.2f} s ago"


def _address(version: int, more: list[int]) -> str:
    packed = struct.pack("<4I", *more[:4])
    return str(ip_address(packed[:4] if version == 4 else packed)) if version else ""


def _s(us: int) -> str:
    return f"{us / 1e6:.2f} s"
