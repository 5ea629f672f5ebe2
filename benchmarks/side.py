# SPDX-License-Identifier: GPL-3.0-or-later
"""One side of a comparison: a lab with three nodes, one flavour of daemon, and a worker on every node."""

from __future__ import annotations

import argparse
import json
import os
import select
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import IO, Any, Self

from ctdbpy.errors import LabError
from ctdbpy.lab import HostProcess, Lab
from ctdbpy.lab.services import Cluster

NODES = 3
ANSWER_LIMIT_S = 240.0
_ANSWER_BYTES = 1 << 20


def add_side_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of a benchmark that asks both daemons in turn."""
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3.0, help="how long each run lasts")
    parser.add_argument("--only", choices=("debian", "ctdbpy"), help="ask one daemon alone, to look at it")
    parser.add_argument("--disk", action="store_true", help="keep the hosts' files in $TMPDIR, not in memory")


def flavours(options: argparse.Namespace) -> list[str]:
    """Return the daemons that the command line asks for."""
    return [options.only] if options.only else ["debian", "ctdbpy"]


class Node:
    """The worker of one host. `tell` gives it an order, and `answer` waits for the answer."""

    def __init__(self, lab: Lab, host: str, program: str = "benchmarks.worker") -> None:
        self.host = host
        orders_read, orders_write = os.pipe()
        answers_read, answers_write = os.pipe()
        self._orders: IO[bytes] = os.fdopen(orders_write, "wb", buffering=0)
        self._answers: IO[bytes] = os.fdopen(answers_read, "rb", buffering=0)
        self._log = lab.path(host, "/var/log/worker.log")
        root = str(Path(__file__).resolve().parents[1])
        with (
            os.fdopen(orders_read, "rb") as stdin,
            os.fdopen(answers_write, "wb") as out,
            self._log.open("wb") as log,
        ):
            argv = [sys.executable, "-m", program]
            self._process: HostProcess = lab.connect(host, argv, (stdin, out, log), env={"PYTHONPATH": root})

    def tell(self, do: str, **arguments: Any) -> None:
        """Give an order."""
        self._orders.write(json.dumps({"do": do, **arguments}).encode() + b"\n")

    def answer(self) -> dict[str, Any]:
        """Return the answer to the last order. Raises LabError if the worker has ended or does not answer."""
        line = b""
        while not line.endswith(b"\n"):
            part = b""
            if select.select([self._answers], [], [], ANSWER_LIMIT_S)[0]:
                part = self._answers.read(_ANSWER_BYTES)
            if not part:
                raise LabError(
                    f"cannot have the answer of the worker on '{self.host}': it said:\n"
                    + self._log.read_text(encoding="utf-8", errors="replace")[-2000:]
                )
            line += part
        answer: dict[str, Any] = json.loads(line)
        return answer

    def ask(self, do: str, **arguments: Any) -> dict[str, Any]:
        """Give an order and wait for its answer."""
        self.tell(do, **arguments)
        return self.answer()

    def close(self) -> None:
        """End the worker."""
        self._orders.close()
        self._answers.close()
        self._process.close()


class Side:
    """A cluster of one flavour with its workers. It is up inside the `with` block.

    secure: its nodes have a cluster key, and require secure links. on_disk: see `Lab`.
    """

    def __init__(
        self,
        flavour: str,
        *,
        nodes: int = NODES,
        clients: int = 0,
        secure: bool = False,
        on_disk: bool = False,
        addresses: Sequence[str] = (),
    ) -> None:
        self.flavour = f"{flavour}, secure links" if secure else flavour
        self.lab = Lab(nodes=nodes, clients=clients, on_disk=on_disk, disk="directory")
        self.cluster = Cluster(
            self.lab,
            flavour,
            log_level="NOTICE",
            priority=True,
            secure=secure,
            public_addresses=addresses,
            tolerates_pauses=True,
        )
        self.nodes: list[Node] = []

    def __enter__(self) -> Self:
        self.lab.up()
        try:
            self.start_cluster()
        except BaseException:
            self.lab.down()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            for node in self.nodes:
                node.close()
        finally:
            self.lab.down()

    def start_cluster(self) -> None:
        """Start the daemon and the worker of every node."""
        self.cluster.configure()
        self.cluster.up()
        self.nodes = [Node(self.lab, host) for host in self.lab.nodes]

    def conditions(self) -> str:
        """Say where the lab's files are, and how the daemons' settings differ from the defaults."""
        place = str(self.lab.path(self.lab.nodes[0], "/var/lib/ctdb"))
        kind = subprocess.run(["stat", "-f", "-c", "%T", place], capture_output=True, text=True, check=True)
        return f"files on {kind.stdout.strip()}; changed from the defaults: {self.cluster.differences()}"

    def spent_ns(self) -> int:
        """Return the processor time that the daemons of all nodes have used."""
        return sum(int(answer["spent_ns"]) for answer in self.all("spent"))

    def set_tunable(self, name: str, value: int) -> None:
        """Set a tunable on every node."""
        self.all("set_tunable", name=name, value=value)

    def all(self, do: str, **arguments: Any) -> list[dict[str, Any]]:
        """Give every node the same order, all at the same time, and return the answers."""
        return self.each(do, [arguments] * len(self.nodes))

    def each(self, do: str, arguments: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Give every node its own order, all at the same time, and return the answers."""
        for node, own in zip(self.nodes, arguments, strict=True):
            node.tell(do, **own)
        return [node.answer() for node in self.nodes]
