# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs a soak: bursts of faults, each followed by the wait for a whole cluster and by the checks."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.everyday.table import EVENTS
from ctdbpy.lab.soak.checkers import CHECKERS, DOMAIN_LAG_S, Violation, longest_wait_s
from ctdbpy.lab.soak.domain import DomainUsers
from ctdbpy.lab.soak.faults import Injector
from ctdbpy.lab.soak.history import Burst, History, Level
from ctdbpy.lab.soak.nas import Nas
from ctdbpy.lab.soak.observers import Observers
from ctdbpy.lab.soak.plan import (
    WAN_KINDS,
    Fault,
    Kind,
    NodeFault,
    StandingFault,
    SurvivorPlan,
    is_harmless,
    plan_burst,
    plan_promotion,
    plan_standing,
    plan_survivor,
    share_turns,
    site_turn,
    undisturbed_hosts,
)
from ctdbpy.lab.soak.promotion import Promotion
from ctdbpy.lab.soak.rights import Rights
from ctdbpy.lab.soak.standing import TwoFaults
from ctdbpy.lab.soak.survivor import Survival
from ctdbpy.lab.soak.workloads import CONTESTED, Workloads
from ctdbpy.lab.waiting import wait_until
from ctdbpy.waiting import attempts
from ctdbpy.wire.tunables import Tunables

#: The name of the one check that the history does not decide.
NEEDS_A_HUMAN: Final = "need of a human"
#: A client counts as working if a request has succeeded within this time.
_RECENT_S: Final = 10.0
_POLL_S: Final = 0.2
#: Commands on the nodes cost CPU time, which a cluster that is not whole yet needs itself.
_RETRY_S: Final = 3.0
_NO_ADDRESS: Final = "has no address"
_PROGRESS_S: Final = 60.0
_SURVEY_INTERVAL_S: Final = 20.0
#: The cluster powers a fenced host on again, but only a few times a day. A soak has far more faults.
#: The lab's Pacemaker leaves a host off, so the soak does not wait for that.
_FENCED_MAX_S: Final = Tunables().power_on_delay + 15.0
#: A fault waits for its host to boot for this many times `NasSpec.lost_s`.
_TARGET_WAITS: Final = 2
#: Such a warning counts past events, and says itself when it ends.
_EXPIRING: Final = re.compile(r"WARNING: .* in the last \d+ minutes")


@dataclass(frozen=True, slots=True)
class Campaign:
    """Which faults a soak has, and when it ends: after `faults` faults or `duration_s`, whichever is first.

    `patience_s`: a cluster that is not whole this long after the repair of its hardware needs a human.
    `keep_going`: only that ends the soak early, and no other violation.
    `events`: the names of the everyday events that it draws.
    `moves`: before each burst all addresses move as planned, so that its faults meet forwarded clients.
    """

    seed: int
    first_burst: int
    kinds: Collection[Kind]
    faults: float
    duration_s: float
    patience_s: float
    keep_going: bool = False
    events: Sequence[str] = ()
    moves: bool = False


