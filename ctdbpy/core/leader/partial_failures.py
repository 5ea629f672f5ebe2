# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes the least step that helps against a node that is clearly worse than the others.

Each node probes its parts, warns of a fault, and reports it in its profile. If one node alone has a fault for
the delay of `policy.rules`, then

1. that node turns unhealthy, so that `failover.health_comparison` moves its addresses to a better node;
2. the leader bans it, if the fault also harms the clients of other nodes;
3. the leader has it evicted, if it has lost the storage.

If the storage stalls for all nodes, only the probes of the busy ones may hang. So a node's storage counts as
better only while that node proves that it can write data.

Source: docs/decisions/027.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from ctdbpy.conditions import codes
from ctdbpy.core.effects import ProbeHost
from ctdbpy.core.failover.table import AddressTable
from ctdbpy.core.fencing.storage import StorageRelease
from ctdbpy.core.inputs import HostProbed
from ctdbpy.core.membership.bans import Bans
from ctdbpy.core.membership.promptness import WINDOW, Promptness
from ctdbpy.core.model.parts import (
    COMPARISON,
    HOST_PAUSED,
    WRITE,
    Part,
    format_report,
    is_clearly_worse,
    is_storage_stalled,
    may_wait_for_storage,
    parse_report,
    still_fails,
)
from ctdbpy.core.procedures import Runner
from ctdbpy.core.state import NOBODY, State
from ctdbpy.policy import rules
from ctdbpy.policy.comparison import Report
from ctdbpy.wire.constants import NodeFlag

#: The leader pings each node WINDOW times within the time that the policy compares.
INTERVAL_S: Final = rules.BAN_FOR_PAUSES.limits["window_s"] / WINDOW
#: An I/O error of this node's disk makes it unhealthy after this time, because no pause explains that.
ERROR_CONFIRM_S: Final = rules.UNHEALTHY_FOR_PART.limits["io_error_s"]
#: A node without storage leaves the leader this long to ban it. Only the ban ends its hung smbd processes.
BAN_FIRST_S: Final = 2.0
#: After a stall of the storage, a busy node gets as long again for its queued writes, but at most this time.
CATCH_UP_MAX_S: Final = 30.0
#: A ban ends when the part has worked for this time, and twice as long after each relapse.
RECOVERED_S: Final = rules.BAN_FOR_PART.limits["recovered_s"]
#: For this time, a pause shows in the reports as late answers.
_PAUSE_SHOWS_S: Final = WINDOW * INTERVAL_S + rules.REPORT_S
#: With these, the node holds up the records or the files of all nodes.
_HARMS_OTHERS: Final = (Part.STORAGE, Part.DISK, Part.LINK)


@dataclass(slots=True)
class _Ban:
    """The last ban that this node has ordered. failed_s: when the part was last known to fail."""

    pnn: int
    part: Part
    failed_s: float
    hold_s: float
    renew_s: float = 0.0
    is_over: bool = False


