# SPDX-License-Identifier: GPL-3.0-or-later
"""The questions of `benchmarks/smb`: what SMB clients get from Debian's smbd on three nodes.

Both daemons run with their default settings, and are asked in turn. So is the limit: one smbd without
clustering, which serves all of the same clients on the same cores.
"""

from __future__ import annotations

import argparse
import re
import statistics
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from types import TracebackType
from typing import Any, Self

from benchmarks import everyday
from benchmarks.questions import Column, Figures, Plan, rounds
from benchmarks.report import LIMIT, Table, Target, machine
from benchmarks.side import NODES, Node, Side, add_side_options, flavours
from ctdbpy.errors import LabError
from ctdbpy.lab.services import Samba
from ctdbpy.lab.stack import StackSpec, images
from ctdbpy.lab.stack.storage import FILE_SYSTEMS

USER, PASSWORD = "clara", "claras-own"
#: Connections to each node.
CLIENTS = 4
IDLE_SESSIONS = 200
_TORTURE = "smb2.create.bench-path-contention-shared"
_TORTURE_SAID = re.compile(r"open\[num/s=([\d,]+)[;,]avslat=([\d.]+)[^]]*\] close\[[^]]*\]\s*\n")


def torture_result(text: str) -> tuple[int, float]:
    """Read opens a second and their mean wait in seconds from what smbtorture printed."""
    said = _TORTURE_SAID.search(text)
    if said is None:
        raise LabError(f"cannot use what smbtorture said:\n{text[-2000:]}")
    return int(said[1].replace(",", "")), float(said[2])


class SmbSide(Side):
    """A cluster of one flavour with Debian's smbd on every node, and a host with SMB clients."""

    def __init__(self, flavour: str, *, on_disk: bool = False) -> None:
        super().__init__(flavour, clients=1, on_disk=on_disk)
        self.samba = Samba(self.lab)
        #: The hosts that clients connect to. Each entry gets the same number of connections.
        self.servers = list(self.lab.nodes)
        self.load: Node | None = None
        self.addresses: list[str] = []

    def __enter__(self) -> Self:
        super().__enter__()
        try:
            self.samba.configure()
            self.samba.add_user(USER, PASSWORD)
            for host in sorted(set(self.servers)):
                self.samba.start(host)
            self.addresses = [self.lab.address(host) for host in self.servers]
            self.load = Node(self.lab, self.lab.clients[0], "benchmarks.smb_load")
            self.order("prepare", address=self.addresses[0])
            self.order("connect", addresses=self.addresses, clients=CLIENTS)
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.load is not None:
            self.load.close()
        super().__exit__(kind, error, trace)

    def order(self, do: str, **arguments: Any) -> dict[str, Any]:
        """Give the client program an order that needs a login, and wait for its answer."""
        assert self.load is not None, "the side is up"
        return self.load.ask(do, login=(USER, PASSWORD), **arguments)

    def torture(self, duration_s: int) -> tuple[int, float]:
        """Have smbtorture open and close one path. Returns opens a second and their mean wait in seconds."""
        client = self.lab.clients[0]
        options = {"nprocs": CLIENTS, "timelimit": duration_s, "progress": "no"}
        settings = [f"--option=torture:{name}={value}" for name, value in options.items()]
        login = f"{USER}%{PASSWORD}"
        runs = []
        for number, address in enumerate(self.addresses):
            log = self.lab.path(client, f"/tmp/smbtorture{number}.log")
            log.unlink(missing_ok=True)
            argv = ["smbtorture", f"//{address}/share", "-U", login, *settings, _TORTURE]
            runs.append((self.lab.spawn(client, argv, log), log))
        opens, waits = 0, []
        for run, log in runs:
            run.wait(timeout_s=duration_s + 60)
            rate, wait_s = torture_result(log.read_text(encoding="utf-8", errors="replace"))
            opens += rate
            waits.append(wait_s)
        return opens, statistics.mean(waits)


class LimitSide(SmbSide):
    """The same hosts without a cluster daemon. One smbd gets the connections of all nodes."""

    def __init__(self, *, on_disk: bool = False) -> None:
        # The flavour does not matter: no daemon starts.
        super().__init__("ctdbpy", on_disk=on_disk)
        self.samba = Samba(self.lab, options={"clustering": "no"})
        self.servers = [self.lab.nodes[0]] * NODES

    def start_cluster(self) -> None:
        """Start nothing."""


def targets(metric: str, ratio: float = 1.0) -> list[Target]:
    """At least this multiple of ctdbd's rate."""
    return [Target("ctdbpy", metric, ratio)]


def ask_torture(columns: Sequence[Column], plan: Plan, title: str, ratio: float) -> Table:
    """Ask with smbtorture."""
    duration_s = max(1, round(plan.duration_s))

    def measure(column: Column) -> Figures:
        side = column.side
        assert isinstance(side, SmbSide), "all sides of these questions have smbd"
        before_ns = side.spent_ns()
        opens, wait_s = side.torture(duration_s)
        spent_ns = side.spent_ns() - before_ns
        return {
            "opens/s": opens,
            "mean ms": wait_s * 1000,
            "daemons' CPU us": spent_ns / 1000 / max(1, opens * duration_s),
        }

    return rounds(Table(title, targets("opens/s", ratio)), columns, plan, measure)