class Soak:
    """One soak of a cluster that has started. `violations`: by name of the check, with the burst's number."""

    def __init__(self, nas: Nas, campaign: Campaign, log: Callable[[str], None]) -> None:
        self.nas = nas
        self.history = History(nas.stops_late_writes, nas.sites.remote_address if nas.sites else "")
        self.violations: list[tuple[str, int, Violation]] = []
        self.fenced = 0
        self._campaign = campaign
        self._log = log
        self._stopping = threading.Event()
        #: The first of the latest bursts that have all left a warning.
        self._warned_since: Burst | None = None
        self._failures: list[Exception] = []
        self.workloads = Workloads(nas, self.history, self._stopping, log)
        self._observers = Observers(nas, self.history, self._stopping, self.workloads.is_usable)
        self._injector = Injector(nas, self._stopping, log)
        self.commands = self._injector.commands
        self.events = self._injector.events
        self._domain = DomainUsers(nas.bed, self.history, log) if nas.bed and nas.bed.spec.domain else None
        self.rights: Rights | None = None
        if nas.bed and nas.sites:
            self.rights = Rights(nas, nas.bed, self.history, self._stopping, log)

    def run(self) -> None:
        """Run the campaign. Raises `LabError` if the lab fails, or the cluster does not begin to serve."""
        try:
            with self.nas.lab.network("c0"):
                create, patience_s = self.workloads.create_contested, self._campaign.patience_s
                wait_until("a client can write", create, timeout_s=patience_s, pause_s=_RETRY_S)
                if self._domain:
                    self._domain.create()
                loops: list[Callable[[], None]] = []
                if self.rights:
                    self.rights.create()
                    loops += self.rights.loops()
                for loop in [*loops, *self.workloads.loops(), *self._observers.loops()]:
                    threading.Thread(target=self._guard, args=(loop,), daemon=True).start()
                if lacks := self._wait_whole(Level.OK):
                    raise LabError(f"cannot begin: {'; '.join(lacks)}")
                self._run_bursts()
        finally:
            self._stopping.set()

    def close(self) -> None:
        """End the NFS clients. Until then the cluster has their locks, for a diagnosis."""
        if self.workloads.nfs:
            self.workloads.nfs.close()
        if self._domain:
            self._domain.close()
        if self.rights:
            self.rights.close()

    def _run_bursts(self) -> None:
        campaign, bursts = self._campaign, self.history.bursts
        until_s = time.monotonic() + campaign.duration_s
        while sum(len(each.faults) for each in bursts) < campaign.faults and time.monotonic() < until_s:
            number = campaign.first_burst + len(bursts)
            if self._domain:
                self._domain.survey(with_logins=True)
                self._domain.change(Random(f"domain/{campaign.seed}/{number}"))
            if campaign.moves:
                self._rotate_addresses(Random(f"moves/{campaign.seed}/{number}"))
            backends = self.nas.bed.backends() if self.nas.bed else {}
            burst = Burst(number, time.monotonic(), backends=backends)
            bursts.append(burst)
            self._log(f"burst {burst.number}")
            lacks = self._inject(burst)
            burst.healed_s = time.monotonic()
            lacks = lacks or self._wait_whole(Level.WARNING)
            if not lacks:
                self._record_whole(burst)
            self._check(burst, lacks)
            if lacks or (self.violations and not campaign.keep_going):
                return
        if self._domain:
            self._wait_for_rights(self._domain)
        # A warning may outlast the next burst's beginning, but it has to end by itself, too.
        self._check(self._warned_since or bursts[-1], self._wait_whole(Level.OK))

    def _rotate_addresses(self, random: Random) -> None:
        """Give each node's address to another node. The SMB clients have open files, so they stay."""
        bed, hosts = self.nas.bed, self.nas.hosts
        assert bed, "only ctdbpyd forwards clients"
        began_s, distance = time.monotonic(), random.randrange(1, len(hosts))
        for index, own in enumerate(bed.holders().values()):
            for address in own:
                bed.ctl(f"ip move {address} {hosts[index - distance]}")
        if lacks := self._wait_whole(Level.WARNING):
            raise LabError(f"cannot go on after planned moves: {'; '.join(lacks)}")
        self.history.planned_moves.append((began_s, time.monotonic()))
        kept = (f"{' and '.join(own)} on {host}" for host, own in bed.backends().items() if own)
        self._log(f"all addresses have moved; forwarded are the clients of {', '.join(kept) or 'none'}")

    def _wait_for_rights(self, domain: DomainUsers) -> None:
        """Wait until the last changes in the domain count everywhere, or are overdue."""
        self._log("waiting for the last changes in the domain")
        for _ in attempts(_SURVEY_INTERVAL_S, DOMAIN_LAG_S + _SURVEY_INTERVAL_S):
            if domain.survey(with_logins=False):
                break
        domain.survey(with_logins=True)

    def _inject(self, burst: Burst) -> list[str]:
        """Cause the faults of a burst until all hardware works again. Returns what has cut that short."""
        campaign = self._campaign
        number, kinds = share_turns(burst.number, campaign.kinds)
        kinds = site_turn(number, kinds)
        if Kind.PROMOTION in kinds:
            return self._inject_promotion(burst)
        if self.rights:
            random = Random(f"rights/{campaign.seed}/{number}")
            self.rights.change_some(random, random.uniform(0, self.nas.spec.lost_s))
        if Kind.SURVIVOR in kinds:
            plan = plan_survivor(campaign.seed, number, self.nas.hosts, self.nas.handicaps)
            self._inject_on_survivor(burst, plan)
        elif two := plan_standing(campaign.seed, number, self.nas.hosts, kinds, self.nas.fault_pairs):
            self._inject_twice(burst, *two)
        else:
            hosts, lost_s = self.nas.hosts, self.nas.spec.lost_s
            self._inject_all(burst, plan_burst(campaign.seed, number, hosts, kinds, lost_s, campaign.events))
        return []

    def _inject_all(self, burst: Burst, faults: list[Fault]) -> None:
        sites, recoveries = self.nas.sites, len(self.history.recoveries_s)
        burst.undisturbed = undisturbed_hosts(faults, self.nas.hosts, sites.remote_host if sites else "")
        burst.hits_only_wan = all(each.kind in WAN_KINDS for each in faults)
        if is_harmless(faults):
            self._inject_in_turn(burst, faults)
            return

        def inject(fault: Fault) -> None:
            is_at_recovery = False
            if fault.recovery:
                is_at_recovery = self._observers.wait_for_recoveries(
                    recoveries + fault.recovery, fault.delay_s
                )
            else:
                self._stopping.wait(fault.delay_s)
            if self._stopping.is_set():
                return
            until_s = time.monotonic() + _TARGET_WAITS * self.nas.spec.lost_s
            while not self._injector.can_inject(fault):
                is_at_recovery = False
                if self._stopping.wait(_POLL_S) or time.monotonic() > until_s:
                    self._log(f"  left out, since it would hit nothing: {fault}")
                    return
            burst.faults.append(str(fault))
            burst.faults_at_recoveries += is_at_recovery
            self._log(f"  {fault}{', as a recovery begins' * is_at_recovery}")
            if fault.kind is Kind.CONTROLLER_OUTAGE:
                self.history.controller_losses_s.append(time.monotonic())
            self._injector.inject(fault)
            if fault.kind is Kind.CONTROLLER_OUTAGE:
                self.history.controller_returns_s.append(time.monotonic())

        with ThreadPoolExecutor(len(faults)) as pool:
            try:
                list(pool.map(inject, faults))
            except BaseException:
                self._stopping.set()
                raise
        self._injector.hardware.repeat_repairs()
        self._log("  the hardware works again")

    def _inject_promotion(self, burst: Burst) -> list[str]:
        nas, campaign, wait_whole = self.nas, self._campaign, partial(self._wait_whole, Level.WARNING)
        assert nas.sites and self.rights, "only two sites have a promotion"
        promotion = Promotion(
            nas,
            nas.sites,
            self._injector,
            self.workloads,
            self.rights,
            self.history,
            burst,
            wait_whole,
            self._log,
        )
        return promotion.run(plan_promotion(campaign.seed, burst.number, campaign.kinds, nas.spec.lost_s))

    def _inject_on_survivor(self, burst: Burst, plan: SurvivorPlan) -> None:
        nas, hosts = self.nas, self._observers.hosts
        assert nas.bed, "only the test bed has a survivor"
        Survival(nas, nas.bed, self._injector, self.workloads, hosts, self.history, burst, self._log).run(
            plan
        )
        self._log("  the hardware works again")

    def _inject_twice(self, burst: Burst, standing: StandingFault, fault: NodeFault, host: str) -> None:
        """Time the failover of a node, and again beside a standing fault."""
        with self._injector.scene(host) as scene:
            two = TwoFaults(scene, self._injector.hardware, self._observers.hosts, self.workloads.is_usable)
            burst.faults.append(f"{fault} {host}")
            self._log(f"  {fault} {host}")
            usual_s = two.time_failover(fault)
            if self._wait_whole(Level.WARNING):
                return
            burst.faults += [standing, f"{fault} {host}"]
            self._log(f"  {standing} on all nodes, and then {fault} {host}")
            self.history.failovers.append(two.repeat_beside(standing, fault, usual_s))
            self._log(f"    {self.history.failovers[-1]}")

    def _inject_in_turn(self, burst: Burst, events: list[Fault]) -> None:
        """Cause harmless events. Two at once could add up to a fault, so all clients work between them."""
        for event in events:
            burst.faults.append(str(event))
            burst.stalls_storage |= bool(event.event) and EVENTS[event.event].stalls_storage
            self._log(f"  {event}")
            self._injector.inject(event)
            if event is not events[-1] and self._wait_whole(Level.WARNING):
                return

    def _wait_whole(self, worst: Level) -> list[str]:
        """Wait until the cluster is whole, with no worse verdict than this. Returns what it still lacks."""
        since_s = reported_s = time.monotonic()
        self.workloads.hurry.set()
        try:
            while True:
                if self._failures:
                    raise self._failures[0]
                if self.nas.is_fenced and time.monotonic() - since_s > _FENCED_MAX_S * self.nas.spec.fencing:
                    for host in self._injector.hardware.power_on_fenced_nodes():
                        self.fenced += 1
                        self._log(f"  the cluster has left {host} off; it gets its power back")
                self._injector.undo_commands()
                lacks = list(self._lacks_for_clients(since_s))
                if self.nas.bed and any(each.endswith(_NO_ADDRESS) for each in lacks):
                    # The SMB clients always have locks, so a failback that cannot keep them would never come.
                    self.nas.bed.end_failback_wait()
                has_asked_nodes = not lacks or bool(self._injector.to_undo)
                lacks = lacks or list(self._lacks_agents())
                lacks = lacks or list(self._lacks_in_verdicts(worst)) or list(self._read_back())
                if not lacks or time.monotonic() - since_s > self._campaign.patience_s:
                    return lacks
                if time.monotonic() - reported_s > _PROGRESS_S:
                    reported_s = time.monotonic()
                    self._log(f"  not whole yet: {'; '.join(lacks[:3])}")
                time.sleep(_RETRY_S if has_asked_nodes else _POLL_S)
        finally:
            self.workloads.hurry.clear()

    def _lacks_for_clients(self, since_s: float) -> Iterator[str]:
        recent_s = max(since_s, time.monotonic() - _RECENT_S)
        answers = dict(self._observers.hosts)
        yield from (f"{host} refuses: {command}" for host, command in sorted(self._injector.to_undo))
        for address, hosts in answers.items():
            if len(hosts) != 1:
                yield f"{address} is on {' and '.join(hosts) or 'no host'}"
        yield from (f"{host} {_NO_ADDRESS}" for host in self.nas.hosts if (host,) not in answers.values())
        for name, times in self.history.progress.items():
            if not times or times[-1] < recent_s:
                errors = (
                    text
                    for at_s, each, text in reversed(self.history.errors)
                    if each == name and at_s > since_s
                )
                yield f"{name} does not work ({next(errors, 'no answer')})"
        for wait in self.history.waits:
            if wait.ended_s is None and wait.freed_s < recent_s:
                yield f"{wait.client} does not get a free lock"
        if self.rights:
            yield from self.rights.lacks(recent_s)
        granted = {
            each.file for each in self.history.holds[-200:] if each.granted_s > recent_s and each.written
        }
        yield from (f"no client gets '{file}'" for file in CONTESTED if file not in granted)

    def _lacks_agents(self) -> Iterator[str]:
        for host in self.nas.hosts:
            if self.nas.is_ours and not self.nas.has_agent(host):
                yield f"{host} has no agent that runs"

    def _lacks_in_verdicts(self, worst: Level) -> Iterator[str]:
        for host, verdict in zip(
            self.nas.hosts, self.nas.on_all_nodes(self._observers.ask_verdict), strict=True
        ):
            if verdict is None:
                yield f"{host} gives no verdict"
            elif verdict.level > worst:
                # The lines that are OK are notes, such as one about forwarded clients.
                lines = (line for line in verdict.text.splitlines() if not line.startswith("OK: "))
                yield from (f"{host} says: {line}" for line in lines if not _EXPIRING.match(line))

    def _read_back(self) -> Iterator[str]:
        results = self.workloads.read_back()
        self.history.read_backs = [each for each in results.values() if each]
        yield from (f"{name} cannot be read" for name, each in results.items() if each is None)

    def _record_whole(self, burst: Burst) -> None:
        assert burst.healed_s is not None, "a burst is healed before it is whole"
        history, burst.whole_s = self.history, time.monotonic()
        history.sizes += filter(None, self.nas.on_all_nodes(self.nas.measure))
        waits = (
            longest_wait_s(history.progress[each], burst.began_s, burst.whole_s)
            for each in history.writers.values()
        )
        others = ""
        for kind in ("NFSv4", "NFSv3", "iSCSI"):
            if clients := [times for name, times in history.progress.items() if kind in name]:
                wait_s = max(longest_wait_s(each, burst.began_s, burst.whole_s) for each in clients)
                others += f", {kind} for {wait_s:.0f} s"
        self._log(
            f"  whole after {burst.whole_s - burst.healed_s:.0f} s; "
            f"the SMB writers have waited for {', '.join(f'{each:.0f}' for each in waits)} s{others}"
        )
        lines = history.verdicts[-1].text.splitlines()
        warnings = [
            each for each in lines if each.startswith(Level.WARNING.name) and not _EXPIRING.match(each)
        ]
        self._warned_since = (self._warned_since or burst) if warnings else None
        for warning in warnings:
            self._log(f"  {warning}")

    def _check(self, burst: Burst, lacks: list[str]) -> None:
        self.history.crashes += self.nas.crashes()
        if self.workloads.nfs:
            self.workloads.nfs.record_losses()
        found = [(name, each) for name, checker in CHECKERS.items() for each in checker(self.history)]
        if lacks:
            text = f"not whole after {self._campaign.patience_s:g} s: {'; '.join(lacks)}"
            found.append((NEEDS_A_HUMAN, Violation(time.monotonic(), text)))
        known = {(name, each.at_s) for name, _burst, each in self.violations}
        for name, each in found:
            if (name, each.at_s) not in known:
                self.violations.append((name, burst.number, each))
                self._log(f"  VIOLATION, {name}, at {clock_time(each.at_s)}: {each.text}")

    def _guard(self, loop: Callable[[], None]) -> None:
        """Run a thread's loop. Its failure ends the soak, which would otherwise check less than it claims."""
        try:
            loop()
        except Exception as error:
            self._failures.append(error)


def clock_time(at_s: float) -> str:
    """Return a monotonic time as the nodes' logs show it."""
    wall_s = time.time() - time.monotonic() + at_s
    return f"{time.strftime('%H:%M:%S', time.gmtime(wall_s))}.{int(wall_s % 1 * 100):02}"
