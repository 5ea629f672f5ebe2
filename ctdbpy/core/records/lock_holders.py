# SPDX-License-Identifier: GPL-3.0-or-later
"""Processes that keep a database from being frozen, because they hold the chain lock of a record.

Most of them wait for a record of another database, and unlock when a recovery has rebuilt that one. A node
that takes no part in recoveries can never give them that record, and cannot rejoin before they unlock. So it
kills them. The other nodes already count its processes as dead.

On a member, all nodes wait for such a process. It is killed if it does nothing, and waits for nothing that
the recovery or the file system could give it. A little later a busy one is killed, too. If that does
not help, the freeze fails, and the leader goes on without this node.

Source: docs/decisions/023.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import KillProcess, LogLevel
from ctdbpy.core.inputs import PeerState
from ctdbpy.core.messaging.requests import ControlReply, refuse
from ctdbpy.core.messaging.routing import TIMED_OUT
from ctdbpy.core.model.parts import Part
from ctdbpy.core.procedures import Promise
from ctdbpy.core.state import NOBODY, Database, FreezeState, State
from ctdbpy.policy import rules
from ctdbpy.wire.lock_holders import LockHolder, LockHolders

#: The log names the holders when a freeze has waited for this long.
LOG_AFTER_S: Final = 5.0
#: How long a killed process gets to exit.
EXIT_S: Final = rules.KILL_RECOVERY_BLOCKER.limits["exit_s"]


class FreezeBlockers:
    """Keeps `Database.holders`, names the holders in the log, and kills those that must end."""

    def __init__(self, state: State) -> None:
        self._state = state
        #: This node's generation when a leader with another one last asked it to freeze a database.
        self._stale_generation: int | None = None
        #: By database: the holders that the log has named.
        self._logged: dict[int, tuple[LockHolder, ...]] = {}
        #: By database and holder: since when each report has found it idle.
        self._idle_since_s: dict[int, dict[LockHolder, float]] = {}
        #: By database and holder: since when it has held up a recovery, while the storage was not the cause.
        self._blocking_since_s: dict[int, dict[LockHolder, float]] = {}
        #: By database: the answer to the leader's freeze.
        self._answers: dict[int, Promise[ControlReply]] = {}

    def within_budget(self, database: Database, freeze: Promise[ControlReply]) -> Promise[ControlReply]:
        """The result of a freeze, or a timeout as soon as a holder has used up its time."""
        answer = self._answers[database.db_id] = Promise()
        freeze.when_done(lambda: answer.resolve(freeze.result()))
        return answer

    def freeze_requested(self, generation: int) -> None:
        """A leader with this generation asks for a freeze. If it is not this node's, the node is joining."""
        self._stale_generation = None if generation == self._state.generation else self._state.generation

    def on_report(self, database: Database, holders: LockHolders, waited_s: float) -> None:
        """A worker has reported which processes its freeze still waits for."""
        before, database.holders = database.holders, holders
        if waited_s >= LOG_AFTER_S and self._logged.get(database.db_id) != holders.processes:
            self._log_holders(database, holders.processes, waited_s)
        if before is not None and (reason := self._why_excluded()):
            # Kill only a process that is in two consecutive reports, not one that locks briefly.
            for holder in holders.processes:
                if holder in before.processes:
                    kill_holder(self._state, database, holder, reason)
        self._kill_idle(database, holders)
        self._enforce_budget(database, holders)

    def on_released(self, database: Database) -> None:
        """The freeze of this database does not wait any more."""
        database.holders = None
        self._blocking_since_s.pop(database.db_id, None)
        self._idle_since_s.pop(database.db_id, None)
        if self._logged.pop(database.db_id, None) is not None:
            self._state.log(LogLevel.NOTICE, f"the freeze of {database.name!r} does not wait any more")
            self._state.set_warning(_warning_key(database), None)

    def _kill_idle(self, database: Database, holders: LockHolders) -> None:
        state = self._state
        before = self._idle_since_s.pop(database.db_id, {})
        if not state.is_recovering or state.leader == NOBODY:
            return  # No other node waits for this freeze.
        if state.parts.probes.get(Part.STORAGE):
            return  # A server may wait for the storage on a socket.
        idle = {
            each: before.get(each, state.now_s)
            for each in holders.processes
            if each.is_idle and not awaits_daemon(state, each)
        }
        self._idle_since_s[database.db_id] = idle
        for holder, since_s in idle.items():
            idle_s = state.now_s - since_s
            if state.rules.is_due(rules.KILL_RECOVERY_BLOCKER, idle_s):
                kill_holder(
                    state, database, holder, f"has done nothing for {idle_s:.0f} s, while all nodes wait"
                )

    def _enforce_budget(self, database: Database, holders: LockHolders) -> None:
        """The leader's own timeout has the allowance for links, and only the second one leads to a ban."""
        state, probes = self._state, self._state.parts.probes
        before = self._blocking_since_s.pop(database.db_id, {})
        if not state.is_recovering or state.leader == NOBODY or probes.get(Part.STORAGE):
            return
        blocking = self._blocking_since_s[database.db_id] = {
            each: before.get(each, state.now_s)
            for each in holders.processes
            if not self._may_wait_for_others(database, each)
        }
        budget_s = max(
            state.configured_tunables.recover_timeout - EXIT_S,
            state.rules.delay_s(rules.KILL_RECOVERY_BLOCKER),
        )
        for holder, since_s in blocking.items():
            if (waited_s := state.now_s - since_s) >= budget_s:
                kill_holder(state, database, holder, f"all nodes have waited for it for {waited_s:.0f} s")
            can_be_left_out = state.tunables.enable_bans and len(state.main_active()) > 1
            if waited_s >= budget_s + EXIT_S and can_be_left_out and database.db_id in self._answers:
                self._answers.pop(database.db_id).resolve(refuse(TIMED_OUT))

    def _may_wait_for_others(self, database: Database, holder: LockHolder) -> bool:
        state = self._state
        if awaits_daemon(state, holder):
            return True
        if holder.is_idle or holder.is_runnable:
            return False
        if holder.awaits_lock and any(
            _is_blocked(each) for each in state.databases.values() if each is not database
        ):
            return True
        # Without a probe, a process that waits in the kernel may wait for the storage of all nodes.
        return Part.STORAGE not in state.parts.probes or _lost_node_may_hold_files(state)

    def _log_holders(self, database: Database, processes: tuple[LockHolder, ...], waited_s: float) -> None:
        self._logged[database.db_id] = processes
        names = ", ".join(map(str, processes)) or "an unknown process"
        locked = codes.DATABASE_LOCKED(database=database.name, holders=names)
        advice = "recoveries wait until the lock is released or the process ends"
        self._state.log(LogLevel.WARNING, f"{locked}; waited {waited_s:.0f} s so far; {advice}")
        self._state.set_warning(_warning_key(database), locked)

    def _why_excluded(self) -> str:
        """Why no recovery will serve the clients of this node, "" if one may."""
        state = self._state
        if state.is_inactive:
            return "this node is banned or stopped"
        if not state.is_recovering:
            return ""
        if state.own.is_remote:
            return "this remote node has to give up its records"
        return (
            "the other nodes have gone on without this one"
            if self._stale_generation == state.generation
            else ""
        )


