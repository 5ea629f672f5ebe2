# SPDX-License-Identifier: GPL-3.0-or-later
"""`./dev bench smb everyday`: small files, listings and logins, as a share of one plain smbd's rate.

Each side is a stack with public addresses, but without health checks. Both daemons have the same smb.conf,
by default with the settings that `config check` proposes. Only ctdbpyd's share writes through, as its managed
shares do. The plain smbd has Samba's defaults.
"""

from __future__ import annotations

import itertools
import os
import select
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import replace

from benchmarks.report import LIMIT, Bound, Table, Target
from benchmarks.small_files import SMALL_FILE_BYTES, SMALL_FILES, SMBCLIENTS, copy_small_files
from ctdbpy.errors import LabError
from ctdbpy.lab import Lab
from ctdbpy.lab.clients import smb
from ctdbpy.lab.clients.smb import Request, SmbConnection, SmbResponse
from ctdbpy.lab.services import PASSWORD, USER, Samba
from ctdbpy.lab.stack import Stack, StackSpec
from ctdbpy.servers.smb.smb_conf import CLUSTERED_OPEN_IDS, SEARCH_ASKS, SYNCED_WRITES

#: smbd finds this user's group in its cache, as it does with all groups in a domain.
MAPPED_USER = "dora"
LISTED_FILES = 10_000
LOGINS = 90
RTT_MS = 10

Job = Generator[Request, SmbResponse, None]
_serial = itertools.count()


class PlainSmbd(Stack):
    """One smbd without clustering, on the same kind of file system."""

    def start(self) -> None:
        (host,) = self.lab.nodes
        self.storage.create()
        self.storage.mount(host)
        samba = Samba(self.lab, options={"clustering": "no", "log level": "0"})
        samba.configure()
        samba.add_user(USER, PASSWORD)
        samba.start(host)
        self.addresses = [self.lab.address(host)]


class Server:
    """A running stack, and the work of its clients. Each method for work returns how many pieces it did."""

    def __init__(self, stack: Stack, nodes: int) -> None:
        self.lab, first = stack.lab, stack.lab.nodes[0]
        held = stack.holders() if len(stack.addresses) > 1 else {first: stack.addresses}
        places = list(itertools.islice(itertools.cycle(held.items()), nodes))
        self.addresses = [addresses[0] for _host, addresses in places]
        self._listed = ""
        for host in self.lab.nodes:
            self.lab.shell(host, f"useradd --uid 3000 {MAPPED_USER}")
        self.lab.shell(
            first,
            f"printf '%s\\n' '{PASSWORD}' '{PASSWORD}' | pdbedit --create -t --user {MAPPED_USER}; "
            f"net groupmap add unixgroup={MAPPED_USER} ntgroup=staff type=domain; chmod 777 /cluster/share",
        )
        for number, (host, _addresses) in enumerate(places):
            own = f"/cluster/share/own{number}"
            self.lab.shell(host, f"mkdir -m 777 {own}")
            if stack.spec.fs == "shared":
                # The shared directory interleaves the inode numbers of all nodes. CephFS gives each its runs.
                self.lab.shell(host, f"mount -t tmpfs -o mode=777 own{number} {own}")

    def connect(self, number: int) -> SmbConnection:
        with self.lab.network(self.lab.clients[0]):
            return SmbConnection(self.addresses[number], "share", MAPPED_USER, PASSWORD)

    def small_files(self) -> int:
        folders = [(address, f"d{next(_serial)}") for address in self.addresses * SMBCLIENTS]
        return copy_small_files(self.lab, folders, f"{USER}%{PASSWORD}")

    def small_files_in_runs(self) -> int:
        places = [*enumerate(self.addresses)] * SMBCLIENTS
        folders = [(address, f"own{number}/d{next(_serial)}") for number, address in places]
        return copy_small_files(self.lab, folders, f"{MAPPED_USER}%{PASSWORD}")

    def light_clients(self, nodes: Sequence[int] = (), *, leased: bool = True) -> int:
        nodes = nodes or [*range(len(self.addresses))] * SMBCLIENTS
        with ExitStack() as stack:
            _run(
                {
                    stack.enter_context(closing(self.connect(number))): _use_files(
                        f"own{number}\\d{next(_serial)}", leased=leased
                    )
                    for number in nodes
                }
            )
        return len(nodes) * SMALL_FILES

    def fill(self) -> None:
        """Make the directory for `listing`, with files that no smbd has seen."""
        self._listed = f"list{next(_serial)}"
        script = f"mkdir /cluster/share/{self._listed}; cd /cluster/share/{self._listed}"
        self.lab.shell(
            self.lab.nodes[0], f"{script}; seq -f file%g {LISTED_FILES} | xargs touch", timeout_s=900
        )

    def listing(self) -> int:
        found = 0
        with closing(self.connect(0)) as connection:
            handle = connection.call(smb.create(self._listed, smb.READ, smb.OPEN, smb.DIRECTORY)).handle
            with suppress(smb.SmbError):
                for number in itertools.count():
                    entries = connection.call(smb.list_directory(handle, first=not number))
                    found += entries.body.count("file".encode("utf-16-le"))
        if found != LISTED_FILES:
            raise LabError(f"cannot use a listing: it has {found} of {LISTED_FILES} files")
        return found

    def logins(self) -> int:
        def log_in(number: int) -> None:
            with self.lab.network(self.lab.clients[0]):
                SmbConnection(self.addresses[number % len(self.addresses)], "share", USER, PASSWORD).close()

        with ThreadPoolExecutor(len(self.addresses)) as pool:
            return len(list(pool.map(log_in, range(LOGINS))))

    def round_trips(self, *, leased: bool) -> float:
        """How often a client waits for another node, for each file: the time that a delay adds, in RTTs."""
        took_s = []
        for rtt_ms in (RTT_MS, 0):
            self.lab.delay(self.lab.nodes[0], rtt_ms)
            began_s = time.monotonic()
            files = self.light_clients([0], leased=leased)
            took_s.append(time.monotonic() - began_s)
        return (took_s[0] - took_s[1]) * 1000 / RTT_MS / files


