# SPDX-License-Identifier: GPL-3.0-or-later
"""The question `office` of `benchmarks/sites`: what a branch costs the head office's SMB and NFS clients."""

from __future__ import annotations

import argparse
import itertools
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from statistics import mean

from benchmarks.report import Table, Target
from benchmarks.site_office import BRANCH, BRANCH_CLIENT, HEAD, HEAD_CLIENT, Office, office
from ctdbpy.errors import LabError
from ctdbpy.lab.bed import EXPORT
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.nfs import MOUNTS, NfsHost, NfsMount

OURS, ALONE = "ctdbpy", "one site"
RATIO_MAX = 1.2
#: The two clusters take turns this often, so that the machine's noise hits both.
TURN_S = 0.01
#: Records are spread over their lmasters by the file, so one file would be a draw.
FILES = 8
SMALL_FILE = bytes(4096)
#: A fault has shown its effect on the clients after this time.
FAULT_S = 25.0
WAITS = ("known s", "new s")
_PAUSE_S = 0.05
_serial = itertools.count()

Operation = Callable[[], None]


class Clients:
    """A client of each protocol at each address of the head office. `operations`: by name, one for each.

    The clients end with `stack`, and their NFS hosts with `hosts`. A grace period would wait for a lost host.
    """

    def __init__(self, site: Office, hosts: ExitStack, stack: ExitStack) -> None:
        self._site = site
        self._stack = stack
        self.operations: dict[str, list[Operation]] = {}
        for address, other in zip(HEAD, reversed(HEAD), strict=True):
            self._add_smb(address, BRANCH if site.has_branch else other)
            for version, kind in MOUNTS.items():
                host = hosts.enter_context(NfsHost(site.lab, HEAD_CLIENT))
                self._add_nfs(f"v{version}", stack.enter_context(_mounted(kind(host, address, EXPORT))))

    def mean_ms(self, name: str) -> float:
        """The mean time of an operation in one turn. A median would hide a few waits for the WAN link."""
        took_s: list[float] = []
        while sum(took_s) < TURN_S:
            for operation in self.operations[name]:
                began_s = time.monotonic()
                operation()
                took_s.append(time.monotonic() - began_s)
        return 1000 * mean(took_s)

    def _add(self, name: str, operation: Operation) -> None:
        operation()  # The first open may cross the WAN link.
        self.operations.setdefault(name, []).append(operation)

    def _add_smb(self, address: str, readers_address: str) -> None:
        client = self._stack.enter_context(closing(self._site.smb(address)))
        reader = self._stack.enter_context(closing(self._site.smb(readers_address)))
        for number in range(FILES):
            own, shared, locked = (_new_name() for _ in range(3))
            self._add("smb open", partial(_smb_open, client, own))
            _smb_open(client, shared)
            reader.call(smb.create(shared, smb.READ, smb.OPEN, leased=number % 2 == 1))
            self._add("smb beside", partial(_smb_open, client, shared))
            handle = client.call(smb.create(locked, smb.READ_AND_WRITE, smb.OPEN_IF)).handle
            self._add("smb lock", partial(_smb_lock, client, handle))
        self._add("smb file", partial(_smb_small_file, client))

    def _add_nfs(self, label: str, mount: NfsMount) -> None:
        own, locked = _new_name(), mount.open(_new_name())

        def lock() -> None:
            if not mount.lock(locked):
                raise LabError(f"cannot lock '{locked.name}': another owner has it")
            mount.unlock(locked)

        def small_file() -> None:
            file = mount.open(_new_name())
            mount.write(file, 0, SMALL_FILE)
            mount.close(file)

        self._add(f"{label} open", lambda: mount.close(mount.open(own)))
        self._add(f"{label} lock", lock)
        self._add(f"{label} file", small_file)


