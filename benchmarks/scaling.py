# SPDX-License-Identifier: GPL-3.0-or-later
"""What a cluster of more nodes costs on one machine: `benchmarks/scale`.

The part `nodes`: how long a cold start takes, what an idle node needs, and how soon after one node has lost
its power the others have recovered and its public address answers again. The part `records`: the bytes,
memory and waits of a recovery when a node leaves and joins, beside ctdbd.
"""

from __future__ import annotations

import argparse
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from benchmarks import scaling_records
from benchmarks.report import DAEMONS, Bound, Table, machine
from benchmarks.side import Node, Side
from ctdbpy.client.connection import Connection
from ctdbpy.errors import ClientError, LabError
from ctdbpy.wire.constants import NodeFlag, RecoveryMode
from ctdbpy.wire.controls import Control

SOCKET = "/run/ctdb/ctdbd.socket"
PARTS = ("nodes", "records")
LIMIT_S = 300.0
#: How often the nodes are asked. One program asks all of them, so that it costs them little.
EVERY_S = 0.02
#: Begin to measure an idle cluster after this time.
QUIET_AFTER_S = 5.0

BOUNDS = (
    # One second, and the 11 s that the default PauseTolerance adds.
    Bound("16 nodes", "recovery s", 12.0),
    *(
        Bound(f"{nodes} nodes", metric, most)
        for nodes in (3, 8, 16)
        for metric, most in (("idle %", 1.5), ("MB", 80.0))
    ),
)


class Eyes:
    """Asks the daemons of a lab what they know about the cluster."""

    def __init__(self, side: Side) -> None:
        self._side = side
        self._connections: dict[str, Connection] = {}

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()

    def forget(self, host: str) -> None:
        """Do not ask this host any more."""
        self._connections.pop(host).close()

    def look(self, host: str) -> tuple[tuple[int, ...], int] | None:
        """Return the nodes' flags and the generation, if the host's daemon is up and in normal mode."""
        try:
            if host not in self._connections:
                path = self._side.lab.path(host, SOCKET)
                self._connections[host] = Connection(path, timeout_s=LIMIT_S)
            connection = self._connections[host]
            if connection.control(Control.GET_RECMODE).status != RecoveryMode.NORMAL:
                return None
            flags = tuple(int(node.flags) for node in connection.ask(Control.GET_NODEMAP).nodes)
            return flags, int(connection.ask(Control.GETVNNMAP).generation)
        except (ClientError, OSError):
            if host in self._connections:
                self.forget(host)
            return None

    def wait(self, hosts: list[str], dead: int = 0, not_generation: int = 0) -> int:
        """Wait until these hosts report a new generation, and return it.

        They also have to report the last `dead` nodes as disconnected, and all others as healthy.
        """
        deadline_s = time.monotonic() + LIMIT_S
        for host in hosts:
            while True:
                view = self.look(host)
                if view is not None and view[1] != not_generation and _is_as_wanted(view[0], dead):
                    generation = view[1]
                    break
                if time.monotonic() > deadline_s:
                    raise LabError(f"cannot wait longer for '{host}': it says {view}")
                time.sleep(EVERY_S)
        return generation


def _is_as_wanted(flags: tuple[int, ...], dead: int) -> bool:
    alive = len(flags) - dead
    return not any(flags[:alive]) and all(each & NodeFlag.DISCONNECTED for each in flags[alive:])


def measure(flavour: str, count: int, idle_s: float) -> dict[str, float]:
    """Build a cluster, measure it, and take it down."""
    side = Side(flavour, nodes=count, clients=1, addresses=[f"10.78.0.{200 + n}/24" for n in range(count)])
    hosts = side.lab.nodes
    with side.lab, ExitStack() as stack:
        side.cluster.configure()
        eyes = Eyes(side)
        stack.callback(eyes.close)
        began_s = time.monotonic()
        with ThreadPoolExecutor(count) as pool:
            list(pool.map(side.cluster.start, hosts))
        eyes.wait(hosts)
        start_s = time.monotonic() - began_s
        workers = []
        for host in hosts:
            workers.append(Node(side.lab, host))
            stack.callback(workers[-1].close)

        def spent_ns() -> int:
            return sum(int(worker.ask("spent")["spent_ns"]) for worker in workers)

        spent_ns()
        time.sleep(QUIET_AFTER_S)
        before_ns, began_s = spent_ns(), time.monotonic()
        time.sleep(idle_s)
        idle = (spent_ns() - before_ns) / 1e9 / (time.monotonic() - began_s) / count
        memory_kib = [worker.ask("memory")["Pss"] for worker in workers]
        victim, others = hosts[-1], hosts[:-1]
        generation = eyes.wait(hosts)
        eyes.forget(victim)
        address = _address_of(side, victim)
        _wait_for_answer(side, address)
        began_s = time.monotonic()
        side.lab.power_off(victim)
        with ThreadPoolExecutor(1) as pool:
            answered = pool.submit(_wait_for_answer, side, address)
            eyes.wait(others, 1, generation)
            recovered_s = time.monotonic()
        return {
            "cold start s": start_s,
            "idle %": idle * 100,
            "MB": sum(memory_kib) / count * 1024 / 1e6,
            "recovery s": recovered_s - began_s,
            "address s": answered.result() - began_s,
        }


def _address_of(side: Side, host: str) -> str:
    """Return a public address that this host serves."""
    rows = (line.split("|") for line in side.cluster.tool(host, "-X", "ip").stdout.splitlines())
    return next(row[1] for row in rows if row[2] == host[1:])


def _wait_for_answer(side: Side, address: str) -> float:
    """Have a client ask an address every 10 ms, and return when the first answer came."""
    ping = f"until ping -nq -i 0.01 -c 1 -w 5 {address}; do :; done"
    side.lab.run(side.lab.clients[0], ["sh", "-c", ping], timeout_s=LIMIT_S)
    return time.monotonic()


def nodes_table(daemon: str, sizes: list[int], rounds: int, idle_s: float) -> Table:
    """Measure the part `nodes`."""
    table = Table(
        f"{daemon}, by number of nodes; CPU time and memory of one idle node",
        BOUNDS if daemon == "ctdbpy" else (),
    )
    for _ in range(rounds):
        table.add({f"{count} nodes": measure(daemon, count, idle_s) for count in sizes})
    return table


def main() -> int:
    """Measure what the command line asks for."""
    parser = argparse.ArgumentParser(prog="./dev bench scale", description=__doc__)
    parser.add_argument("nodes", nargs="*", type=int, help="default: 3 8 16, and for the part nodes 32")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument(
        "--idle-seconds", type=float, default=10.0, help="how long to look at an idle cluster"
    )
    parser.add_argument("--records", type=int, default=60_000, help="an open file has three")
    parser.add_argument("--daemon", choices=("ctdbpy", "debian"), help="measure only this one")
    options = parser.parse_args()
    if "records" in options.parts and min(options.nodes, default=3) < 3:
        parser.error("the part records needs at least 3 nodes; use --parts nodes")
    print(machine(), flush=True)
    if "nodes" in options.parts:
        sizes = options.nodes or [3, 8, 16, 32]
        table = nodes_table(options.daemon or "ctdbpy", sizes, options.rounds, options.idle_seconds)
        print(table.render(), flush=True)
    if "records" in options.parts:
        daemons = [options.daemon] if options.daemon else DAEMONS
        for table in scaling_records.ask(
            daemons, options.nodes or [3, 8, 16], options.records, options.rounds
        ):
            print(table.render())
    return 0
