# SPDX-License-Identifier: GPL-3.0-or-later
"""Two nodes at the main site and one behind a long line, each with Debian's smbd."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

from benchmarks.side import Node
from ctdbpy.errors import LabError
from ctdbpy.lab import Lab
from ctdbpy.lab.services import Cluster, Samba
from ctdbpy.lab.waiting import wait_until

MAIN, REMOTE = ("n0", "n1"), "n2"
ROUND_TRIP_MS, JITTER_MS, LOSS_PERCENT = 200.0, 10.0, 1.0
LOGIN = ("clara", "claras-own")
LIMIT_S = 180.0


class SiteStage:
    """A cluster that runs. `workers` has a `site_worker` for each node."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self.cluster = cluster
        self.lab = cluster.lab
        # All hosts share one kernel. Its `fcntl` locks would keep the other site out even if the daemons
        # failed to, and would outlast a cut line.
        self.samba = Samba(self.lab, options={"posix locking": "no"})
        self._stack = stack
        self.workers = {host: self.start(host, "site_worker") for host in self.lab.nodes}

    def start(self, host: str, program: str) -> Node:
        """Start a program of this folder. It ends with the stage."""
        return self._stack.enter_context(closing(Node(self.lab, host, f"benchmarks.{program}")))

    def start_samba(self) -> None:
        self.samba.configure()
        self.samba.add_user(*LOGIN)
        self.samba.start(MAIN[0])
        if self.cluster.flavour == "debian":
            # Only a recovery brings the user and smbd's first transactions to its remote node.
            self.cluster.tool(MAIN[0], "recover")
        for host in self.lab.nodes[1:]:
            self.samba.start(host)

    def smb_worker(self, host: str) -> Node:
        """The worker of a node, with a new connection to that node's smbd."""
        self.workers[host].ask("open", address=self.lab.address(host), login=LOGIN)
        return self.workers[host]

    def cut(self) -> None:
        self.lab.delay(REMOTE, ROUND_TRIP_MS, loss_percent=100)

    def mend(self) -> None:
        self.lab.delay(REMOTE, ROUND_TRIP_MS, jitter_ms=JITTER_MS, loss_percent=LOSS_PERCENT)

    def wait_whole(self) -> None:
        """Wait until all nodes are healthy, and serve in the same generation."""

        def is_whole() -> bool:
            generations = {self.generation(host) for host in self.lab.nodes}
            return len(generations) == 1 and "" not in generations

        self.cluster.wait_healthy()
        wait_until("all nodes serve", is_whole, timeout_s=LIMIT_S, pause_s=0.2)

    def generation(self, host: str) -> str:
        """The generation in which a node serves, "" during a recovery."""
        said = self.cluster.tool(host, "status", check=False).stdout
        return said.partition("Generation:")[2].split()[0] if "mode:NORMAL" in said else ""

    def count_in_logs(self, *texts: str) -> int:
        logs = [self.cluster.log(host).read_text(errors="replace") for host in self.lab.nodes]
        return sum(log.count(text) for log in logs for text in texts)

    def set_password(self, host: str, password: str) -> None:
        argv = ["smbpasswd", "-s", LOGIN[0]]
        self.lab.run(host, argv, timeout_s=LIMIT_S, input=f"{password}\n{password}\n")

    def logs_in(self, host: str, password: str) -> bool:
        login = (LOGIN[0], password)
        return bool(self.workers[host].ask("log_in", address=self.lab.address(host), login=login)["works"])

    def check_history(self, name: str, answers: list[dict[str, Any]]) -> int:
        """Check that all nodes have each acknowledged `append` once and in order. Returns their number."""
        first, *others = [worker.ask("words", name=name)["words"] for worker in self.workers.values()]
        if any(each != first for each in others):
            raise LabError(f"the nodes have different histories: {first}, {others}")
        for answer in answers:
            if [word for word in first if word in answer["took_s"]] != list(answer["took_s"]):
                raise LabError(f"acknowledged were {list(answer['took_s'])}, but the history is {first}")
        return sum(len(answer["took_s"]) for answer in answers)


def finish(worker: Node) -> dict[str, Any]:
    """End an order that repeats its work, and return its answer."""
    return worker.ask("stop")


@contextmanager
def site_stage(flavour: str, *, has_remote: bool = True, **options: Any) -> Iterator[SiteStage]:
    """Start the line and the daemons, but not smbd. options: for `Cluster`."""
    with Lab(nodes=len(MAIN) + has_remote, clients=0, disk="directory") as lab, ExitStack() as stack:
        cluster = Cluster(lab, flavour, remote=[REMOTE] if has_remote else [], **options)
        cluster.configure()
        stage = SiteStage(cluster, stack)
        if has_remote:
            stage.mend()
        try:
            for host in lab.nodes:
                cluster.start(host)
            stage.wait_whole()
            yield stage
        except Exception:
            for host in lab.nodes:
                print(f"--- {flavour} {host}:\n{cluster.log_end(host, 30)}", flush=True)
            raise
