# SPDX-License-Identifier: GPL-3.0-or-later
"""One role on this node: its phase, and the life cycle of its clients' records.

NFS-Ganesha's own list cannot serve as the record. It does not say which address a client uses, it is emptied
at a start, and it has one entry for all mounts of a host, which the first unmount deletes.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from ctdbpy.servers.nfs.client_names import host_of, is_linux
from ctdbpy.servers.nfs.handover.core.inputs import ClientsObserved
from ctdbpy.servers.nfs.handover.core.model import Record, host_of_client, is_home, may_hold_locks
from ctdbpy.servers.nfs.handover.core.state import NEVER, State

#: A client has unmounted if its connection or its entry ends within this time of its DESTROY_CLIENTID.
_UNMOUNT_S: Final = 5.0
#: At a planned move, the server has this long to tell what its clients hold. Then they count as lock holders.
_COUNT_S: Final = 3.0
#: An NFSv3 client stays recorded this long after its last lock, because each change costs a transaction.
V3_LINGER_S: Final = 10.0


class Phase(Enum):
    """The server answers a role's clients only in RECLAIMING and SERVING, or while the role has none."""

    #: The last node still has the state, or this node has not yet put its name into the record.
    CLAIMING = auto()
    #: Waits for the grace period of all nodes, and for the file system to free the old locks.
    PREPARING = auto()
    #: The server is being told which clients may reclaim.
    ADMITTING = auto()
    RECLAIMING = auto()
    SERVING = auto()
    #: The ports are being blocked, and the clients are listed a last time.
    CLOSING = auto()
    #: Waits for the record to be stored, and for the grace period of all nodes.
    LEAVING = auto()
    RELEASING = auto()


ARRIVING: Final = (Phase.CLAIMING, Phase.PREPARING, Phase.ADMITTING)
OPEN: Final = (Phase.RECLAIMING, Phase.SERVING)
DEPARTING: Final = (Phase.CLOSING, Phase.LEAVING, Phase.RELEASING)
#: A role ends after RELEASING, after LEAVING if it has no state, and in any phase with its server.
_TRANSITIONS: Final = {
    Phase.CLAIMING: (Phase.PREPARING, Phase.SERVING, Phase.CLOSING),
    Phase.PREPARING: (Phase.ADMITTING, Phase.CLOSING),
    Phase.ADMITTING: (Phase.RECLAIMING, Phase.PREPARING, Phase.CLOSING),
    Phase.RECLAIMING: (Phase.SERVING, Phase.CLOSING),
    Phase.SERVING: (Phase.CLOSING,),
    Phase.CLOSING: (Phase.LEAVING,),
    Phase.LEAVING: (Phase.RELEASING,),
    Phase.RELEASING: (Phase.LEAVING,),
}
#: A job that fails is retried, so these phases share a timeout.
_RETRIES: Final = ({Phase.PREPARING, Phase.ADMITTING}, {Phase.LEAVING, Phase.RELEASING})


