# SPDX-License-Identifier: GPL-3.0-or-later
"""A node that must not serve first *silences* (blocks) its traffic, and drops its addresses only if needed.

A silent host keeps its addresses and sockets, but no packet gets in or out. If no recovery excludes the node
meanwhile, its clients notice only a delay.

Source: docs/decisions/026.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.core.effects import LogLevel, PauseProcesses, ResetBeforeSilence, ResumeAddresses
from ctdbpy.core.failover.address_operations import AddressOperations
from ctdbpy.core.failover.table import AddressTable
from ctdbpy.core.procedures import Promise
from ctdbpy.core.state import State
from ctdbpy.policy import rules

#: A node is silent for at most this long. By then Windows has timed out its sessions. Until then the node's
#: processes keep their locks in the cluster file system, unless it learns that another host has its
#: addresses.
SILENT_MAX_S: Final = rules.DROP_ADDRESSES.delay_s


class AddressSilence:
    """Silences all addresses of this node together, and lets them answer again."""

    def __init__(self, state: State, table: AddressTable, operations: AddressOperations) -> None:
        self._state = state
        self._table = table
        self._operations = operations
        self._since_s = 0.0
        #: While this node is silent: the result of `AddressOperations.silence`.
        self._result: Promise[str] | None = None
        self._paused_pids: tuple[int, ...] = ()
        self._resets_first = False

    def begin(self, reason: str) -> None:
        """Go silent, unless this node already is."""
        state = self._state
        if self._result is None:
            self._since_s, self._result = state.now_s, self._operations.silence()
            self._table.is_silent = True
            if self._table.is_in_use:
                state.log(LogLevel.WARNING, f"public addresses are silent, sessions are kept: {reason}")

    def reason_to_begin(self) -> str:
        """Why other nodes may take over this node's addresses now, "" if they may not."""
        state = self._state
        if state.lease.presumed_dead:
            return state.lease.presumed_dead
        if state.lease.suspended and not (state.keeps_addresses and state.has_majority):
            return f"this node is suspended: {state.lease.suspended}"
        return ""

    def reason_to_drop(self) -> str:
        """Why the sessions of this silent node cannot resume, "" if they still can."""
        state = self._state
        if self._result is None:
            return ""
        if state.own.is_remote or not state.config.manages_interfaces:
            # A remote node rejoins without its records. Addresses that other software manages are not
            # silenced.
            return self.reason_to_begin()
        if self._result.done and self._result.result():
            return f"cannot silence them: {self._result.result()}"
        if state.now_s >= self._since_s + SILENT_MAX_S:
            return f"this node has been silent for {SILENT_MAX_S:g} s"
        if state.storage.holds_servers:
            # Their sockets may hold wrong answers: an evicted NFS-Ganesha grants locks that it cannot take.
            return "the servers have lost their file system"
        return state.lease.exclusion_reason

    def reconcile(self) -> None:
        """Pause the server processes while this node is silent. Resume after a recovery."""
        # No session of a remote node outlasts a silence, and no successor may be there to tell the clients.
        if self._resets_first != (self._state.own.is_remote and self._state.config.manages_interfaces):
            self._resets_first = not self._resets_first
            self._state.emit(ResetBeforeSilence(self._resets_first))
        if self._result is None:
            return
        if (pids := self._pids_to_pause()) != self._paused_pids:
            self._paused_pids = pids
            self._state.emit(PauseProcesses(pids))
        if (
            not self._state.lease.suspended
            and not self._state.is_inactive
            and not self._operations.has_pending
            and (not self._table.is_in_use or self._state.now_s >= self._state.storage.unverified_until_s)
        ):
            self._end()

    @property
    def deadline_s(self) -> float | None:
        """When the addresses are dropped at the latest, or no longer wait for a probe of the storage."""
        if self._result is None or not self._table.is_in_use:
            return None
        drop_s, probe_s = self._since_s + SILENT_MAX_S, self._state.storage.unverified_until_s
        return min(drop_s, probe_s) if probe_s > self._state.now_s else drop_s

    def _end(self) -> None:
        state, table = self._state, self._table
        self._result, table.is_silent = None, False
        if state.config.manages_interfaces:
            state.emit(ResumeAddresses())
        for entry in table.local.values():
            # ARP requests may have gone unanswered, and other nodes have missed connections.
            self._operations.announce(entry, ())
            table.unsent_connections.add(entry.address)
        if table.is_in_use:
            text = f"public addresses answer again after {state.now_s - self._since_s:.1f} s"
            state.log(LogLevel.NOTICE, f"{text}: no recovery went on without this node")

    def _pids_to_pause(self) -> tuple[int, ...]:
        """The servers to pause. smbd would otherwise process the requests in its socket buffers.

        A process that holds a record is not paused, because the next recovery has to wait for it.
        """
        state = self._state
        is_admitted = state.membership.map_is_new and not state.recovery_reason
        if not self._table.is_in_use or not state.lease.suspended or is_admitted:
            return ()
        if not all(each.is_closed for each in state.databases.values()):
            return ()
        waiting = [each.holders for each in state.databases.values() if each.holders and not each.is_frozen]
        if not all(each.processes for each in waiting):
            return ()
        holders = {process.pid for each in waiting for process in each.processes}
        serving = {client.pid for client in state.clients.values() if client.connections and client.pid}
        return tuple(sorted(serving - holders))