def ask_load(columns: Sequence[Column], plan: Plan, title: str, metric: str, kind: str) -> Table:
    """Ask with clients of our own, which report percentiles."""

    def measure(column: Column) -> Figures:
        side = column.side
        assert isinstance(side, SmbSide) and side.load is not None, "all sides of these questions have smbd"
        before_ns = side.spent_ns()
        answer = side.load.ask("run", kind=kind, duration_s=plan.duration_s)
        spent_ns = side.spent_ns() - before_ns
        took_ms = sorted(answer["took_ms"])
        figures = {
            metric: len(took_ms) / answer["elapsed_s"],
            "p50 ms": took_ms[len(took_ms) // 2],
            "p99 ms": took_ms[len(took_ms) * 99 // 100],
            "daemons' CPU us": spent_ns / 1000 / len(took_ms),
            "client's CPU us": answer["own_cpu_ns"] / 1000 / len(took_ms),
        }
        if kind == "list_and_change":
            figures["told/change"] = answer["notified"] / len(took_ms)
        return figures

    return rounds(Table(title, targets(metric)), columns, plan, measure)


def ask_path(columns: Sequence[Column], plan: Plan) -> Table:
    return ask_torture(columns, plan, f"(path) smbtorture {_TORTURE}", 1.1)


def ask_many(columns: Sequence[Column], plan: Plan) -> Table:
    title = "(many) open and close one of 1,000 files in a directory"
    return ask_load(columns, plan, title, "opens/s", "open_many")


def ask_create(columns: Sequence[Column], plan: Plan) -> Table:
    return ask_load(columns, plan, "(create) create and delete a file", "files/s", "create_and_delete")


def ask_lock(columns: Sequence[Column], plan: Plan) -> Table:
    title = "(lock) lock and unlock 16 bytes of a file that all clients have open"
    return ask_load(columns, plan, title, "locks/s", "lock_range")


def ask_list(columns: Sequence[Column], plan: Plan) -> Table:
    title = "(list) create and delete a file in a directory that all clients watch, and list it"
    return ask_load(columns, plan, title, "lists/s", "list_and_change")


def ask_idle(columns: Sequence[Column], plan: Plan) -> Table:
    def fill(sessions: int) -> None:
        for column in columns:
            assert isinstance(column.side, SmbSide), "all sides of these questions have smbd"
            column.side.order("idle", addresses=column.side.addresses, sessions=sessions)

    fill(IDLE_SESSIONS)
    table = ask_torture(columns, plan, f"(idle) as (path), with {IDLE_SESSIONS} idle sessions beside it", 1.0)
    fill(0)
    return table


QUESTIONS: dict[str, Callable[[Sequence[Column], Plan], Table]] = {
    "path": ask_path,
    "many": ask_many,
    "create": ask_create,
    "lock": ask_lock,
    "list": ask_list,
    "idle": ask_idle,
}


def main() -> int:
    """Measure what the command line asks for."""
    parser = argparse.ArgumentParser(prog="./dev bench smb", description=__doc__)
    rows = [*everyday.ROWS, everyday.ROUND_TRIPS]
    parser.add_argument(
        "questions",
        nargs="*",
        help=f"of {', '.join(QUESTIONS)}; or everyday, for {', '.join(rows)}; default: all",
    )
    add_side_options(parser)
    group = parser.add_argument_group("everyday")
    group.add_argument("--samba", choices=images.RELEASES, default=images.default_samba())
    group.add_argument("--fs", choices=FILE_SYSTEMS, default="shared")
    group.add_argument(
        "--delay", type=float, default=0, metavar="MS", help="RTT from the first node to the others"
    )
    group.add_argument(
        "--shared-open-ids", action="store_true", help="without 'ctdbctl share local-open-ids'"
    )
    group.add_argument("--samba-defaults", action="store_true", help="without both settings for speed")
    options = parser.parse_args()
    names = options.questions or [*QUESTIONS, "everyday"]
    if unknown := set(names) - {*QUESTIONS, *rows, "everyday"}:
        parser.error(f"unknown questions: {', '.join(sorted(unknown))}")
    print(machine(), flush=True)
    if contended := [name for name in names if name in QUESTIONS]:
        _ask_contended(contended, options)
    if rows := [row for row in rows if row in names or "everyday" in names]:
        print(spec := StackSpec(NODES, options.samba, options.fs), flush=True)
        for table in everyday.tables(
            spec,
            flavours(options),
            rows,
            rounds=options.rounds,
            delay_ms=options.delay,
            local_ids=not options.shared_open_ids,
            is_tuned=not options.samba_defaults,
        ):
            print(table.render(), flush=True)
    return 0


def _ask_contended(names: Sequence[str], options: argparse.Namespace) -> None:
    plan = Plan(options.rounds, options.seconds)
    with ExitStack() as stack:
        columns = [
            Column(name, stack.enter_context(SmbSide(name, on_disk=options.disk)))
            for name in flavours(options)
        ]
        print(f"{NODES} nodes, {CLIENTS * NODES} clients; {columns[0].side.conditions()}", flush=True)
        if not options.only:
            columns.append(Column(LIMIT, stack.enter_context(LimitSide(on_disk=options.disk))))
            print(f"{LIMIT}: one smbd with 'clustering = no' serves all clients", flush=True)
        for name in names:
            print(QUESTIONS[name](columns, plan).render(), flush=True)
