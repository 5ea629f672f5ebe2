# SPDX-License-Identifier: GPL-3.0-or-later
"""The main site is lost, the remote one is promoted, and the role goes back. Source: docs/how-to/sites.md."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from random import Random
from typing import Final

from ctdbpy.lab.everyday.scene import SUSPECTED_S
from ctdbpy.lab.soak.checkers import SERVICE_TIMEOUT_S
from ctdbpy.lab.soak.faults import Injector
from ctdbpy.lab.soak.history import Absence, Burst, History, Resumption
from ctdbpy.lab.soak.nas import Nas
from ctdbpy.lab.soak.plan import Kind, PromotionPlan
from ctdbpy.lab.soak.rights import Rights
from ctdbpy.lab.soak.sites import MAIN, REMOTE, Sites
from ctdbpy.lab.soak.workloads import Workloads
from ctdbpy.waiting import attempts

_POLL_S: Final = 0.5
_RETRY_S: Final = 3.0
#: A commit reaches the remote site within this time. Most of it is for a busy machine.
_IN_FLIGHT_S: Final = 1.0


@dataclass(eq=False, repr=False)
class Promotion:
    """One such burst. `_wait_whole` returns what the cluster still lacks after a long time."""

    _nas: Nas
    _sites: Sites
    _injector: Injector
    _workloads: Workloads
    _rights: Rights
    _history: History
    _burst: Burst
    _wait_whole: Callable[[], list[str]]
    _log: Callable[[str], None]

    def run(self, plan: PromotionPlan) -> list[str]:
        """Return what has kept the administrator from going on. Raises `LabError` if the lab fails."""
        sites = self._sites
        if lacks := self._lose_main_site(plan):
            return lacks
        self._log("  the hardware works again")
        if lacks := self._wait_whole():
            return lacks
        self._count(f"{Kind.PROMOTION} of {MAIN}")
        self._rights.change_some(Random(plan.seed), 0)
        if lacks := self._promote(MAIN, sites.main_hosts[0], ""):
            return lacks
        # The old nodes have kept their copies with the commits that the promoted site lacks.
        self._injector.to_undo.add((sites.main_hosts[0], "ctdbctl db dismiss"))
        return []

    def _lose_main_site(self, plan: PromotionPlan) -> list[str]:
        sites, hardware, history = self._sites, self._injector.hardware, self._history
        with ExitStack() as link, ExitStack() as power:
            parted_s = time.monotonic()
            if plan.cut_s:
                self._count(f"{Kind.WAN_CUT}, {plan.cut_s:g} s before")
                link.enter_context(hardware.wan_lossy(100))
                time.sleep(plan.cut_s)
            self._count(f"{Kind.POWER_LOSS} of {MAIN}")
            self._burst.loses_main_site = True
            for host in sites.main_hosts:
                power.enter_context(hardware.without_power(host))
            time.sleep(plan.wait_s)
            self._workloads.give_up_commits(sites.main_hosts, parted_s - _IN_FLIGHT_S)
            self._count(f"{Kind.PROMOTION} of {REMOTE}")
            if lacks := self._promote(REMOTE, sites.remote_host, "--skip-unreachable"):
                return lacks
            self._wait_for_service()
            self._rights.change_some(Random(plan.seed), 0)
            for _ in attempts(_POLL_S, SERVICE_TIMEOUT_S):
                if not self._rights.is_changing:
                    break
            if plan.boots_cut_off:
                self._count(f"{Kind.WAN_CUT}, while the nodes of {MAIN} boot")
                link.enter_context(hardware.wan_lossy(100))
                booted_s = time.monotonic()
                power.close()
                time.sleep(SUSPECTED_S)
                for host in sites.main_hosts:
                    history.absences.append(Absence(parted_s, host, {}, time.monotonic(), stale_s=booted_s))
            link.close()
        return []

    def _promote(self, site: str, host: str, options: str) -> list[str]:
        file = self._sites.write_cluster_file(host, site)
        for command in (f"cluster promote {site} --yes", f"config apply {file} --yes {options}"):
            if refusal := self._insist(host, f"ctdbctl {command}"):
                return [f"{host} refuses: {command}: {refusal}"]
        return []

    def _insist(self, host: str, command: str) -> str:
        """Repeat a command until it succeeds. Returns the last refusal if it never does."""
        refusal = ""
        for _ in attempts(_RETRY_S, SERVICE_TIMEOUT_S):
            done = self._nas.run(host, command, SERVICE_TIMEOUT_S)
            if done is not None and done.returncode == 0:
                self._injector.commands.append(True)
                return ""
            refusal = " ".join(done.stderr.split()) if done else "no answer"
            self._log(f"    refused, '{command}' on {host}: {refusal}")
        self._injector.commands.append(False)
        return refusal

    def _wait_for_service(self) -> None:
        sites, workloads = self._sites, self._workloads
        resumption = Resumption(time.monotonic(), f"the promotion of {REMOTE}")
        self._history.resumptions.append(resumption)
        for _ in attempts(_POLL_S, SERVICE_TIMEOUT_S):
            has_committed = workloads.has_committed(sites.remote_host, resumption.at_s)
            if has_committed and workloads.is_usable(sites.remote_address):
                resumption.wait_s = time.monotonic() - resumption.at_s
                self._log(f"    {REMOTE} serves alone after {resumption.wait_s:.0f} s")
                return

    def _count(self, fault: str) -> None:
        self._burst.faults.append(fault)
        self._log(f"  {fault}")
