# SPDX-License-Identifier: GPL-3.0-or-later
"""The demo's cluster: three nodes with Debian's Samba and three public addresses, and a client host."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.clients.smb_security import Kerberos
from ctdbpy.lab.demo.client import SHARE
from ctdbpy.lab.demo.programs import ClientProcess
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.services import PASSWORD, USER, Cluster, Samba
from ctdbpy.lab.stack import Stack, StackSpec
from ctdbpy.lab.waiting import wait_until

NODES: Final = 3
ADDRESSES: Final = tuple(f"10.78.0.{200 + number}" for number in range(NODES))
TIMEOUT_S: Final = 60.0
#: On the shared directory, no address may be without service for longer than this: with a fence device, and
#: without one.
FENCED_OUTAGE_MAX_S, OUTAGE_MAX_S = 2.0, 13.5
_CLIENT: Final = "ctdbpy.lab.demo.client"


class DemoCluster(ABC):
    """The cluster, and the programs that use it."""

    #: What the nodes run.
    title: str
    #: The longest acceptable client wait in a failover. None if it depends on the file system.
    wait_max_s: float | None = None
    #: The share is continuously available.
    is_continuous = False

    def __init__(self, cluster: Cluster, user: str) -> None:
        self.lab = cluster.lab
        self.cluster = cluster
        self.user = user
        self.kerberos: Kerberos | None = None
        self._programs: list[ClientProcess] = []

    @property
    def hosts(self) -> list[str]:
        """The nodes of the cluster."""
        return self.cluster.hosts

    @abstractmethod
    def start(self) -> None:
        """Start the cluster daemons, which start Samba, and wait until each node has an address."""

    @abstractmethod
    def boot(self, host: str) -> None:
        """Power a node on, and start its daemon."""

    @abstractmethod
    def share_contents(self, host: str) -> Path:
        """Return a directory with the files that this node sees in the share now."""

    def close(self) -> None:
        """Stop the client processes."""
        for program in self._programs:
            program.close()
        self._programs.clear()

    # -- programs that use the cluster ------------------------------------------------------------

    def start_client(self, name: str, *arguments: str) -> ClientProcess:
        """Start a program of the client host."""
        program = ClientProcess(self.lab, "c0", _CLIENT, ("--user", self.user, *arguments), name)
        self._programs.append(program)
        return program

    def poll_until(
        self, programs: Sequence[ClientProcess], until: Callable[[], bool], *, timeout_s: float
    ) -> None:
        """Read the programs' reports until `until` returns true. Raises `LabError` after `timeout_s`."""
        deadline_s = time.monotonic() + timeout_s
        while True:
            for program in programs:
                program.poll()
            if until():
                return
            if time.monotonic() > deadline_s:
                late = {program.name: program.lines[-1:] for program in programs}
                raise LabError(
                    f"cannot wait longer for the clients after {timeout_s:g} s: last reports: {late}"
                )
            time.sleep(0.02)

    # -- address placement ------------------------------------------------------------------------

    def holders(self, via_host: str) -> dict[str, str]:
        """Return which host has which address, as one node reports it."""
        lines = self.cluster.tool(via_host, "ip", "all", check=False).stdout.splitlines()[1:]
        pairs = [line.split()[:2] for line in lines]
        return {address: f"n{pnn}" for address, pnn in pairs if pnn != "-1"}

    def wait_balanced(self) -> None:
        """Wait until all nodes are healthy, each has an address, and all agree on the placement."""

        def is_spread() -> bool:
            views = [self.holders(host) for host in self.hosts]
            return all(view == views[0] and len(set(view.values())) == NODES for view in views)

        self.cluster.wait_healthy()
        wait_until("each node has an address", is_spread, timeout_s=TIMEOUT_S, pause_s=0.2)


class StackDemoCluster(DemoCluster):
    """The cluster on a stack: the Debian package, the chosen Samba, and the storage with its driver."""

    def __init__(self, spec: StackSpec, name: str, *, stays_up: bool, fencing: bool) -> None:
        self.is_continuous = spec.has_persistent_handles
        self._stack = Stack(
            spec,
            "ctdbpy",
            name=name,
            stays_up=stays_up,
            share=SHARE,
            continuous=self.is_continuous,
            storage_driver=True,
            fencing=fencing,
            cluster_lock=False,
            cluster_file=True,
        )
        super().__init__(self._stack.cluster, self._stack.user)
        self.title = f"{spec}; clients log in as {self._stack.user}"

    def start(self) -> None:
        self._stack.start()
        self.kerberos = Kerberos.of(self._stack)

    def boot(self, host: str) -> None:
        self._stack.boot(host)

    def share_contents(self, host: str) -> Path:
        return self._stack.copy_out(host)


class LocalDemoCluster(DemoCluster):
    """The cluster on this machine's Samba and one shared directory, run from the source tree."""

    title = "Debian's Samba, and one shared directory"

    def __init__(self, name: str | None, *, stays_up: bool, fencing: bool) -> None:
        lab = Lab(name, nodes=NODES, clients=1, stays_up=stays_up)
        # Without a cluster lock: the majority of three nodes decides.
        cluster = Cluster(
            lab,
            "ctdbpy",
            scripts=("50.samba",),
            options={"CTDB_SAMBA_SKIP_SHARE_CHECK": "no"},
            public_addresses=[f"{address}/24" for address in ADDRESSES],
            cluster_lock=False,
            cluster_file=True,
            fencing=fencing,
            priority=True,
            tolerates_pauses=True,
        )
        self.wait_max_s = FENCED_OUTAGE_MAX_S if fencing else OUTAGE_MAX_S
        super().__init__(cluster, USER)
        self._samba = Samba(lab)

    @property
    def store(self) -> Path:
        """The share's directory on the cluster file system."""
        return self.lab.path("n0", f"/cluster/{SHARE}")

    def start(self) -> None:
        self.cluster.configure()
        self._samba.configure()
        self.store.mkdir(exist_ok=True)
        self.store.chmod(0o1777)
        share = f"[{SHARE}]\n\tpath = /cluster/{SHARE}\n\tread only = no\n"
        for host in self.lab.nodes:
            with self.lab.path(host, "/etc/samba/smb.conf").open("a", encoding="ascii") as file:
                file.write(share)
        with ThreadPoolExecutor(NODES) as pool:
            list(pool.map(self.cluster.start, self.hosts))
        self.cluster.wait_healthy()
        self._samba.add_user(USER, PASSWORD)
        self.wait_balanced()

    def boot(self, host: str) -> None:
        self.lab.power_on(host)
        self.cluster.start(host)

    def share_contents(self, host: str) -> Path:
        return self.store
