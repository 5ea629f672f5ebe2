# SPDX-License-Identifier: GPL-3.0-or-later
"""With NoIPFailback = 2, a move that only restores the balance waits while it would break locks or writers.

`FailbackWaits` is the leader's part, and `FailbackGuard` that of the node that has the address:

1. In each takeover run, the leader tells each node which of its addresses it wants (PLAN_FAILBACK). The node
   answers at once, from what it knows. The other addresses stay, and get the planned node as their owner.
2. The node keeps asking Samba about these addresses, and requests a run when one is free.
3. The leader moves a free address with FAIL_BACK_IP. The node holds the requests of its clients back, and
   asks Samba again. If a client has taken a lock meanwhile, the address stays, and the clients go on.

If Samba or a node gives no answer, the address stays.

Source: docs/internals/allocation.md.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import LogLevel
from ctdbpy.core.failover import smbd_sessions
from ctdbpy.core.failover.allocation import AllocationPlan, PlannedAddress
from ctdbpy.core.failover.moves import Survey
from ctdbpy.core.failover.table import AddressTable, name_addresses
from ctdbpy.core.inputs import ActionFinished
from ctdbpy.core.messaging.routing import ControlRouter
from ctdbpy.core.procedures import Promise, Runner
from ctdbpy.core.state import State
from ctdbpy.errors import ProtocolError
from ctdbpy.wire.controls import Control
from ctdbpy.wire.profiles import GUARDED_FAILBACK
from ctdbpy.wire.structures import PublicIp, PublicIpList, SockAddr
from ctdbpy.wire.tunables import FAILBACK_WAITS

#: The status of FAIL_BACK_IP if the node keeps the address, and its text.
ADDRESS_HELD: Final = -errno.EBUSY
HELD: Final = "SMB clients may have locks or files open for writing at this address"

#: Clients wait for at most this time while the node asks Samba. The host's hold lasts longer.
HOLD_TIMEOUT_S: Final = 5.0
#: The pause between two checks grows with the time that a failback has waited.
PAUSE_MIN_S: Final = 5.0
PAUSE_MAX_S: Final = 60.0
#: smbstatus reads the open files of the whole cluster. So a pause is also this many times as long as a check.
_PAUSE_FACTOR: Final = 10
#: A node answers PLAN_FAILBACK without any work.
_PLAN_TIMEOUT_S: Final = 2.0
_REQUEST: Final = b'{"action": "clients.holding_processes", "arguments": {}}'


def balancing_moves(survey: Survey, plan: AllocationPlan) -> list[PlannedAddress]:
    """The moves of addresses that only one node has, and that this node could go on serving."""
    return [
        each
        for each in plan.moves()
        if each.pnn is not None
        and each.address.pnn in each.address.available_on
        and len(survey.holders[each.address.ip]) == 1
    ]


@dataclass(eq=False, repr=False)
class FailbackWaits:
    """Finds out on the leader which moves have to wait, and shows these in the status."""

    _state: State
    _routing: ControlRouter

    async def select_waiting(self, moves: Iterable[PlannedAddress], nodes: Iterable[int]) -> set[str]:
        """The addresses that have to stay. Those of an older release do, because it cannot say."""
        wanted: dict[int, list[PublicIp]] = {pnn: [] for pnn in nodes}
        waiting = set()
        for move in moves:
            assert move.address.pnn is not None and move.pnn is not None
            wanted[move.address.pnn].append(PublicIp(move.pnn, SockAddr(move.address.ip)))
            waiting.add(move.address.ip)
        calls = []
        for pnn, ips in wanted.items():
            if not self._state.has_feature(pnn, GUARDED_FAILBACK):
                continue
            request = PublicIpList(tuple(ips)).pack()
            if ips:
                calls.append(
                    self._routing.call(pnn, Control.PLAN_FAILBACK, request, timeout_s=_PLAN_TIMEOUT_S)
                )
            else:
                self._routing.send_noreply(pnn, Control.PLAN_FAILBACK, request)
        for call in calls:
            reply = await call
            try:
                free = PublicIpList.unpack(reply.data).ips if reply.is_good else ()
            except ProtocolError:
                continue
            waiting.difference_update(each.address.host for each in free)
        return waiting

    def report(self, waiting: Collection[str]) -> None:
        """Show these addresses in the status, in place of those of the last run."""
        note = None
        if waiting:
            note = codes.FAILBACK_WAITS(address=min(waiting), addresses=name_addresses(waiting))
        self._state.set_warning("failback", note)


class FailbackGuard:
    """Watches the addresses of this node that the leader wants to move for balance.

    run_action(request): runs a node action. request_run(reason): asks for a takeover run.
    """

    def __init__(
        self,
        state: State,
        runner: Runner,
        table: AddressTable,
        run_action: Callable[[bytes], Promise[ActionFinished]],
        request_run: Callable[[str], None],
    ) -> None:
        self._state = state
        self._runner = runner
        self._table = table
        self._run_action = run_action
        self._request_run = request_run
        self._wanted: set[str] = set()
        #: Those of them at which the last check has found neither a lock nor a writer.
        self._free: set[str] = set()
        self._wanted_since_s = 0.0
        self._is_watching = False
        self._pause: Promise[None] = Promise()
        #: The answer of the next check, which all callers share.
        self._next_check: Promise[frozenset[int] | None] | None = None
        self._is_checking = False
        self._last_error = ""

    def plan(self, addresses: Iterable[str]) -> set[str]:
        """The leader wants these addresses, and no others. Returns those that it may move now."""
        wanted = set(addresses) & self._table.local.keys()
        if wanted - self._wanted:
            self._wanted_since_s = self._state.now_s
            self._pause.resolve(None)
        self._wanted = wanted
        self._free &= wanted
        if wanted and not self._is_watching:
            self._is_watching = True
            self._runner.spawn("watch failback", self._watch())
        return self._free | (wanted - smbd_sessions.pids_by_address(self._state).keys())

    async def is_held(self, address: str) -> bool:
        """Ask Samba now, while the address's clients can send nothing. True if it gives no answer in time."""
        self._free.discard(address)
        if address not in smbd_sessions.pids_by_address(self._state):
            return False
        check = self._check()
        answer: Promise[frozenset[int] | None] = Promise()
        check.when_done(lambda: answer.resolve(check.result()))
        holders = await self._runner.with_timeout(answer, HOLD_TIMEOUT_S, None)
        return bool(self._held_among({address}, holders))

    async def _watch(self) -> None:
        state = self._state
        while self._wanted:
            began_s = state.now_s
            self._pause = Promise()
            self._wanted &= self._table.local.keys()
            holders: frozenset[int] | None = frozenset()
            has_clients = not self._wanted.isdisjoint(smbd_sessions.pids_by_address(state))
            if has_clients:
                holders = await self._check()
            check_s = state.now_s - began_s
            if check_s > HOLD_TIMEOUT_S:
                # The second check would time out, and clients would have waited in vain.
                self._log_once(f"Samba needs over {HOLD_TIMEOUT_S:g} s to list the open files")
                holders = None
            self._free = self._wanted - self._held_among(self._wanted, holders)
            # Otherwise the answer to PLAN_FAILBACK has just named these addresses.
            if self._free and (has_clients or state.now_s > self._wanted_since_s):
                self._request_run(f"the failback of {name_addresses(self._free)} would break no lock now")
            pause_s = min(max((state.now_s - self._wanted_since_s) / 4, PAUSE_MIN_S), PAUSE_MAX_S)
            await self._runner.with_timeout(self._pause, max(pause_s, _PAUSE_FACTOR * check_s), None)
            if state.tunables.no_ip_failback != FAILBACK_WAITS:
                self._wanted = set()
        self._free = set()
        self._is_watching = False

    def _held_among(self, addresses: set[str], holders: frozenset[int] | None) -> set[str]:
        """Those with an smbd among `holders`. If these are unknown, those with any smbd."""
        pids = smbd_sessions.pids_by_address(self._state)
        return {each for each in addresses & pids.keys() if holders is None or pids[each] & holders}

    def _check(self) -> Promise[frozenset[int] | None]:
        """The pids of the smbds with a lock or a writer, by a check that begins after this call; or None."""
        if self._next_check is None:
            self._next_check = Promise()
        check = self._next_check
        if not self._is_checking:
            self._is_checking = True
            self._runner.spawn("check locks", self._run_checks())
        return check

    async def _run_checks(self) -> None:
        """One at a time, because a node runs only a few actions at once."""
        while self._next_check is not None:
            check, self._next_check = self._next_check, None
            finished = await self._run_action(_REQUEST)
            try:
                check.resolve(frozenset(map(int, json.loads(finished.result))))
            except (ValueError, TypeError):
                self._log_once(finished.error or "its answer is malformed")
                check.resolve(None)
        self._is_checking = False

    def _log_once(self, error: str) -> None:
        if error != self._last_error:
            self._last_error = error
            self._state.log(LogLevel.WARNING, f"a failback waits, because the locks are unknown: {error}")
