# SPDX-License-Identifier: GPL-3.0-or-later
"""A node is drained: its addresses move first, then its clients, then it stops.

Afterwards it returns as it was.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from ctdbpy.client.connection import Connection
from ctdbpy.errors import ClientError
from ctdbpy.lab import HostProcess, Lab, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.maintenance.drain import Progress, Step, drain, resume
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control
from ctdbpy.wire.structures import SockAddr
from tests.cluster.history import problems
from tests.cluster.run import Run

ADDRESSES = [f"10.78.0.{number}" for number in range(200, 206)]
LIMIT_S = 30.0
PORT = "4445"

#: Serves a connection as smbd does: registers it, and ends when its address leaves, or when the test says so.
_PROGRAM = """
import sys
from ctdbpy.client.connection import Connection
from ctdbpy.wire.controls import Control
from ctdbpy.wire.srvids import SRVID_RELEASE_IP
from ctdbpy.wire.structures import Connection as Ends, SockAddr
address, is_stubborn = sys.argv[1], sys.argv[2] == "stubborn"
with Connection() as connection:
    connection.ask(Control.REGISTER_SRVID, srvid=SRVID_RELEASE_IP)
    connection.ask(Control.TCP_CLIENT, Ends(SockAddr("10.78.0.9", 40000), SockAddr(address, 445)))
    print("serves", flush=True)
    while is_stubborn or connection.next_message(1000).data != address.encode() + b"\\0":
        if is_stubborn:
            sys.stdin.read()
            break
"""


@dataclass(frozen=True, slots=True)
class Talk:
    """A program on a host, and the file that it prints to."""

    process: HostProcess
    log: Path


class Drained:
    """A cluster with addresses. Commands use the first node's socket."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        public = [f"{address}/24" for address in ADDRESSES]
        self.cluster = Cluster(lab, "ctdbpy", public_addresses=public, cluster_lock=False, patient=True)
        self.progress: list[Progress] = []
        self.reported_s: dict[Step, float] = {}

    def begin(self) -> None:
        self.cluster.configure()
        self.cluster.up()
        self.wait_counts([2, 2, 2])

    def wait_counts(self, wanted: list[int]) -> None:
        def counts() -> bool:
            return [len(self.cluster.hosted(host)) for host in self.lab.nodes] == wanted

        wait_until(f"nodes have {wanted} addresses", counts, timeout_s=LIMIT_S)

    def serve(self, host: str, address: str, manner: str) -> HostProcess:
        """Start a program on a host that serves a client's connection."""
        log = self.lab.path(host, f"/tmp/{manner}")
        log.unlink(missing_ok=True)
        root = str(Path(__file__).resolve().parents[2])
        read, write = os.pipe()
        with open(read, "rb") as stdin, log.open("wb") as out:
            argv = [sys.executable, "-c", _PROGRAM, address, manner]
            program = self.lab.connect(host, argv, (stdin, out, out), env={"PYTHONPATH": root})
        self.hold = open(write, "wb")  # noqa: SIM115 - closed by the test, to end the program
        wait_until("the program serves", lambda: "serves" in log.read_text(), timeout_s=LIMIT_S)
        return program

    def talk(self, host: str, *words: str) -> Talk:
        """Start a program of `talker` on a host."""
        log = self.lab.path(host, f"/tmp/{words[0]}")
        log.unlink(missing_ok=True)
        program = [sys.executable, "-m", "tests.cluster.talker", *words]
        environment = {"PYTHONPATH": str(Path(__file__).resolve().parents[2])}
        return Talk(self.lab.spawn(host, program, log, env=environment), log)

    def flags(self, pnn: int) -> NodeFlag:
        with self.cluster.connect("n0") as connection:
            return NodeFlag(connection.ask(Control.GET_NODEMAP).nodes[pnn].flags)

    def steps(self) -> list[Step]:
        return list(dict.fromkeys(each.step for each in self.progress))

    def drain(self, pnn: int, *, asked: str = "n0", **how: float | bool) -> None:
        def note(progress: Progress) -> None:
            self.progress.append(progress)
            self.reported_s[progress.step] = time.monotonic()

        self.progress.clear()
        with self.cluster.connect(asked) as connection:
            drain(connection, pnn, on_progress=note, **how)  # type: ignore[arg-type]

    def resume(self, pnn: int) -> None:
        with self.cluster.connect("n0") as connection:
            resume(connection, pnn)
        self.wait_counts([2, 2, 2])


@pytest.fixture
def drained() -> Iterator[Drained]:
    with Lab(nodes=3, clients=1) as lab:
        drained = Drained(lab)
        drained.begin()
        yield drained


