# SPDX-License-Identifier: GPL-3.0-or-later
"""Causes the faults of a plan. Each ends after its time, with the repair of the hardware and nothing more."""

from __future__ import annotations

import math
import shutil
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from random import Random
from typing import Final

from ctdbpy.lab import arbiter, unit
from ctdbpy.lab.bed import CLIENT_NETWORK, GANESHA_PID_FILE
from ctdbpy.lab.soak.hardware import Hardware
from ctdbpy.lab.soak.nas import FIND_DAEMON, Nas
from ctdbpy.lab.soak.plan import COMMANDS, Fault, Kind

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
_NEED_POWER: Final = (Kind.POWER_LOSS, Kind.QUICK_REBOOT, Kind.PAUSE, Kind.STARVATION)
_SMBD_PID_FILE: Final = "/run/samba/smbd.pid"
#: For faults that hit a program: a file that shows that it has started since the boot.
_TARGET_FILES: Final = {
    Kind.DAEMON_KILL: unit.NOTIFY_SOCKET,
    Kind.RESTART: unit.NOTIFY_SOCKET,
    Kind.HELPER_KILL: "/run/ctdb/ctdbd.socket",
    Kind.SMBD_KILL: _SMBD_PID_FILE,
    Kind.NFS_KILL: GANESHA_PID_FILE,
}


class Injector:
    """Any thread may call it. Faults end early once `stopping` is set."""

    def __init__(self, nas: Nas, stopping: threading.Event, log: Callable[[str], None]) -> None:
        self._log = log
        self._nas = nas
        self._stopping = stopping
        self.hardware = Hardware(nas)
        #: The commands that still have to undo an administrator's earlier ones, each with its node.
        self.to_undo: set[tuple[str, str]] = set()
        #: For each command of an administrator: whether it has succeeded.
        self.commands: list[bool] = []

    def can_inject(self, fault: Fault) -> bool:
        """Return whether a fault would hit anything now: a host needs power to be paused, and so on."""
        lab = self._nas.lab
        if fault.kind in COMMANDS:
            targets = () if fault.kind in (Kind.EXPORT_ADD, Kind.APPLY) else (fault.host,)
            return all(lab.power(each) == "on" for each in (fault.peer, *targets))
        if fault.kind in _TARGET_FILES:
            return lab.power(fault.host) == "on" and lab.path(fault.host, _TARGET_FILES[fault.kind]).exists()
        return fault.kind not in _NEED_POWER or lab.power(fault.host) != "off"

    def inject(self, fault: Fault) -> None:
        """Cause a fault, and return when it is over. Raises `LabError` if the lab fails."""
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
            case Kind.ONE_WAY_CUT:
                self._hold(fault.duration_s, hardware.unheard(host, fault.peer))
            case Kind.LINK_CUT:
                self._hold(
                    fault.duration_s, hardware.unheard(host, fault.peer), hardware.unheard(fault.peer, host)
                )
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

    def undo_commands(self) -> None:
        """Try each of `to_undo`. Like any administrator, the soak repeats them until they succeed."""
        for host, command in sorted(self.to_undo):
            done = self._nas.run(host, command)
            if done is not None and done.returncode == 0:
                self.to_undo.discard((host, command))

    def _commands_of(self, fault: Fault, random: Random) -> tuple[str, str]:
        """Return an administrator's command, and the one that undoes it on the fault's host."""
        nas, pnn, seconds = self._nas, fault.host[1:], math.ceil(fault.duration_s)
        own = nas.run(fault.host, "ip -brief address")
        elsewhere = [each for each in nas.addresses if not own or f"{each}/" not in own.stdout]
        address, path = random.choice(elsewhere or nas.addresses), f"/cluster/export-{fault.seed}"
        if not nas.is_ours:
            return {
                Kind.DRAIN: (f"ctdb -n {pnn} stop", "ctdb continue"),
                Kind.STOP: (f"ctdb -n {pnn} stop", "ctdb continue"),
                Kind.DISABLE: (f"ctdb -n {pnn} disable", "ctdb enable"),
                Kind.BAN: (f"ctdb -n {pnn} ban {seconds}", ""),
                Kind.IP_MOVE: (f"ctdb moveip {address} {pnn}", "ctdb ipreallocate"),
            }[fault.kind]
        return {
            Kind.DRAIN: (
                f"ctdbctl node drain {pnn} --yes --clients-limit 3",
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
