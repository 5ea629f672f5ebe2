# SPDX-License-Identifier: GPL-3.0-or-later
"""Causes the faults of a plan. Each ends after its time, with the repair of the hardware and nothing more."""

from __future__ import annotations

import math
import shutil
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from itertools import permutations, product
from random import Random
from typing import Final

from impacket import ntlm

from ctdbpy.errors import LabError
from ctdbpy.lab import arbiter, partial_faults, unit
from ctdbpy.lab.bed import CLIENT_NETWORK, GANESHA_PID_FILE
from ctdbpy.lab.everyday.table import EVENTS
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.soak.everyday import SceneAmongFaults
from ctdbpy.lab.soak.hardware import Hardware
from ctdbpy.lab.soak.nas import AGENT_PID_FILE, FIND_AGENT, FIND_DAEMON, Nas
from ctdbpy.lab.soak.plan import COMMANDS, Fault, Kind
from ctdbpy.lab.stack.domain import CONTROLLER

_CLOCK_JUMPS_S: Final = (-86400, -3600, -90, 90, 3600, 86400)
_HELPERS: Final = ("guard", "address_helper")
_COMMAND_TIMEOUT_S: Final = 30.0
_COMMAND_RETRY_S: Final = 4.0
_WIDER_NETWORK: Final = "10.78.0.0/23"
#: Changes the clients of all exports, from one of two networks to the other.
_APPLY: Final = (
    "file=$(mktemp) && ctdbctl dump >$file && "
    f"sed -i 's,{CLIENT_NETWORK},{_WIDER_NETWORK},; t; s,{_WIDER_NETWORK},{CLIENT_NETWORK},' $file && "
    "ctdbctl apply $file"
)
_NEED_POWER: Final = (Kind.POWER_LOSS, Kind.QUICK_REBOOT, Kind.PAUSE, Kind.STARVATION, Kind.DEAD_DISK)
#: The second path would hide a fault of the private network. So it fails, too, for this share of them.
_BOTH_PATHS: Final = 0.7
#: An administrator dismisses the damaged copy, once it is replaced. Any other kept copy stays a warning.
#: None is kept if the bit has flipped while a recovery was rewriting that copy anyway.
_DISMISS: Final = (
    f"pdbedit -Lw {USER} | grep -qi {ntlm.compute_nthash(PASSWORD).hex()} && kept=$(ctdbctl db kept) && "
    '{ test "$(echo "$kept" | grep -o \'[a-z_]*\\.tdb\' | sort -u)" != passdb.tdb || ctdbctl db dismiss; }'
)
_SMBD_PID_FILE: Final = "/run/samba/smbd.pid"
#: For faults that hit a program: a file that shows that it has started since the boot.
_TARGET_FILES: Final = {
    Kind.DAEMON_KILL: unit.NOTIFY_SOCKET,
    Kind.RESTART: unit.NOTIFY_SOCKET,
    Kind.HELPER_KILL: "/run/ctdb/ctdbd.socket",
    Kind.AGENT_KILL: AGENT_PID_FILE,
    Kind.AGENT_STOP: AGENT_PID_FILE,
    Kind.SMBD_KILL: _SMBD_PID_FILE,
    Kind.STUCK_SMBD: _SMBD_PID_FILE,
    Kind.DAMAGED_COPY: _SMBD_PID_FILE,
    Kind.NFS_KILL: GANESHA_PID_FILE,
}