def cpu_us(lab: Lab) -> tuple[float, float]:
    """The CPU time so far of smbd and of the cluster daemons, with their ended children."""
    ticks = {"smbd": 0, "ctdb": 0}
    for host in lab.nodes:
        # These have the name of the interpreter.
        ours = lab.shell(host, r"pgrep -f ' ctdbpy\.(daemon|store)' || true").split()
        for line in lab.shell(host, "cat /proc/[0-9]*/stat 2>/dev/null || true").splitlines():
            name, _, fields = line.partition("(")[2].rpartition(")")
            if (kind := "ctdb" if line.split()[0] in ours else name[:4]) in ticks:
                ticks[kind] += sum(map(int, fields.split()[11:15]))
    tick_us = 1e6 / os.sysconf("SC_CLK_TCK")
    return ticks["smbd"] * tick_us, ticks["ctdb"] * tick_us


def _use_files(folder: str, *, leased: bool) -> Job:
    """Put, get and delete files, with no more requests than that needs."""
    yield smb.close((yield smb.create(folder, smb.READ_ATTRIBUTES, smb.CREATE_NEW, smb.DIRECTORY)).handle)
    names = [f"{folder}\\{number}" for number in range(SMALL_FILES)]
    for name in names:
        opened = yield smb.create(name, smb.READ_AND_WRITE, smb.CREATE_NEW, leased=leased)
        if opened.is_leased != leased:
            raise LabError("cannot measure with leases: smbd grants none")
        yield smb.write(opened.handle, 0, bytes(SMALL_FILE_BYTES))
        yield smb.close(opened.handle)
    for name in names:
        opened = yield smb.create(name, smb.READ, smb.OPEN, leased=leased)
        yield smb.read(opened.handle, 0, SMALL_FILE_BYTES)
        yield smb.close(opened.handle)
    for name in names:
        yield smb.close((yield smb.create(name, smb.DELETE, smb.OPEN, smb.DELETE_ON_CLOSE)).handle)