@pytest.mark.parametrize(
    "asked", ["n0", pytest.param("n1", marks=pytest.mark.long)], ids=["another node", "itself"]
)
def test_a_drained_node_is_stopped_without_addresses_and_clients(drained: Drained, asked: str) -> None:
    program = drained.serve("n1", min(drained.cluster.hosted("n1")), "smbd")
    with drained.cluster.connect("n0") as connection:
        before = connection.ask(Control.STATISTICS).num_recoveries
        drained.drain(1, asked=asked)
        assert connection.ask(Control.STATISTICS).num_recoveries == before + 1
    assert program.wait(timeout_s=LIMIT_S) == 0
    assert drained.steps() == [Step.CHECKED, Step.ADDRESSES, Step.CLIENTS, Step.STOPPING, Step.DONE]
    assert drained.reported_s[Step.STOPPING] - drained.reported_s[Step.CLIENTS] >= 2, (
        "clients reconnect first"
    )
    assert [len(drained.cluster.hosted(host)) for host in drained.lab.nodes] == [3, 0, 3]
    wait_until("only stopped", lambda: drained.flags(1) == NodeFlag.STOPPED, timeout_s=LIMIT_S)
    drained.resume(1)
    assert drained.flags(1) == NodeFlag(0)
    drained.hold.close()


@pytest.mark.long
def test_records_that_only_the_drained_node_had_are_not_lost(drained: Drained) -> None:
    run = Run(drained.cluster, "kept.tdb", keys=5)
    run.start("n0", 100)
    run.wait(timeout_s=60)
    run.start("n1", 500)
    run.wait(timeout_s=60)
    drained.drain(1)
    assert list(problems(run.changes(), run.finals())) == []
    drained.resume(1)


@pytest.mark.long
def test_at_its_deadline_a_drain_gives_up_or_stops_the_node_under_its_clients(drained: Drained) -> None:
    program = drained.serve("n1", min(drained.cluster.hosted("n1")), "stubborn")
    with pytest.raises(ClientError, match=r"given up .* the connections of 10.78.0.9 to .* in service again"):
        drained.drain(1, clients_limit_s=0.3, give_up=True)
    assert drained.flags(1) == NodeFlag(0)
    drained.wait_counts([2, 2, 2])
    assert program.poll() is None
    drained.drain(1, clients_limit_s=0.3)
    wait_until("only stopped", lambda: drained.flags(1) == NodeFlag.STOPPED, timeout_s=LIMIT_S)
    drained.hold.close()
    assert program.wait(timeout_s=LIMIT_S) == 0
    drained.resume(1)


@pytest.mark.long
def test_the_last_node_that_can_serve_is_not_drained(drained: Drained) -> None:
    drained.drain(1)
    drained.drain(2)
    drained.wait_counts([6, 0, 0])
    with pytest.raises(ClientError, match="no other node is healthy"):
        drained.drain(0)
    assert drained.flags(0) == NodeFlag(0)
    with drained.cluster.connect("n0") as connection:
        resume(connection, 1)
        resume(connection, 2)
    drained.wait_counts([2, 2, 2])


@pytest.mark.long
def test_every_node_knows_why_an_address_is_where_it_is(drained: Drained) -> None:
    moved = min(drained.cluster.hosted("n1"))
    drained.drain(1)
    for host in drained.lab.nodes:
        with drained.cluster.connect(host) as connection:
            (found,) = connection.ask(Control.GET_PLACEMENTS, SockAddr(moved)).entries
            assert found.reason.text.startswith("node 1 is ")
            assert moved in drained.cluster.hosted(f"n{found.reason.pnn}")
    drained.resume(1)
    home = f"n{next(pnn for pnn in range(3) if moved not in drained.cluster.hosted(f'n{pnn}'))}"
    drained.cluster.tool("n2", "moveip", moved, home[1:])
    for host in drained.lab.nodes:
        with drained.cluster.connect(host) as connection:

            def is_told(connection: Connection = connection) -> bool:
                (found,) = connection.ask(Control.GET_PLACEMENTS, SockAddr(moved)).entries
                return found.reason.pnn == int(home[1:]) and "moved here: asked for by" in found.reason.text

            wait_until("all know who has moved it", is_told, timeout_s=LIMIT_S)


def wait_said(log: Path, word: str) -> None:
    """Wait until a program has printed a word."""
    wait_until(f"'{log.name}' says {word}", lambda: word in log.read_text(), timeout_s=LIMIT_S)


@pytest.mark.long
@pytest.mark.parametrize("how", ["address moved", "node stopped", "daemon killed"])
def test_clients_that_are_just_connecting_learn_that_their_address_moved(drained: Drained, how: str) -> None:
    """The node has accepted them, but no program has told the daemon yet.

    Without a reset they would wait for their own timeout.
    """
    cluster, address = drained.cluster, min(drained.cluster.hosted("n1"))
    server = drained.talk("n1", "serve", PORT)
    wait_said(server.log, "ready")
    client = drained.talk("c0", "connect", address, PORT)
    wait_said(client.log, "connected")
    match how:
        case "address moved":
            cluster.tool("n0", "moveip", address, "2")
        case "node stopped":
            cluster.tool("n1", "stop")
        case _:
            cluster.kill("n1")
    wait_said(client.log, "ECONNRESET")
    server.process.kill()
    match how:
        case "address moved":
            cluster.tool("n0", "moveip", address, "1")
        case "node stopped":
            cluster.tool("n1", "continue")
        case _:
            cluster.start("n1")
            cluster.wait_healthy()
    drained.wait_counts([2, 2, 2])
