# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs everyday events on a bed, and reports what each has cost the clients.

with Trials(new_bed(3)) as trials:
    assert not trials.run(EVENTS["firewall-reload"]).problems
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Self

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import EXPORT, Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost, NfsMount
from ctdbpy.lab.clients.nfs.lockers import Lockers
from ctdbpy.lab.ctdbd_bed import CtdbdBed
from ctdbpy.lab.everyday import clients
from ctdbpy.lab.everyday.scene import ENVIRON, PACKAGES, Scene, install
from ctdbpy.lab.everyday.table import Event
from ctdbpy.lab.services import PASSWORD
from ctdbpy.lab.stack import StackSpec
from ctdbpy.lab.waiting import wait_until

#: The node that an event of one host hits, and that has the further writers.
NODE: Final = "n1"
_INTERVAL_S: Final = 0.4
#: Longer than a grace period of NFS.
_TIMEOUT_S: Final = 150.0


def new_bed(spec: StackSpec | int, flavour: str = "ctdbpy") -> Bed:
    """Return a booted bed for `Trials`. The flavour "debian" has Samba's ctdbd, and serves only SMB."""
    if flavour == "debian":
        return CtdbdBed(spec, ["smb"], booted=True, packages=PACKAGES, environ=ENVIRON)
    return Bed(spec, ["smb", "nfs"], booted=True, packages=PACKAGES, environ=ENVIRON)


@dataclass(slots=True)
class Outcome:
    """`allowed`: the losses that the event's allowance covers. `waits_s`: the longest, by protocol."""

    problems: list[str] = field(default_factory=list)
    allowed: list[str] = field(default_factory=list)
    waits_s: dict[str, float] = field(default_factory=dict)

    def __str__(self) -> str:
        waits = ", ".join(f"{protocol} {wait_s:.1f} s" for protocol, wait_s in self.waits_s.items())
        allowed = [f"allowed: {each}" for each in self.allowed]
        return "\n".join([*self.problems, *allowed, f"longest waits: {waits}"])


class _Client(threading.Thread):
    """Runs one of `clients`. `addresses`: its own, and that of its rival."""

    def __init__(self, protocol: str, addresses: Sequence[str], rounds: Iterator[None]) -> None:
        super().__init__(name=f"an {protocol} client at {' with a rival at '.join(addresses)}", daemon=True)
        self.protocol = protocol
        self.addresses = addresses
        self.error: Exception | None = None
        #: When it began the last round that has succeeded.
        self.served_s = 0.0
        self.wait_s = 0.0
        self._rounds = rounds

    def run(self) -> None:
        began_s = time.monotonic()
        try:
            for _ in self._rounds:
                self.served_s = began_s
                self.wait_s = max(self.wait_s, time.monotonic() - began_s)
                time.sleep(_INTERVAL_S)
                began_s = time.monotonic()
        except Exception as error:
            self.error = error