def _run(jobs: dict[SmbConnection, Job]) -> None:
    """Do the job of each connection, side by side."""
    for connection, job in jobs.items():
        connection.send(next(job))
    while jobs:
        if not (ready := select.select(list(jobs), [], [], smb.RESPONSE_TIMEOUT_S)[0]):
            raise LabError("cannot go on: the SMB server does not answer")
        for connection in ready:
            for answer in list(connection.receive()):
                if answer.status != smb.OK:
                    raise LabError(f"the SMB server refused a request: status {answer.status:#x}")
                try:
                    connection.send(jobs[connection].send(answer))
                except StopIteration:
                    del jobs[connection]


#: By name: the title, the work, and the wanted share of the plain smbd's rate.
ROWS: dict[str, tuple[str, Callable[[Server], int], float]] = {
    "small": ("small files, local users", Server.small_files, 0.8),
    "runs": ("small files, mapped groups, inode numbers in runs", Server.small_files_in_runs, 0.9),
    "leases": ("the same by light clients with leases", Server.light_clients, 0.7),
    "listing": (f"listing {LISTED_FILES:,} files", Server.listing, 1.0),
    "logins": ("logins", Server.logins, 0.9),
}
ROUND_TRIPS = "round-trips"


def _measure(server: Server, work: Callable[[Server], int]) -> dict[str, float]:
    if work is Server.listing:
        server.fill()
    before_us, began_s = cpu_us(server.lab), time.monotonic()
    count = work(server)
    rate = count / (time.monotonic() - began_s)
    smbd_us, daemons_us = (
        (after - before) / count for after, before in zip(cpu_us(server.lab), before_us, strict=True)
    )
    return {"per s": rate, "smbd's CPU us": smbd_us, "daemons' CPU us": daemons_us}


def tables(
    spec: StackSpec,
    flavours: Sequence[str],
    rows: Sequence[str],
    *,
    rounds: int,
    delay_ms: float,
    local_ids: bool,
    is_tuned: bool = True,
) -> Iterator[Table]:
    """Start the sides, and measure these of ROWS and ROUND_TRIPS. delay_ms: see `--delay`."""
    tuned = {SEARCH_ASKS: "no", CLUSTERED_OPEN_IDS: "no" if local_ids else "yes"}
    stacks: dict[str, Stack] = {}
    for name in flavours:
        options = dict(tuned) if is_tuned else {}
        if name == "ctdbpy":
            options |= SYNCED_WRITES
        stacks[name] = Stack(spec, name, smb_options=options, disk="directory", can_stall=False)
    # It starts no daemon, so any image that is there already will do.
    stacks[LIMIT] = PlainSmbd(replace(spec, nodes=1), flavours[0], disk="directory", can_stall=False)
    with ExitStack() as running:
        servers = {name: Server(running.enter_context(each), spec.nodes) for name, each in stacks.items()}
        for stack in (stacks[name] for name in flavours):
            # All sides share the CPUs, so the health checks of one would slow the others down.
            for host in stack.lab.nodes:
                stack.cluster.tool(host, "setvar", "MonitorInterval", "86400")
            if delay_ms:
                stack.lab.delay(stack.lab.nodes[0], delay_ms)
        for row in (each for each in ROWS if each in rows):
            title, work, wanted = ROWS[row]
            table = Table(title, [Target("ctdbpy", "per s", wanted, reference=LIMIT)], subject=row)
            for number in range(rounds):
                names = [*servers] * 2
                turn = names[number % len(servers) :][: len(servers)]
                figures = {name: _measure(servers[name], work) for name in turn}
                table.add({name: figures[name] for name in servers})
            yield table
        if ROUND_TRIPS in rows:
            metrics = {"no leases": False, "leases": True}
            title = "round trips for a file that no other node uses, with inode numbers in runs"
            table = Table(title, [Bound("ctdbpy", metric, 0.2) for metric in metrics])
            table.add(
                {
                    name: {metric: servers[name].round_trips(leased=each) for metric, each in metrics.items()}
                    for name in flavours
                }
            )
            yield table