@dataclass(eq=False, repr=False)
class PartialFailures:
    _state: State
    _runner: Runner
    _promptness: Promptness
    _table: AddressTable
    _bans: Bans
    _storage: StorageRelease

    def __post_init__(self) -> None:
        self._probed = HostProbed()
        self._own_report: dict[str, bool] = {}
        self._reports: dict[int, Report] = {}
        #: By node and part: since when it is clearly worse. All nodes keep that, for a new leader.
        self._worse_since_s: dict[tuple[int, Part], float] = {}
        #: By node that may wait for the storage: for how long that has stalled on another node, too.
        self._shared_stall_s: dict[int, float] = {}
        self._failed_part: Part | None = None
        self._ban: _Ban | None = None
        #: The interfaces on which this node has had its addresses last.
        self._used: set[str] = set()
        self._evicted: set[int] = set()

    async def run(self) -> None:
        state = self._state
        while True:
            await self._runner.sleep(INTERVAL_S)
            self._probe(self._main_connected())
            self.evaluate()
            state.parts.text = format_report(
                self._own_report | ({COMPARISON: False} if state.parts.fault else {})
            )

    def evaluate(self) -> None:
        """Compare the last reports, and take the steps that are due."""
        state = self._state
        if state.own.is_remote:
            return
        self._compare(self._main_connected())
        self._set_fault()
        due = [key for key in self._worse_since_s if self._is_ban_due(*key)]
        self._leave_out([(pnn, part) for pnn, part in due if pnn in state.main_active()])
        self._evict({pnn for pnn, part in due if part is Part.STORAGE})

    def on_probed(self, probed: HostProbed) -> None:
        self._probed, self._state.parts.probes[Part.DISK] = probed, probed.disk_fault
        self._state.parts.has_disk_error = probed.has_disk_error

    def _main_connected(self) -> list[int]:
        return [pnn for pnn in self._state.connected() if pnn not in self._state.sites.remote]

    def _evaluate_public_side(self) -> None:
        probed, probes = self._probed, self._state.parts.probes
        if probed.knows_public:
            probes[Part.PUBLIC] = probed.public_fault
        elif probed.never_answered and any(each.get(Part.PUBLIC) for each in self._reports.values()):
            probes[Part.PUBLIC] = probed.never_answered
        else:
            probes.pop(Part.PUBLIC, None)

    def _probe(self, pnns: list[int]) -> None:
        state, probes = self._state, self._state.parts.probes
        state.emit(ProbeHost(self._public_targets()))
        self._evaluate_public_side()
        peers = [pnn for pnn in pnns if pnn != state.pnn and self._report_of(pnn) and not state.own.is_remote]
        links = self._promptness.measure(peers)
        works = {str(part): fault is None for part, fault in probes.items()}
        self._add_write_proof(works, peers)
        if self._has_seen_pause(state.pnn):
            works[HOST_PAUSED] = True
        self._own_report = works | {str(pnn): each for pnn, each in links.items()}
        slow = [pnn for pnn, is_prompt in links.items() if not is_prompt]
        state.set_warning("slow nodes", codes.NODE_SLOW(peers=slow) if slow else None)
        for part in (Part.STORAGE, Part.DISK, Part.PUBLIC):
            # The reason why the node is unhealthy needs no second line, unless a ban hides it.
            is_shown = part is self._failed_part and state.own.flags == NodeFlag.UNHEALTHY
            state.set_warning(f"part {part}", None if is_shown else probes.get(part), is_urgent=True)

    def _add_write_proof(self, works: dict[str, bool], peers: list[int]) -> None:
        """While a peer may wait for the storage, report that it works here only after a write."""
        facts = self._state.parts
        is_peer_waiting = any(may_wait_for_storage(self._report_of(pnn)) for pnn in peers)
        facts.must_write = is_peer_waiting and self._state.config.has_storage_driver
        if not facts.must_write:
            facts.can_write = None
            return
        if facts.can_write is not None:
            works[WRITE] = facts.can_write
        if works.get(Part.STORAGE) and not facts.can_write:
            del works[Part.STORAGE]  # A leader of release 0.4 goes by this word alone.

    def _public_targets(self) -> tuple[tuple[str, str], ...]:
        """For each interface in use, one IPv4 address of each other node that serves there."""
        state, found = self._state, {}
        for entry in self._table.entries.values():
            if (
                entry.pnn not in (NOBODY, state.pnn)
                and entry.pnn in state.linked
                and ":" not in entry.address
            ):
                for name in entry.interfaces:
                    found[name, entry.pnn] = entry.address
        interfaces = self._table.interfaces
        self._used = {name for name, each in interfaces.items() if each.references} or self._used
        up = {name for name, each in interfaces.items() if each.is_up and name in (self._used or interfaces)}
        return (*((name, "") for name in sorted(up)), *((n, at) for (n, _), at in found.items() if n in up))

    def _report_of(self, pnn: int) -> Report:
        profile = self._state.profiles.get(pnn)
        return parse_report(profile.get("parts")) if profile else {}

    def _others(self, pnn: int) -> list[int]:
        return [each for each in self._state.main_active() if each != pnn and each in self._reports]

    def _compare(self, pnns: list[int]) -> None:
        """Note which parts of which nodes are clearly worse."""
        state = self._state
        self._reports = reports = {pnn: self._report_of(pnn) for pnn in pnns}
        has_fault = not all(all(each.values()) for each in reports.values())
        self._worse_since_s = {
            (pnn, part): self._worse_since_s.get((pnn, part), state.now_s)
            for part in (Part if has_fault else ())
            for pnn in pnns
            if is_clearly_worse(pnn, part, reports, self._others(pnn))
        }
        self._count_shared_stalls()

    def _count_shared_stalls(self) -> None:
        waiting = [pnn for pnn, report in self._reports.items() if may_wait_for_storage(report)]
        self._shared_stall_s = {pnn: self._shared_stall_s.get(pnn, 0.0) for pnn in waiting}
        for pnn in waiting:
            if any(is_storage_stalled(self._reports[each]) for each in self._others(pnn)):
                self._shared_stall_s[pnn] += INTERVAL_S

    def _worse_for_s(self, pnn: int, part: Part) -> float:
        """For how long a node has been clearly worse, less its time to catch up after a stall."""
        worse_s = self._state.now_s - self._worse_since_s[pnn, part]
        if part in (Part.STORAGE, Part.CHECK):
            worse_s -= min(self._shared_stall_s.get(pnn, 0.0), CATCH_UP_MAX_S)
        return worse_s

    def _is_ban_due(self, pnn: int, part: Part) -> bool:
        state = self._state
        if part not in _HARMS_OTHERS:
            return False
        rule = rules.BAN_FOR_PART
        if part is Part.LINK and not self._is_losing_packets(pnn):
            rule = rules.BAN_FOR_PAUSES
        return state.rules.is_due(rule, self._worse_for_s(pnn, part))

    def _is_losing_packets(self, pnn: int) -> bool:
        """Whether a slow node's answers are late even now, and no pause explains that."""
        if self._has_seen_pause(pnn) or HOST_PAUSED in self._reports[pnn]:
            return False
        # The reports cover a whole window, so they outlast a loss that the second path has ended.
        return self._promptness.is_still_late(pnn)

    def _has_seen_pause(self, pnn: int) -> bool:
        state = self._state
        last_pause_s = state.liveness.last_pause_s.get(pnn, -math.inf)
        return pnn in state.liveness.late or state.now_s - last_pause_s < _PAUSE_SHOWS_S

    def _makes_unhealthy(self, part: Part) -> bool:
        state = self._state
        if part is Part.LINK or (state.pnn, part) not in self._worse_since_s:
            return False
        worse_s = self._worse_for_s(state.pnn, part)
        if part is Part.DISK and state.parts.has_disk_error:
            return worse_s >= ERROR_CONFIRM_S
        if part is Part.STORAGE:
            worse_s -= BAN_FIRST_S
        return state.rules.is_due(rules.UNHEALTHY_FOR_PART, worse_s)

    def _set_fault(self) -> None:
        """It lasts as long as the probe fails, whatever the other nodes find once they have its work."""
        state, facts = self._state, self._state.parts
        facts.has_lost_storage = (state.pnn, Part.STORAGE) in self._worse_since_s
        parts = [self._failed_part, *filter(self._makes_unhealthy, Part)]
        self._failed_part = next((each for each in parts if each and facts.probes.get(each)), None)
        facts.fault = facts.probes[self._failed_part] if self._failed_part else None

    def _leave_out(self, worse: list[tuple[int, Part]]) -> None:
        state, last = self._state, self._ban
        if last and not last.is_over:
            self._review(last)
        elif state.is_leader and state.tunables.enable_bans and worse and self._can_spare(worse[0][0]):
            pnn, part = worse[0]
            period_s = state.tunables.recovery_ban_period
            hold_s: float = RECOVERED_S
            if last and last.pnn == pnn and state.now_s - last.failed_s < 2 * period_s:
                hold_s = min(2 * last.hold_s, period_s)
            self._ban = _Ban(pnn, part, state.now_s, hold_s)
            self._renew(self._ban)

    def _can_spare(self, pnn: int) -> bool:
        """Whether no other node is banned, and at least half of all nodes are healthy without this one."""
        state = self._state
        nodes = [each for each in (state.own, *state.main_others()) if not each.flags & NodeFlag.DELETED]
        banned = {each.pnn for each in nodes if each.is_connected and each.flags & NodeFlag.BANNED}
        healthy = sum(not state.nodes[each].flags for each in self._others(pnn))
        return banned <= {pnn} and 2 * healthy >= len(nodes)

    def _review(self, ban: _Ban) -> None:
        state = self._state
        is_pending = state.now_s < ban.renew_s - state.tunables.recovery_ban_period / 2 + rules.REPORT_S
        is_banned = ban.pnn in self._reports and (is_pending or state.nodes[ban.pnn].flags & NodeFlag.BANNED)
        if not is_banned or not (state.is_leader or ban.pnn == state.pnn):
            ban.is_over = True  # `membership.flags` ends the ban of a leader that has gone.
            return
        # A slow node serves better than none.
        is_needed = ban.part is Part.LINK and not self._can_spare(ban.pnn)
        if not is_needed and still_fails(ban.pnn, ban.part, self._reports, self._others(ban.pnn)):
            ban.failed_s = state.now_s
        if state.now_s - ban.failed_s >= ban.hold_s:
            ban.is_over = True
            self._bans.ban(ban.pnn, 0, codes.NOTE(text=f"its {ban.part} works again"))
        elif state.now_s >= ban.renew_s:
            self._renew(ban)

    def _renew(self, ban: _Ban) -> None:
        state = self._state
        period_s = state.tunables.recovery_ban_period
        ban.renew_s = state.now_s + period_s / 2
        self._bans.ban(ban.pnn, period_s, codes.NODE_CLEARLY_WORSE(part=ban.part))

    def _evict(self, pnns: set[int]) -> None:
        """This does not wait for the recovery, which may wait for a process that waits for those files."""
        state = self._state
        self._evicted &= pnns
        for pnn in sorted(pnns - self._evicted - {state.pnn}) if state.is_leader else ():
            if state.nodes[pnn].flags & NodeFlag.BANNED and self._can_spare(pnn):
                self._evicted.add(pnn)
                self._runner.spawn(f"evict node {pnn}", self._storage.evict_banned(pnn))