@dataclass(eq=False)
class Role:
    """number: differs each time that this node takes the role. previous: its record before that."""

    _state: State = field(repr=False)
    name: str
    number: int
    previous: Record

    def __post_init__(self) -> None:
        self.phase = Phase.CLAIMING
        self.since_s, self.since_service_s = self._state.now_s, self._state.service_s
        #: This node keeps the record, from the end of CLAIMING.
        self.is_claimed = False
        #: The server may have state of the recorded clients, and not only of those that it has listed.
        self.was_open = False
        #: The clients, with the last sign of life on the service clock.
        self.v4: dict[str, float] = {}
        self.v3: dict[str, float] = {}
        #: The clients of the previous server that have not reached this one.
        self.awaited: set[str] = set()
        #: The NFSv4 clients that the server may know at this address, also after their lease has ended.
        self.known: set[str] = set()
        #: By NFSv4 client: when it has sent DESTROY_CLIENTID.
        self._unmounted_s: dict[str, float] = {}
        #: The server's list at the last observation.
        self._listed: frozenset[str] = frozenset()
        #: Whether clients may have state that they have not reclaimed yet, and whether that includes locks.
        self.is_unsettled = self.awaits_locks = False
        #: The hosts that had no lock when they were last counted, at this server or at the previous one.
        self.lock_free: frozenset[str] = frozenset()
        #: The role was open until it began to depart, so the server has all its state.
        self._is_leaving_as_planned = False
        #: Requests of its clients were stalled when the grace period began.
        self.has_late_requests = False
        #: When the NFSv3 clients had been told to reclaim, on the service clock.
        self.notified_s: float | None = None
        #: The last evidence of reclaims, and how long there had been none at the last observation.
        self.active_s, self.quiet_s = NEVER, 0.0
        #: Until then the daemon may be dropping the clients' requests, so their silence means nothing.
        self.held_until_s = NEVER
        #: Observations up to this number began before the ports were opened or blocked.
        self.stale_observation: int | None = None

    @property
    def has_clients(self) -> bool:
        return bool(self.v4 or self.v3)

    @property
    def has_state(self) -> bool:
        """Whether the server has something to release."""
        return bool(self.known or (self.was_open and self.has_clients))

    @property
    def departs_with_locks(self) -> bool:
        """Whether the role is departing, and its recorded clients have to be taken for lock holders."""
        if self.phase is Phase.CLOSING:
            return self.has_clients and not self.is_being_counted
        return self.phase in DEPARTING and may_hold_locks([*self.v4, *self.v3], self.lock_free)

    @property
    def has_only_opens(self) -> bool:
        """Whether the server is known to have no more of a departed role than open files."""
        return not may_hold_locks([*self.known, *self.v4, *self.v3], self.lock_free)

    @property
    def is_being_counted(self) -> bool:
        """Whether other nodes can wait for the count before they begin a grace period.

        The server keeps all locks meanwhile. A node that is banned or stopped may be evicted, though.
        """
        state = self._state
        is_in_time = self.phase is Phase.CLOSING and state.now_s < self.since_s + _COUNT_S
        return self._is_leaving_as_planned and is_in_time and state.is_active and self._can_be_counted

    @property
    def _can_be_counted(self) -> bool:
        """Whether clients get no lock after the count. The ports at a node's own addresses stay open."""
        return not (self.has_late_requests or is_home(self.name) or "ports" in self._state.errors)

    @property
    def record(self) -> Record:
        return Record(self._state.pnn, self._state.server, frozenset(self.v4), frozenset(self.v3))

    @property
    def waited_s(self) -> float:
        """The time in this phase, on the service clock."""
        return self._state.service_s - self.since_service_s

    def enter(self, phase: Phase) -> None:
        assert phase in _TRANSITIONS[self.phase], (self.name, self.phase, phase)
        if {self.phase, phase} not in _RETRIES:
            self.since_s, self.since_service_s = self._state.now_s, self._state.service_s
        self.phase, self.stale_observation = phase, None
        self.was_open |= phase in OPEN

    def leave(self) -> None:
        """Begin to depart, because the role is no longer this node's."""
        self._is_leaving_as_planned = self.phase in OPEN
        self.enter(Phase.CLOSING)

    def adopt(self, record: Record) -> None:
        """Take over the clients of a record. They stay recorded until they have come, or are given up."""
        self.is_claimed, self.is_unsettled = True, record.has_clients
        self.awaited = {*record.v4, *record.v3}
        self.awaits_locks = may_hold_locks(self.awaited, self.lock_free)
        self.v4 |= dict.fromkeys(record.v4, self._state.service_s)
        self.v3 |= dict.fromkeys(record.v3, self._state.service_s)

    def give_up(self, clients: Collection[str]) -> None:
        """Delete the records of awaited clients. Others can get their locks, so they must not reclaim."""
        for client in clients:
            self.v4.pop(client, None)
            self.v3.pop(client, None)
        self.awaited = self.awaited.difference(clients)

    def update_v4(self, seen: ClientsObserved, ambiguous: Collection[str]) -> None:
        """Record the clients that use this role's connections, and delete those that have gone.

        ambiguous: clients whose entry the server may delete although they are still there.
        """
        state, idle_s = self._state, seen.idle_s.get(self.name, {})
        now_s, timeout_s = state.service_s, state.traits.client_timeout_s
        self._note_unmounts(seen)
        for client in seen.v4 | self.known:
            host = host_of(client)
            idle = idle_s.get(host) if host else min(idle_s.values(), default=None)
            is_listed = client in seen.v4
            if idle is not None and idle < timeout_s:
                self.known.add(client)
                self.v4[client] = max(self.v4.get(client, NEVER), now_s - idle)
                if is_listed and self.phase is Phase.RECLAIMING and idle <= state.now_s - self.since_s:
                    self.awaited.discard(client)
            if self.phase is not Phase.SERVING or client not in self.known:
                continue
            if not is_listed and client not in ambiguous:
                self._forget(client)
            elif now_s - self.v4.get(client, now_s) > timeout_s:
                del self.v4[client]
        self._forget_unmounted(seen)
        self._listed = seen.v4

    def _note_unmounts(self, seen: ClientsObserved) -> None:
        """If a host has several clients, only the server's list can tell which one has ended."""
        for host in seen.unmounted.get(self.name, ()):
            clients = [client for client in self.v4 if host_of(client) == host]
            if len(clients) == 1:
                self._unmounted_s[clients[0]] = self._state.now_s

    def _forget_unmounted(self, seen: ClientsObserved) -> None:
        for client, at_s in list(self._unmounted_s.items()):
            # The host stays connected if it also has a mount by NFSv3.
            is_connected = host_of(client) in seen.idle_s.get(self.name, {})
            has_lost_entry = client in self._listed and client not in seen.v4
            if self._state.now_s > at_s + _UNMOUNT_S:
                del self._unmounted_s[client]
            elif has_lost_entry or not is_connected:
                del self._unmounted_s[client]
                # An awaited client has no connection anyway. Another client of its host may have unmounted.
                if client not in self.awaited or not seen.reclaims.has_own_unmounts:
                    self._forget(client)

    def _forget(self, client: str) -> None:
        self.known.discard(client)
        self.awaited.discard(client)
        self.v4.pop(client, None)

    def update_v3(self, seen: ClientsObserved) -> None:
        """Record the hosts that hold NFSv3 locks, and delete those that no longer do."""
        now_s = self._state.service_s
        self.v3 |= dict.fromkeys(seen.v3, now_s)
        if self.phase is Phase.RECLAIMING:
            self.awaited -= seen.reclaims.callers
        elif self.phase is Phase.SERVING:
            self.v3 = {host: last_s for host, last_s in self.v3.items() if now_s - last_s < V3_LINGER_S}

    def finish_count(self, seen: ClientsObserved | None) -> None:
        """End CLOSING with what clients hold behind the blocked ports, or without knowing that.

        Clients that hold nothing are deleted, so that no node waits for them.
        """
        self.enter(Phase.LEAVING)
        if seen is not None and self._can_be_counted:
            clients = {*self.known, *self.v4, *self.v3}
            suspects = {host_of_client(client) for client in clients if not self._is_lock_free(client, seen)}
            self.lock_free = frozenset(map(host_of_client, clients)) - suspects
        else:
            self.lock_free = frozenset()
        if seen is not None and not (self.is_unsettled or self.has_late_requests):
            stateless = {host for host, holding in seen.holdings.items() if holding == "nothing"}
            self.v4 = {name: at_s for name, at_s in self.v4.items() if host_of(name) not in stateless}
            self.v3 = {host: at_s for host, at_s in self.v3.items() if host in seen.v3}

    def _is_lock_free(self, client: str, seen: ClientsObserved) -> bool:
        """Whether a client certainly has no lock. `lock_free` still has the previous server's count."""
        host = host_of_client(client)
        came_without_locks = host in self.lock_free
        if client in self.awaited:
            return came_without_locks
        if self.awaits_locks and not came_without_locks:
            return False  # The client may not have reclaimed its locks yet.
        if client in self.v3:
            return client not in seen.v3
        # A deny mode excludes others as a lock does, and the server does not count deny modes.
        holding = seen.holdings.get(host)
        return holding == "nothing" or (holding == "opens" and is_linux(client))

    def validate(self) -> None:
        assert self.awaited <= self.v4.keys() | self.v3.keys(), self
        assert self.is_unsettled or not (self.awaited or self.awaits_locks), self
        assert self.is_claimed or self.phase in (Phase.CLAIMING, *DEPARTING), self
        assert self.phase is not Phase.SERVING or not self.is_unsettled, self
        assert self.phase not in OPEN or self.was_open, self