def ask_office(options: argparse.Namespace) -> Iterator[Table]:
    """Compare two clusters that run side by side. Each table is yielded as soon as it is complete."""
    with (
        office(["smb", "nfs"]) as stretched,
        office(["smb", "nfs"], has_branch=False) as alone,
        ExitStack() as hosts,
    ):
        sites = {OURS: stretched, ALONE: alone}
        yield _compare("office: ms at the head office", sites, hosts, options.rounds)
        stretched.promote_and_return()
        yield _compare("office: the same after a promotion and the way back", sites, hosts, options.rounds)
        title = "office: longest wait of the head office's NFS clients at a cut; one site: at a failover"
        table = Table(title, [Target(OURS, figure, 1.0, False, ALONE) for figure in WAITS])
        table.add({OURS: waits_at_cut(stretched, hosts), ALONE: _waits_at_failover(alone, hosts)})
        yield table


def waits_at_cut(site: Office, hosts: ExitStack) -> dict[str, float]:
    """The longest open and lock at the head office, when the link to a branch with locks is cut.

    known s: of clients that the nodes have recorded. new s: of those that begin at the fault.
    """
    return _longest_waits(site, hosts, BRANCH_CLIENT, BRANCH, site.cut)


def _waits_at_failover(site: Office, hosts: ExitStack) -> dict[str, float]:
    """The same, when the node of the other address loses its power."""
    victim = site.bed.host_of(HEAD[1])
    assert victim is not None, "the cluster has settled"
    return _longest_waits(site, hosts, HEAD_CLIENT, HEAD[1], partial(site.lab.power_off, victim))


def _longest_waits(
    site: Office, hosts: ExitStack, far_client: str, far_address: str, fault: Callable[[], None]
) -> dict[str, float]:
    def mounts(client: str, address: str) -> list[NfsMount]:
        return [
            kind(hosts.enter_context(NfsHost(site.lab, client)), address, EXPORT) for kind in MOUNTS.values()
        ]

    near = {figure: mounts(HEAD_CLIENT, HEAD[0]) for figure in WAITS}
    for mount in (*mounts(far_client, far_address), *near["known s"]):
        mount.lock(mount.open(_new_name()))
    time.sleep(3.0)  # The nodes record their clients.
    fault()
    with ThreadPoolExecutor() as pool:
        return dict(zip(near, pool.map(_longest_wait_s, near.values()), strict=True))


def _longest_wait_s(mounts: list[NfsMount]) -> float:
    name, longest_s, until_s = _new_name(), 0.0, time.monotonic() + FAULT_S
    while (began_s := time.monotonic()) < until_s:
        for mount in mounts:
            file = mount.open(name)
            mount.lock(file)
            mount.close(file)
        longest_s = max(longest_s, time.monotonic() - began_s)
        time.sleep(_PAUSE_S)
    for mount in mounts:
        mount.unmount()
    return longest_s


def _compare(title: str, sites: dict[str, Office], hosts: ExitStack, rounds: int) -> Table:
    with ExitStack() as stack:
        clients = [(name, Clients(site, hosts, stack)) for name, site in sites.items()]
        names = list(clients[0][1].operations)
        table = Table(title, [Target(OURS, name, RATIO_MAX, False, ALONE) for name in names])
        for _ in range(10 * rounds):
            figures: dict[str, dict[str, float]] = {column: {} for column in sites}
            for name in names:
                for column, each in clients:
                    figures[column][name] = each.mean_ms(name)
            table.add(figures)
            clients.reverse()
        return table


@contextmanager
def _mounted(mount: NfsMount) -> Iterator[NfsMount]:
    yield mount
    mount.unmount()


def _new_name() -> str:
    return f"file-{next(_serial)}"


def _smb_open(client: smb.SmbConnection, name: str) -> None:
    client.call(smb.close(client.call(smb.create(name, smb.READ, smb.OPEN_IF)).handle))


def _smb_lock(client: smb.SmbConnection, handle: bytes) -> None:
    for flags in (smb.LOCK_NOW, smb.UNLOCK):
        client.call(smb.lock(handle, 0, 1, flags))


def _smb_small_file(client: smb.SmbConnection) -> None:
    handle = client.call(smb.create(_new_name(), smb.READ_AND_WRITE, smb.OPEN_IF)).handle
    client.call(smb.write(handle, 0, SMALL_FILE))
    client.call(smb.close(handle))
