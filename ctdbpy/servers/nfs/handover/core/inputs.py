# SPDX-License-Identifier: GPL-3.0-or-later
"""What happens to the hand-over."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from ctdbpy.servers.nfs.handover.core.effects import Job
from ctdbpy.servers.nfs.handover.core.model import (
    Health,
    Holding,
    Reclaims,
    Records,
    Report,
    SentinelStatus,
    Traits,
)


@dataclass(frozen=True, slots=True)
class Woken:
    """`deadline_s` has come."""


@dataclass(frozen=True, slots=True)
class ClusterChanged:
    """The daemon's view: the connected nodes, and the public addresses that this node has or is taking.

    configured: the public addresses that this node may have.
    remote: the nodes at remote sites. left_out: those of them that the main site has gone on without.
    routed: the nodes of other sites that are behind a router, so that no lock traffic passes.
    """

    nodes: Mapping[int, Health]
    addresses: frozenset[str]
    configured: frozenset[str]
    is_recovering: bool
    remote: frozenset[int] = frozenset()
    left_out: frozenset[int] = frozenset()
    routed: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class DaemonEnded:
    """This node's daemon has exited or was killed."""


@dataclass(frozen=True, slots=True)
class RequestsHeld:
    """The daemon has begun to drop the NFS requests at this address, because it is about to leave."""

    address: str


@dataclass(frozen=True, slots=True)
class ServerChanged:
    """The incarnation of the server that answers on this node, or "" if there is none."""

    server: str
    traits: Traits


@dataclass(frozen=True, slots=True)
class StartFailed:
    """This incarnation of the server has ended before it answered. It may have a session in CephFS."""

    server: str


@dataclass(frozen=True, slots=True)
class ReportReceived:
    pnn: int
    report: Report


@dataclass(frozen=True, slots=True)
class RecordsRead:
    records: Records


@dataclass(frozen=True, slots=True)
class ClientsChanged:
    """The server may have a new client."""


@dataclass(frozen=True, slots=True)
class ClientsObserved:
    """The result of `Observe`.

    v4: the clients that the server lists. idle_s: by role and host, how long ago an NFS connection
    received data. v3: the hosts that rpc.statd monitors, or did since the last observation.
    holdings: by host, as far as the server tells. unmounted: by role, the hosts that have sent
    DESTROY_CLIENTID since the last observation.
    """

    number: int
    v4: frozenset[str]
    idle_s: Mapping[str, Mapping[str, float]]
    v3: frozenset[str]
    reclaims: Reclaims = Reclaims()  # noqa: RUF009 (it is frozen)
    holdings: Mapping[str, Holding] = field(default_factory=dict)
    unmounted: Mapping[str, frozenset[str]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class SentinelsTried:
    """The result so far of `HoldSentinels`. A role that is missing has no sentinel locks."""

    status: Mapping[tuple[str, int], SentinelStatus]


@dataclass(frozen=True, slots=True)
class StorageChecked:
    """The result of `CheckStorage`: whether this server has requests that do not reach its storage."""

    server: str
    is_stalled: bool


@dataclass(frozen=True, slots=True)
class Requested:
    """An event script is about to do something, and waits for `Answer`.

    take, release: an address arrives or leaves. move: a takeover run begins. evict: the file system frees the
    locks of a lost node. stop, start: the server. stopped: it has been stopped.
    """

    request_id: int
    action: Literal["take", "release", "move", "evict", "stop", "stopped", "start"]
    address: str = ""


@dataclass(frozen=True, slots=True)
class Finished:
    job: Job
    error: str = ""


Input = (
    Woken
    | ClusterChanged
    | DaemonEnded
    | RequestsHeld
    | ServerChanged
    | StartFailed
    | ReportReceived
    | RecordsRead
    | ClientsChanged
    | ClientsObserved
    | SentinelsTried
    | StorageChecked
    | Requested
    | Finished
)