class Trials(ExitStack):
    """Starts a bed, and keeps it for many events. `further_writers` make the load uneven."""

    def __init__(self, bed: Bed, further_writers: int = 0) -> None:
        super().__init__()
        self.bed = bed
        self._further_writers = further_writers
        #: NFS clients take long to start, so they stay until an event has harmed a client.
        self._nfs = ExitStack()
        self._lockers: dict[int, Lockers] = {}
        self._mounts: list[tuple[int, NfsMount, NfsMount]] = []

    def __enter__(self) -> Self:
        with ExitStack() as starting:
            starting.enter_context(self.bed.lab)
            install(self.bed.lab)
            self.bed.start()
            self.push(starting.pop_all())
        self.push(self._nfs)
        return self

    def prepare(self) -> None:
        """Wait until the cluster is whole, and NFS clients hold locks. Raises `LabError` if it is broken."""
        self.bed.wait_balanced(_TIMEOUT_S)
        if "nfs" not in self.bed.services or self._lockers:
            return
        for version in self.bed.nfs_versions:
            lockers = Lockers(self.bed, [version], interval_s=_INTERVAL_S)
            self._lockers[version] = self._nfs.enter_context(lockers)
            for address in self.bed.addresses:
                self._mounts.append((version, self._mount(version, address), self._mount(version, address)))

    def run(self, event: Event) -> Outcome:
        """Cause an event while clients work. Raises `LabError` if they do not work before it."""
        self.prepare()
        (address,) = self.bed.holders()[NODE]
        outcome, is_over = Outcome(), threading.Event()
        working = list(self._new_clients(address, is_over))
        try:
            with self.bed.lab.network("c0"):
                for client in working:
                    client.start()
            _wait_served(working)
            for client in working:
                if client.error:
                    raise LabError(f"cannot begin: {client.name}: {client.error}")
            self._cause(event, working, outcome)
        finally:
            is_over.set()
        self._record_lockers(event, outcome)
        deadline_s = time.monotonic() + smb.RESPONSE_TIMEOUT_S
        for client in working:
            client.join(max(0.0, deadline_s - time.monotonic()))
            self._record_client(client, event, address, outcome)
        if outcome.problems or outcome.allowed:
            self._nfs.close()
            self._lockers.clear()
            self._mounts.clear()
        return outcome

    def _cause(self, event: Event, working: list[_Client], outcome: Outcome) -> None:
        """Cause the event, undo it, and give the cluster the time for a late reaction."""
        scene = Scene(self.bed, NODE)
        try:
            with scene:
                event.cause(scene)
            scene.check_health()
            self.bed.wait_balanced(_TIMEOUT_S)
            _wait_served(working)
        except (LabError, OSError) as error:
            outcome.problems.append(str(error))

    def _record_client(self, client: _Client, event: Event, address: str, outcome: Outcome) -> None:
        outcome.waits_s[client.protocol] = max(client.wait_s, outcome.waits_s.get(client.protocol, 0.0))
        if client.is_alive():
            outcome.problems.append(f"{client.name} still waits")
        if client.error is None:
            return
        is_hit = event.allowance and (event.allowance.is_for_all_nodes or address in client.addresses)
        reclaims = client.protocol in [f"NFSv{each}" for each in self.bed.storage.failover_nfs_versions]
        if is_hit and not reclaims and not isinstance(client.error, clients.BrokenPromise):
            outcome.allowed.append(f"{client.name}: {client.error}")
        else:
            outcome.problems.append(f"{client.name}: {client.error}")

    def _record_lockers(self, event: Event, outcome: Outcome) -> None:
        """NFS locks outlast even an allowed failover, if the file system can keep them."""
        with ThreadPoolExecutor() as pool:
            reports = {
                version: pool.submit(each.report, _TIMEOUT_S) for version, each in self._lockers.items()
            }
        for version, report in reports.items():
            problems = report.result().problems
            if event.allowance and version not in self.bed.storage.failover_nfs_versions:
                outcome.allowed += problems
            else:
                outcome.problems += problems

    def _new_clients(self, busy_address: str, is_over: threading.Event) -> Iterator[_Client]:
        bed = self.bed
        connect = {
            each: partial(smb.SmbConnection, each, bed.share, bed.user, PASSWORD) for each in bed.addresses
        }
        for index, address in enumerate(bed.addresses):
            other = bed.addresses[index - 1]
            rounds = clients.hold_by_smb(connect[address], connect[other], is_over)
            yield _Client("SMB", [address, other], rounds)
        for _ in range(self._further_writers):
            yield _Client("SMB", [busy_address], clients.write_by_smb(connect[busy_address], is_over))
        for version, first, second in self._mounts:
            yield _Client(
                f"NFSv{version}", [first.address], clients.take_turns_by_nfs(first, second, is_over)
            )

    def _mount(self, version: int, address: str) -> NfsMount:
        host = self._nfs.enter_context(NfsHost(self.bed.lab, patience_s=_TIMEOUT_S))
        mount = MOUNTS[version](host, address, EXPORT)
        self._nfs.callback(_unmount, mount)
        return mount


def _unmount(mount: NfsMount) -> None:
    """A client that just vanished would prolong the next grace period. But its server may be broken."""

    def unmount() -> None:
        with suppress(LabError):
            mount.unmount()

    thread = threading.Thread(target=unmount, daemon=True)
    thread.start()
    thread.join(2)


def _wait_served(working: list[_Client]) -> None:
    since_s = time.monotonic()
    wait_until(
        "each client has got an answer",
        lambda: all(each.error or each.served_s > since_s for each in working),
        timeout_s=_TIMEOUT_S,
    )