class Injector:
    """Any thread may call it. Faults end early once `stopping` is set."""

    def __init__(self, nas: Nas, stopping: threading.Event, log: Callable[[str], None]) -> None:
        self._log = log
        self._nas = nas
        self._stopping = stopping
        self.hardware = Hardware(nas)
        self._damage_lock = threading.Lock()
        #: The commands that still have to undo an administrator's earlier ones, each with its node.
        self.to_undo: set[tuple[str, str]] = set()
        #: For each command of an administrator: whether it has succeeded.
        self.commands: list[bool] = []
        #: For each everyday event: whether it has run to its end. A fault can take its host away.
        self.events: list[bool] = []

    def can_inject(self, fault: Fault) -> bool:
        """Return whether a fault would hit anything now: a host needs power to be paused, and so on."""
        lab = self._nas.lab
        if fault.kind in COMMANDS:
            targets = () if fault.kind in (Kind.EXPORT_ADD, Kind.APPLY) else (fault.host,)
            return all(lab.power(each) == "on" for each in (fault.peer, *targets))
        if fault.kind is Kind.EVERYDAY:
            return lab.power(fault.host) == "on"
        if fault.kind in _TARGET_FILES:
            return lab.power(fault.host) == "on" and lab.path(fault.host, _TARGET_FILES[fault.kind]).exists()
        return fault.kind not in _NEED_POWER or lab.power(fault.host) != "off"

    def inject(self, fault: Fault) -> None:
        """Cause a fault, and return when it is over. Raises `LabError` if the lab fails."""
        with ExitStack() as stack:
            if (links := self._links_of(fault)) and Random(f"paths/{fault.seed}").random() < _BOTH_PATHS:
                self._log(f"    {fault.kind} hits the second path, too")
                for host, peer in links:
                    stack.enter_context(self.hardware.unheard(host, peer, "public"))
            self._cause(fault)

    def _links_of(self, fault: Fault) -> list[tuple[str, str]]:
        """Return the senders and receivers that a fault of the private network keeps apart."""
        links = list(permutations(self._nas.hosts, 2))
        if fault.kind in (Kind.PRIVATE_CUT, Kind.FLAPPING, Kind.LOSSY_PORT):
            return [each for each in links if fault.host in each]
        return {
            Kind.ONE_WAY_CUT: [(fault.host, fault.peer)],
            Kind.LINK_CUT: [(fault.host, fault.peer), (fault.peer, fault.host)],
            Kind.SWITCH_OUTAGE: links,
        }.get(fault.kind, [])

    def _cause(self, fault: Fault) -> None:
        nas, hardware, host, random = self._nas, self.hardware, fault.host, Random(fault.seed)
        manner = random.choice(("silent", "pulled"))
        match fault.kind:
            case Kind.POWER_LOSS | Kind.QUICK_REBOOT:
                self._hold(fault.duration_s, hardware.without_power(host))
            case Kind.BLACKOUT:
                self._hold_on_all(fault, random, hardware.without_power)
            case Kind.PAUSE:
                self._hold(fault.duration_s, hardware.paused(host, silent=True))
            case Kind.STARVATION:
                # A busy hypervisor gives the host a tenth of a second now and then.
                self._repeat(
                    fault,
                    lambda: (random.uniform(0.3, 1.5), 0.1),
                    lambda: hardware.paused(host, silent=False),
                )
            case Kind.UNPLUGGED:
                self._hold(
                    fault.duration_s, *(hardware.cut(host, each, manner) for each in ("private", "public"))
                )
            case Kind.PRIVATE_CUT:
                self._hold(fault.duration_s, hardware.cut(host, "private", manner))
            case Kind.PUBLIC_CUT:
                self._hold(fault.duration_s, hardware.cut(host, "public", "pulled"))
            case Kind.DEAD_PUBLIC_PORT:
                self._hold(fault.duration_s, hardware.cut(host, "public", "silent"))
            case Kind.STORAGE_CUT:
                servers = nas.storage.servers if nas.storage else ()
                self._hold(fault.duration_s, *(hardware.unheard(host, each) for each in servers))
            case Kind.ONE_WAY_CUT | Kind.LINK_CUT:
                self._hold(fault.duration_s, *(hardware.unheard(*each) for each in self._links_of(fault)))
            case Kind.DEAD_SWITCH:
                # Unlike in a switch outage, the nodes still reach the storage's servers.
                self._hold(
                    fault.duration_s, *(hardware.unheard(*each) for each in permutations(nas.hosts, 2))
                )
            case Kind.LOSSY_PORT:
                self._hold(fault.duration_s, hardware.lossy(host, random.choice((5, 15, 30))))
            case Kind.DEAD_DISK:
                self._hold(fault.duration_s, hardware.disk_dead(host))
            case Kind.DAMAGED_COPY:
                self._damage_copy(host)
            case Kind.STUCK_SMBD:
                self._stop_smbd(fault)
            case Kind.ARBITER_READ_ONLY:
                self._hold(fault.duration_s, hardware.arbiter_read_only())
            case Kind.ARBITER_SLOW_DISK:
                self._hold(fault.duration_s, hardware.disk_slow(arbiter.HOST))
            case Kind.FLAPPING:
                self._repeat(
                    fault,
                    lambda: (random.uniform(0.3, fault.duration_s / 2 + 1), random.uniform(0.3, 2)),
                    lambda: hardware.cut(host, "private", "pulled"),
                )
            case Kind.SWITCH_OUTAGE:
                self._hold_on_all(fault, random, lambda each: hardware.cut(each, "private", "silent"))
            case Kind.STORAGE_STALL:
                self._hold(fault.duration_s, hardware.storage_stalled())
            case Kind.FULL_DISK:
                self._hold(fault.duration_s, hardware.disk_full(host))
            case Kind.CLOCK_JUMP:
                self._hold(fault.duration_s, hardware.clock_ahead(host, random.choice(_CLOCK_JUMPS_S)))
            case Kind.DAEMON_KILL:
                nas.ask_unit(host, unit.KILL)
            case Kind.RESTART:
                nas.ask_unit(host, unit.RESTART)
            case Kind.HELPER_KILL:
                helper = f"$(pgrep --parent $pid --full ctdbpy.daemon.helpers.{random.choice(_HELPERS)})"
                nas.run(host, f'{FIND_DAEMON}; test -n "$pid" && kill -KILL {helper}')
            case Kind.AGENT_KILL | Kind.AGENT_STOP:
                self._signal_agents(fault, [host])
            case Kind.ALL_AGENTS_KILL | Kind.ALL_AGENTS_STOP:
                self._signal_agents(fault, nas.hosts)
            case Kind.SMBD_KILL:
                nas.run(host, f"kill -KILL $(cat {_SMBD_PID_FILE})")
            case Kind.NFS_KILL:
                nas.run(host, f"kill -KILL $(cat {GANESHA_PID_FILE})")
            case (
                Kind.DRAIN | Kind.STOP | Kind.DISABLE | Kind.BAN | Kind.IP_MOVE | Kind.EXPORT_ADD | Kind.APPLY
            ):
                self._administer(fault, *self._commands_of(fault, random))
            case Kind.ARBITER_POWER_LOSS | Kind.ARBITER_REBOOT:
                self._hold(fault.duration_s, hardware.without_power(arbiter.HOST))
            case Kind.ARBITER_PAUSE:
                self._hold(fault.duration_s, hardware.paused(arbiter.HOST, silent=True))
            case Kind.ARBITER_CUT:
                path = random.sample((host, arbiter.HOST), 2)
                self._hold(fault.duration_s, hardware.unheard(*path))
            case Kind.ARBITER_EMPTY_DISK:
                with hardware.without_power(arbiter.HOST):
                    shutil.rmtree(nas.lab.path(arbiter.HOST, arbiter.STATE), ignore_errors=True)
            case Kind.CONTROLLER_OUTAGE:
                self._hold(fault.duration_s, hardware.cut(CONTROLLER, "public", "silent"))
            case Kind.WAN_CUT | Kind.WAN_BLIP:
                self._hold(fault.duration_s, hardware.wan_lossy(100))
            case Kind.WAN_LOSS:
                self._hold(fault.duration_s, hardware.wan_lossy(random.choice((1, 5, 15, 30))))
            case Kind.WAN_ONE_WAY_CUT:
                self._cut_wan_one_way(fault, random)
            case Kind.EVERYDAY:
                self._cause_event(fault)
            case Kind.STANDING | Kind.SURVIVOR | Kind.PROMOTION:
                raise AssertionError(f"'{fault.kind}' has a burst of its own")

    def undo_commands(self) -> None:
        """Try each of `to_undo`. Like any administrator, the soak repeats them until they succeed."""
        for host, command in sorted(self.to_undo):
            done = self._nas.run(host, command)
            if done is not None and done.returncode == 0:
                self.to_undo.discard((host, command))

    def scene(self, host: str) -> SceneAmongFaults:
        """Return a scene on this node, which leaves to `undo_commands` what it cannot undo itself."""
        assert self._nas.bed, "only the test bed has scenes"
        return SceneAmongFaults(self._nas.bed, host, self.hardware, self.to_undo)

    def _cause_event(self, fault: Fault) -> None:
        try:
            with self.scene(fault.host) as scene:
                EVENTS[fault.event].cause(scene)
        except (OSError, LabError) as error:
            self.events.append(False)
            self._log(f"    {fault.event} was cut short: {' '.join(str(error).split())}")
        else:
            self.events.append(True)

    def _cut_wan_one_way(self, fault: Fault, random: Random) -> None:
        sites = self._nas.sites
        assert sites, "only two sites have a WAN link"
        senders, receivers = random.sample([sites.main_hosts, [sites.remote_host]], 2)
        self._log(f"    {fault.kind} drops the packets of {' and '.join(senders)}")
        links = product(senders, receivers, ("private", "public"))
        self._hold(fault.duration_s, *(self.hardware.unheard(*each) for each in links))

    def _damage_copy(self, host: str) -> None:
        """Flip a bit of the user's password. A burst damages one copy, so that a good one is left."""
        with self._damage_lock:
            try:
                if any(command == _DISMISS for _host, command in set(self.to_undo)):
                    raise LabError("another copy is damaged")
                partial_faults.damage_password(self._nas.lab, host, PASSWORD)
                self.to_undo.add((host, _DISMISS))
            except (OSError, LabError) as error:
                self._log(f"    {Kind.DAMAGED_COPY} has hit nothing: {error}")

    def _signal_agents(self, fault: Fault, hosts: Sequence[str]) -> None:
        """Kill or stop the agents, and now and then their successors. The nodes have to replace them."""
        signal = "STOP" if fault.kind in (Kind.AGENT_STOP, Kind.ALL_AGENTS_STOP) else "KILL"
        random = Random(fault.seed)
        until_s = time.monotonic() + fault.duration_s
        hit = set()
        while time.monotonic() < until_s and not self._stopping.is_set():
            for host in hosts:
                done = self._nas.run(host, f"{FIND_AGENT} && kill -{signal} $pid && echo $pid")
                if done is not None and done.returncode == 0:
                    hit.add((host, done.stdout))
            self._stopping.wait(min(random.uniform(1, 10), until_s - time.monotonic()))
        self._log(f"    {fault.kind} has hit agents: {len(hit)}")

    def _stop_smbd(self, fault: Fault) -> None:
        """Stop an smbd that holds the record of a file for which clients compete."""
        nas, problem = self._nas, ""
        until_s = time.monotonic() + 2 * nas.spec.lost_s
        while (left_s := until_s - time.monotonic()) > 0 and not self._stopping.wait(1):
            try:
                pid = partial_faults.stop_smbd_in_record(nas.lab, fault.host, nas.connect, "lock", left_s)
            except (OSError, LabError) as error:
                problem = str(error)
            else:
                self._hold(fault.duration_s, self.hardware.process_stopped(fault.host, pid))
                return
        self._log(f"    {fault.kind} has hit nothing: {problem}")

    def _commands_of(self, fault: Fault, random: Random) -> tuple[str, str]:
        """Return an administrator's command, and the one that undoes it on the fault's host."""
        nas, pnn, seconds = self._nas, fault.host[1:], math.ceil(fault.duration_s)
        own = nas.run(fault.host, "ip -brief address")
        site = nas.client_of(nas.addresses[int(pnn)])
        allowed = [each for each in nas.addresses if nas.client_of(each) == site]
        elsewhere = [each for each in allowed if not own or f"{each}/" not in own.stdout]
        address, path = random.choice(elsewhere or allowed), f"/cluster/export-{fault.seed}"
        if not nas.is_ours:
            return {
                Kind.DRAIN: (f"ctdb -n {pnn} stop", "ctdb continue"),
                Kind.STOP: (f"ctdb -n {pnn} stop", "ctdb continue"),
                Kind.DISABLE: (f"ctdb -n {pnn} disable", "ctdb enable"),
                Kind.BAN: (f"ctdb -n {pnn} ban {seconds}", ""),
                Kind.IP_MOVE: (f"ctdb moveip {address} {pnn}", "ctdb ipreallocate"),
            }[fault.kind]
        # Only a survivor drains itself, and it is the last node that serves.
        force = " --force" if fault.peer == fault.host else ""
        return {
            Kind.DRAIN: (
                f"ctdbctl node drain {pnn} --yes --clients-limit 3{force}",
                "ctdbctl node resume --no-wait",
            ),
            Kind.STOP: (f"ctdbctl node stop {pnn} --yes --no-wait", "ctdbctl node continue --no-wait"),
            Kind.DISABLE: (f"ctdbctl node disable {pnn} --yes --no-wait", "ctdbctl node enable --no-wait"),
            Kind.BAN: (f"ctdbctl node ban {pnn} --seconds {seconds} --yes --no-wait", ""),
            Kind.IP_MOVE: (f"ctdbctl ip move {address} {pnn}", "ctdbctl ip distribute"),
            Kind.EXPORT_ADD: (
                f"ctdbctl export add {path} {CLIENT_NETWORK}",
                f"ctdbctl export remove {path} --yes 2>&1 | grep 'no longer exported\\|find the export'",
            ),
            Kind.APPLY: (_APPLY, ""),
        }[fault.kind]

    def _administer(self, fault: Fault, command: str, undo: str) -> None:
        """A cluster in trouble refuses many commands, so the administrator retries for a while."""
        began_s = time.monotonic()
        while True:
            done = self._nas.run(fault.peer, command, _COMMAND_TIMEOUT_S)
            has_succeeded = done is not None and done.returncode == 0
            is_late = time.monotonic() + _COMMAND_RETRY_S > began_s + self._nas.spec.lost_s
            if has_succeeded or is_late or self._stopping.wait(_COMMAND_RETRY_S):
                break
        self.commands.append(has_succeeded)
        if has_succeeded:
            self._stopping.wait(began_s + fault.duration_s - time.monotonic())
        else:
            reason = done.stderr.strip().rpartition("\n")[2] if done else "no answer"
            self._log(f"    {fault.kind} has failed on {fault.peer}: {reason}")
        if undo:  # A command that has failed may have done a part of its work.
            self.to_undo.add((fault.host, undo))

    def _hold(self, duration_s: float, *faults: AbstractContextManager[None]) -> None:
        with ExitStack() as stack:
            for fault in faults:
                stack.enter_context(fault)
            self._stopping.wait(duration_s)

    def _hold_on_all(
        self, fault: Fault, random: Random, fail: Callable[[str], AbstractContextManager[None]]
    ) -> None:
        """Break something on all nodes at once. They get it back together, or one after the other."""
        interval_s = random.choice((0, 0, 1, 3))
        with ExitStack() as stack:
            for index, host in enumerate(random.sample(self._nas.hosts, len(self._nas.hosts))):
                if index:
                    stack.callback(self._stopping.wait, interval_s)
                stack.enter_context(fail(host))
            self._stopping.wait(fault.duration_s)

    def _repeat(
        self,
        fault: Fault,
        times_s: Callable[[], tuple[float, float]],
        fail: Callable[[], AbstractContextManager[None]],
    ) -> None:
        """Break something again and again. `times_s` gives the time with the fault, and the time without."""
        until_s = time.monotonic() + fault.duration_s
        while time.monotonic() < until_s and not self._stopping.is_set():
            broken_s, working_s = times_s()
            self._hold(broken_s, fail())
            self._stopping.wait(working_s)
