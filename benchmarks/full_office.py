# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev bench office`: many connections hold many leased files, while one of three nodes leaves and joins.

Clients of the other two nodes write to an open file, and create files. The figures are their longest waits.
The daemons run one after the other, with the same smb.conf and their default tunables, and without public
addresses or event scripts. A full office needs about 12 GB of memory.
"""

from __future__ import annotations

import argparse
import itertools
import resource
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

from benchmarks.everyday import cpu_us
from benchmarks.report import DAEMONS, Table, Target, machine
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER, Cluster, Samba

STAYING, LEAVING = ("n0", "n1"), "n2"
FILES, LOGINS = 60, 400
TIMEOUT_S = 240.0
#: Vacuuming runs every 10 s, and needs two runs for a deleted record.
VACUUM_S = 20.0
DRAIN, RESUME, JOIN, LOGIN = "drain, s", "resume, s", "join, s", "login, CPU ms"
COMMANDS = {
    "debian": ("ctdb disable; ctdb stop", "ctdb continue; ctdb enable"),
    "ctdbpy": ("ctdbctl node drain --yes", "ctdbctl node resume"),
}
TARGETS = [Target("ctdbpy", each, 0.5, at_least=False) for each in (DRAIN, JOIN)]
LOGIN_TARGET = Target("ctdbpy", LOGIN, 1, at_least=False)


class Office:
    """A running cluster, and its clients. Use it in the network of the lab's client."""

    def __init__(self, lab: Lab, flavour: str, cleanup: ExitStack) -> None:
        self.lab, self._cleanup, self._names = lab, cleanup, itertools.count()
        self.cluster = Cluster(lab, flavour, tolerates_pauses=True, priority=True, secure=flavour == "ctdbpy")
        samba = Samba(lab)
        self.cluster.configure()
        samba.configure()
        self.cluster.up()
        samba.add_user(USER, PASSWORD)
        for host in lab.nodes:
            samba.start(host)

    def fill(self, clients: int) -> None:
        """All connect to the nodes that stay, as after a failover. So each round has the same records."""

        def open_files(number: int) -> None:
            connection = self._cleanup.enter_context(closing(self._connect(STAYING[number % 2])))
            folder = self._make_folder(connection)
            for each in range(FILES):
                connection.call(
                    smb.create(f"{folder}\\{each}", smb.READ_AND_WRITE, smb.CREATE_NEW, leased=True)
                )

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(open_files, range(clients)))

    def measure(self) -> dict[str, float]:
        def tool(command: str) -> Callable[[], object]:
            return lambda: self.lab.shell(LEAVING, command, timeout_s=TIMEOUT_S)

        drain, resume = map(tool, COMMANDS[self.cluster.flavour])
        found = {DRAIN: self._longest_wait_s(drain, 2), RESUME: self._longest_wait_s(resume, 3)}
        self._longest_wait_s(lambda: self.cluster.stop(LEAVING), 2)
        return found | {JOIN: self._longest_wait_s(lambda: self.cluster.start(LEAVING), 3)}

    def login_cpu_ms(self) -> float:
        """What a login costs all daemons, with the vacuuming after it, and without what they use idle."""
        time.sleep(VACUUM_S)
        began_s, before_ms = time.monotonic(), self._cpu_ms()
        for number in range(LOGINS):
            self._connect(STAYING[number % 2]).close()
        time.sleep(VACUUM_S)
        duration_s, after_ms = time.monotonic() - began_s, self._cpu_ms()
        time.sleep(duration_s)
        return (2 * after_ms - before_ms - self._cpu_ms()) / LOGINS

    def _cpu_ms(self) -> float:
        return cpu_us(self.lab)[1] / 1000

    def _longest_wait_s(self, event: Callable[[], object], nodes_after: int) -> float:
        def is_settled() -> bool:
            text = self.lab.run(STAYING[0], ["ctdb", "status"], timeout_s=TIMEOUT_S, check=False).stdout
            return text.count(" OK") == nodes_after and "NORMAL" in text and f"Size:{nodes_after}" in text

        ended = threading.Event()
        with ThreadPoolExecutor() as pool:
            jobs = [pool.submit(self._work, self._connect(host), ended) for host in STAYING]
            try:
                time.sleep(1)
                event()
                wait_until("the cluster has settled", is_settled, timeout_s=TIMEOUT_S, pause_s=1)
                time.sleep(3)  # Another recovery may follow.
            finally:
                ended.set()
        return max(each.result() for each in jobs)

    def _work(self, connection: smb.SmbConnection, ended: threading.Event) -> float:
        with closing(connection):
            folder, longest_s = self._make_folder(connection), 0.0
            handle = connection.call(smb.create(f"{folder}\\open", smb.READ_AND_WRITE, smb.CREATE_NEW)).handle
            while not ended.wait(0.05):
                began_s, name = time.monotonic(), f"{folder}\\{next(self._names)}"
                connection.call(smb.write(handle, 0, bytes(4096)))
                new = connection.call(smb.create(name, smb.READ_AND_WRITE, smb.CREATE_NEW, leased=True))
                connection.call(smb.close(new.handle))
                longest_s = max(longest_s, time.monotonic() - began_s)
        return longest_s

    def _connect(self, host: str) -> smb.SmbConnection:
        return smb.SmbConnection(
            self.lab.address(host), "share", USER, PASSWORD, timeout_s=TIMEOUT_S, connect_timeout_s=TIMEOUT_S
        )

    def _make_folder(self, connection: smb.SmbConnection) -> str:
        name = str(next(self._names))
        opened = connection.call(smb.create(name, smb.READ_ATTRIBUTES, smb.CREATE_NEW, smb.DIRECTORY))
        connection.call(smb.close(opened.handle))
        return name


def _rounds(flavour: str, clients: int, options: argparse.Namespace) -> list[dict[str, float]]:
    with Lab(disk="directory") as lab, lab.network("c0"), ExitStack() as cleanup:
        office, began_s = Office(lab, flavour, cleanup), time.monotonic()
        office.fill(clients)
        once = {"fill, s": time.monotonic() - began_s}
        if not options.no_login_cpu:
            once[LOGIN] = office.login_cpu_ms()
        rounds = []
        for _ in range(options.rounds):
            rounds.append(office.measure() | once)
            figures = "; ".join(f"{name}: {value:.2f}" for name, value in rounds[-1].items())
            print(f"{flavour}, {clients} connections: {figures}", file=sys.stderr, flush=True)
        return rounds


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="./dev bench office", description=__doc__)
    parser.add_argument(
        "clients", type=int, nargs="*", default=[150, 1500], help=f"each has {FILES} files open"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", action="append", choices=DAEMONS, help="may be repeated")
    parser.add_argument("--no-login-cpu", action="store_true", help="skip the CPU time of a login")
    options = parser.parse_args(argv)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print(machine())
    flavours = options.only or DAEMONS
    targets = TARGETS if options.no_login_cpu else [*TARGETS, LOGIN_TARGET]
    for clients in options.clients:
        title = f"{clients:,} connections with {clients * FILES:,} leased files"
        table = Table(title, targets, subject=f"{clients} connections")
        for figures in zip(*(_rounds(each, clients, options) for each in flavours), strict=True):
            table.add(dict(zip(flavours, figures, strict=True)))
        print(table.render(), flush=True)
    return 0
