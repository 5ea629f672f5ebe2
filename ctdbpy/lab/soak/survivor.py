# SPDX-License-Identifier: GPL-3.0-or-later
"""One of two nodes is out of reach, and meanwhile the other one is restarted, drained or stopped."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final

from ctdbpy.lab import arbiter
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.everyday.scene import SUSPECTED_S
from ctdbpy.lab.soak.checkers import SERVICE_TIMEOUT_S
from ctdbpy.lab.soak.faults import Injector
from ctdbpy.lab.soak.history import Absence, Burst, History, Resumption
from ctdbpy.lab.soak.nas import Nas
from ctdbpy.lab.soak.plan import Action, Fault, Handicap, Kind, Outage, SurvivorPlan
from ctdbpy.lab.soak.workloads import Workloads
from ctdbpy.waiting import attempts

_POLL_S: Final = 0.2
_RETRY_S: Final = 2.0
_SLOW_WRITE_S: Final = 5.0


@dataclass(eq=False, repr=False)
class Survival:
    """One such burst. `_hosts`: by address, the hosts that answer for it now.

    No packet passes between the nodes until its end. So a peer that wakes or boots is still out of reach.
    """

    _nas: Nas
    _bed: Bed
    _injector: Injector
    _workloads: Workloads
    _hosts: Mapping[str, tuple[str, ...]]
    _history: History
    _burst: Burst
    _log: Callable[[str], None]

    def run(self, plan: SurvivorPlan) -> None:
        """Cause the faults, and return when the hardware works again. Raises `LabError` if the lab fails."""
        hardware, host = self._injector.hardware, plan.host
        if plan.outage is Outage.PAUSE and not self._bed.spec.arbiter:
            # A paused leader keeps the cluster lock, so there would be no survivor.
            host = self._other(self._nas.cluster.leader())
        holders = dict(self._hosts)
        with ExitStack() as faults:
            device, peer_fault = faults.enter_context(ExitStack()), faults.enter_context(ExitStack())
            for handicap in plan.handicaps:
                self._count(handicap)
                self._add(handicap, device if handicap is Handicap.DEAD_FENCE_DEVICE else faults)
            self._count(plan.outage if plan.outage is Outage.SPLIT else f"{plan.outage} {host}")
            absence = Absence(time.monotonic(), host, holders)
            if plan.outage is Outage.PAUSE:
                peer_fault.enter_context(hardware.paused(host, silent=True))
            elif plan.outage is Outage.POWER_LOSS:
                peer_fault.enter_context(hardware.without_power(host))
            for side in ("private", "public"):
                faults.enter_context(hardware.unheard(host, self._other(host), side))
                faults.enter_context(hardware.unheard(self._other(host), host, side))
            if Handicap.DEAD_FENCE_DEVICE in plan.handicaps:
                self._run_unfenced(plan, absence, peer_fault, device)
            else:
                self._run_alone(plan, absence, peer_fault)
            absence.ended_s = time.monotonic()
            self._history.absences.append(absence)

    def _run_alone(self, plan: SurvivorPlan, absence: Absence, peer_fault: ExitStack) -> None:
        """The survivor has to serve all addresses, at first and after each action."""
        if self._nas.spec.fencing:
            for _ in attempts(_POLL_S, SERVICE_TIMEOUT_S):
                asked_s = time.monotonic()
                if "off" in map(self._nas.lab.power, self._nas.hosts):
                    break
                absence.unfenced_s = asked_s
        survivor = self._wait_for_service(plan.outage, absence.began_s)
        if survivor is None:
            return
        absence.host, absence.stale_s = self._other(survivor), time.monotonic()
        self._wait_for_disk(plan)
        for action in plan.actions:
            self._act(action, survivor, peer_fault)
            if self._wait_for_service(f"{plan.outage} and {action}", time.monotonic()) != survivor:
                return

    def _run_unfenced(
        self, plan: SurvivorPlan, absence: Absence, peer_fault: ExitStack, device: ExitStack
    ) -> None:
        """No failover is allowed until the fence device is repaired."""
        if survivor := self._wait_for_fencer():
            absence.host = self._other(survivor)
            self._wait_for_disk(plan)
            for action in plan.actions:
                self._act(action, survivor, peer_fault)
                self._injector.undo_commands()
                time.sleep(SUSPECTED_S)
        absence.unfenced_s = time.monotonic()
        self._log("  the fence devices work again")
        device.close()
        # With only the lock, a node that was restarted before any failover has to wait for the other one.
        if self._bed.spec.arbiter or not survivor:
            self._wait_for_service(f"{plan.outage} and the repair of the fence device", time.monotonic())

    def _add(self, handicap: Handicap, faults: ExitStack) -> None:
        hardware = self._injector.hardware
        if handicap is Handicap.SLOW_ARBITER:
            faults.enter_context(hardware.disk_slow(arbiter.HOST))
            return
        fail = hardware.disk_slow if handicap is Handicap.SLOW_DISKS else hardware.fence_device_dead
        for host in self._nas.hosts:
            faults.enter_context(fail(host))

    def _act(self, action: Action, survivor: str, peer_fault: ExitStack) -> None:
        self._count(f"{action} {survivor}")
        match action:
            case Action.KILL:
                self._bed.kill_daemon(survivor)
            case Action.RESTART:
                self._bed.restart_daemon(survivor)
            case Action.SHUTDOWN:
                self._bed.stop_daemon(survivor)
                peer_fault.close()
                time.sleep(SUSPECTED_S)
                self._bed.start_daemon(survivor)
            case Action.REBOOT:
                self._injector.inject(Fault(Kind.QUICK_REBOOT, survivor, survivor, 0, 0, 0, 0))
            case Action.DRAIN | Action.STOP:
                self._injector.inject(Fault(Kind(action), survivor, survivor, self._nas.spec.lost_s, 0, 0, 0))

    def _wait_for_service(self, after: str, since_s: float) -> str | None:
        """Return the node that commits and serves new clients at all addresses; None if none does in time."""
        resumption = Resumption(since_s, after)
        self._history.resumptions.append(resumption)
        for _ in attempts(_POLL_S, SERVICE_TIMEOUT_S):
            self._injector.undo_commands()
            for host in self._nas.hosts:
                if self._serves_alone(host, since_s):
                    resumption.wait_s = time.monotonic() - since_s
                    self._log(f"    {host} serves alone after {resumption.wait_s:.0f} s")
                    return host
        for host in self._nas.hosts:
            self._log(f"    {host} says: {self._status(host) or 'nothing'}")
        return None

    def _serves_alone(self, host: str, since_s: float) -> bool:
        if set(self._hosts.values()) != {(host,)} or not self._workloads.has_committed(host, since_s):
            return False
        return all(map(self._workloads.is_usable, self._hosts))

    def _wait_for_fencer(self) -> str | None:
        """Return the node that has found its peer lost, and tries to fence it."""
        for _ in attempts(_RETRY_S, SERVICE_TIMEOUT_S):
            for host in self._nas.hosts:
                if "[waiting_for_fence]" in self._status(host):
                    return host
        self._log("    no node waits for a fence, so the other faults are left out")
        return None

    def _wait_for_disk(self, plan: SurvivorPlan) -> None:
        """A failover does not wait until its roster or its duty to fence is stored. A crash may lose them."""
        if Handicap.SLOW_DISKS in plan.handicaps:
            time.sleep(_SLOW_WRITE_S)

    def _status(self, host: str) -> str:
        done = self._nas.run(host, "ctdbctl status --check")
        return " ".join(done.stdout.split()) if done else ""

    def _count(self, fault: str) -> None:
        self._burst.faults.append(str(fault))
        self._log(f"  {fault}")

    def _other(self, host: str) -> str:
        return next(each for each in self._nas.hosts if each != host)
