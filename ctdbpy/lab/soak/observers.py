# SPDX-License-Identifier: GPL-3.0-or-later
"""Watches a soak's cluster from outside: who answers for its addresses, its recoveries, and its verdict."""

from __future__ import annotations

import itertools
import json
import re
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Final

from ctdbpy.lab.clients import arp_watch
from ctdbpy.lab.services import DAEMON_OUTPUT
from ctdbpy.lab.soak.checkers import STANDSTILL_S, VERDICT_LAG_S
from ctdbpy.lab.soak.history import ArpRound, History, Level, Verdict
from ctdbpy.lab.soak.nas import Nas
from ctdbpy.lab.soak.sites import REMOTE_WATCHER

_ARP_INTERVAL_S: Final = 0.2
#: A recovery may take only some tens of milliseconds.
_LOG_INTERVAL_S: Final = 0.01
_REBUILD: Final = re.compile(rb"rebuild of [^:\n]*\blocking\.tdb[^:\n]*(?:: (.*))?")
_RECOVERY: Final = re.compile(rb"recovery begins:|Starting do_recovery")
_STATUS_INTERVAL_S: Final = 5.0


class Observers:
    """Each `watch_` method runs until the soak stops. `is_usable` tries an address as a new client."""

    def __init__(
        self, nas: Nas, history: History, stopping: threading.Event, is_usable: Callable[[str], bool]
    ) -> None:
        self._nas = nas
        self._history = history
        self._stopping = stopping
        self._is_usable = is_usable
        self._recovery = threading.Condition()
        #: By address: the hosts that have answered the last request.
        self.hosts: dict[str, tuple[str, ...]] = dict.fromkeys(nas.addresses, ())

    def loops(self) -> Iterator[Callable[[], None]]:
        """Yield one function for each observer. Each site watches its own addresses."""
        sites = self._nas.sites
        yield partial(self.watch_addresses, "c1", sites.main_addresses if sites else self._nas.addresses)
        if sites:
            yield partial(self.watch_addresses, REMOTE_WATCHER, [sites.remote_address])
        yield self.watch_recoveries
        yield self.watch_verdicts

    def watch_addresses(self, host: str, addresses: list[str]) -> None:
        """Ask by ARP, from a host whose cache no client uses."""
        lab = self._nas.lab
        with lab.network(host):
            for answers in arp_watch.ask(_ARP_INTERVAL_S, "pub0", lab.address(host), addresses):
                if self._stopping.is_set():
                    return
                for address in addresses:
                    # The last byte of a card's address is the number of its node.
                    found = {f"n{int(each.card[-2:], 16)}" for each in answers if each.address == address}
                    self.hosts[address] = tuple(sorted(found))
                    self._history.arp_rounds.append(ArpRound(time.monotonic(), address, self.hosts[address]))

    def watch_recoveries(self) -> None:
        """Follow the daemons' logs."""
        nas = self._nas
        paths = [
            nas.cluster.log(host) if nas.is_ours else nas.lab.path(host, DAEMON_OUTPUT) for host in nas.hosts
        ]
        with ExitStack() as stack:
            logs = [stack.enter_context(path.open("rb", buffering=0)) for path in paths]
            for log in logs:
                log.read()
            while not self._stopping.wait(_LOG_INTERVAL_S):
                text = b"".join(log.read() for log in logs)
                self._history.rebuilds += [each.decode(errors="replace") for each in _REBUILD.findall(text)]
                if _RECOVERY.search(text):
                    with self._recovery:
                        self._history.recoveries_s.append(time.monotonic())
                        self._recovery.notify_all()
        with self._recovery:
            self._recovery.notify_all()

    def wait_for_recoveries(self, count: int, timeout_s: float) -> bool:
        """Return True as soon as this many recoveries have begun in the whole soak."""
        with self._recovery:
            begun = self._history.recoveries_s
            self._recovery.wait_for(lambda: len(begun) >= count or self._stopping.is_set(), timeout_s)
            return len(begun) >= count

    def watch_verdicts(self) -> None:
        """Ask the nodes in turn while a writer has waited for long. `run` asks when all clients work."""
        for host in itertools.cycle(self._nas.hosts):
            if self._stopping.wait(_STATUS_INTERVAL_S):
                return
            if self._waiting_writers():
                self.ask_verdict(host)

    def ask_verdict(self, host: str) -> Verdict | None:
        """Return and record what a node says of the cluster; None if it does not answer."""
        began_s = time.monotonic()
        is_ours = self._nas.is_ours
        done = self._nas.run(host, "ctdbctl status --check --json" if is_ours else "ctdb nodestatus all")
        if done is None:
            return None
        ended_s = time.monotonic()
        if is_ours and done.stdout:
            answer = json.loads(done.stdout)["verdict"]
            level = Level[answer["level"]]
            text = (
                "\n".join(f"{each['level']}: {each['text']}" for each in answer["findings"]) or answer["text"]
            )
        else:
            # ctdbd has no verdict. Its tool only says whether all nodes are healthy.
            level = Level.ERROR if is_ours else Level.WARNING if done.returncode else Level.OK
            text = " ".join((done.stdout + done.stderr).split()) or "nothing"
        doubted = self._waiting_writers() if level is Level.OK else []
        with ThreadPoolExecutor() as pool:
            usable = dict(zip(doubted, pool.map(self._is_usable, doubted), strict=True))
        unusable = tuple(address for address in doubted if not usable[address])
        verdict = Verdict(began_s, ended_s, host, level, text, unusable)
        self._history.verdicts.append(verdict)
        return verdict

    def _waiting_writers(self) -> list[str]:
        progress = {address: self._history.progress[name] for address, name in self._history.writers.items()}
        waits_s = {address: time.monotonic() - times[-1] for address, times in progress.items() if times}
        is_standstill = all(each > STANDSTILL_S for each in waits_s.values())
        return [address for address, wait_s in waits_s.items() if is_standstill or wait_s > VERDICT_LAG_S]