def awaits_daemon(state: State, holder: LockHolder) -> bool:
    """True if the process waits for a record, or for the answer to a control."""
    return any(
        each.pid == holder.pid and (each.pending_controls or state.records.awaits_call(each.client_id))
        for each in state.clients.values()
    )


def kill_holder(state: State, database: Database, holder: LockHolder, reason: str) -> None:
    """Kill a holder if it is a client of this daemon. Any other process is left to the administrator."""
    client = next((each for each in state.clients.values() if each.pid == holder.pid), None)
    if client is not None and not client.is_killed:
        client.is_killed = True
        text = f"killed {holder}: it keeps a record of {database.name!r} locked, and {reason}"
        state.log(LogLevel.WARNING, text)
        state.emit(KillProcess(holder.pid))


def _is_blocked(database: Database) -> bool:
    """True if its freeze locks clients out. Holders that all wait for locks may be in a deadlock instead."""
    holders = database.holders.processes if database.holders else ()
    return database.freeze is FreezeState.FROZEN or any(not each.awaits_lock for each in holders)


def _lost_node_may_hold_files(state: State) -> bool:
    """Members do not learn when an eviction has succeeded, so the file system's own timeout decides."""
    return any(
        state.now_s < broken_s + state.storage.timeout_s
        for pnn, broken_s in state.liveness.link_broken_since_s.items()
        if pnn not in state.linked and state.liveness.peers.get(pnn) is not PeerState.QUIESCED
    )


def _warning_key(database: Database) -> str:
    return f"freeze of {database.name}"
