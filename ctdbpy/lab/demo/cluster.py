# SPDX-License-Identifier: GPL-3.0-or-later
"""The demo's cluster: the test bed with three nodes, a share, an export and a LUN."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients.smb_security import Kerberos
from ctdbpy.lab.demo.client import SHARE
from ctdbpy.lab.demo.programs import ClientProcess
from ctdbpy.lab.stack import StackSpec
from ctdbpy.lab.stack.stack import copy_out

NODES: Final = 3
ADDRESSES: Final = tuple(f"10.78.0.{200 + number}" for number in range(NODES))
TIMEOUT_S: Final = 400.0
#: The limits of `./dev bench demo` for an SMB client's wait: with a fence device, and without one.
FENCED_OUTAGE_MAX_S, OUTAGE_MAX_S = 2.0, 13.5
_CLIENT: Final = "ctdbpy.lab.demo.client"


class DemoCluster:
    """The cluster, and the programs that use it."""

    #: What the nodes run.
    title: str
    #: The benchmark's limit for a client's wait in a failover. None if it depends on the file system.
    wait_max_s: float | None = None
    #: The share is continuously available.
    is_continuous = False

    def __init__(self, spec: StackSpec | int, name: str | None, *, stays_up: bool, fencing: bool) -> None:
        self.bed = Bed(spec, name=name, stays_up=stays_up, share=SHARE, fencing=fencing)
        self.lab = self.bed.lab
        self.cluster = self.bed.cluster
        self.user = self.bed.user
        self.kerberos: Kerberos | None = None
        self._programs: list[ClientProcess] = []

    @property
    def hosts(self) -> list[str]:
        """The nodes of the cluster."""
        return self.cluster.hosts

    def start(self, log: Callable[[str], None] = lambda _text: None) -> None:
        """Set the cluster and its services up, and wait until each node has an address."""
        self.bed.start(log)
        if self.is_continuous:
            log("making the share continuously available: ctdbctl share continuous")
            self.bed.ctl(f"share continuous {SHARE} --yes")
            self.wait_balanced()
        self.kerberos = Kerberos.of(self.bed)

    def boot(self, host: str) -> None:
        """Power a node on. It starts its daemon by itself."""
        self.bed.boot(host)

    def share_contents(self, host: str) -> Path:
        """Return a directory with the files that this node sees in the share now."""
        return copy_out(self.lab, self.bed.storage.host_with_mount(host), f"/cluster/{SHARE}")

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
        """Wait until all nodes are healthy, and each has an address."""
        self.bed.wait_balanced(TIMEOUT_S)


class StackDemoCluster(DemoCluster):
    """The cluster on a stack: the Debian package, the chosen Samba, and the storage with its driver."""

    def __init__(self, spec: StackSpec, name: str, *, stays_up: bool, fencing: bool) -> None:
        self.is_continuous = spec.has_persistent_handles
        super().__init__(spec, name, stays_up=stays_up, fencing=fencing)
        self.title = f"{spec}; clients log in as {self.user}"


class LocalDemoCluster(DemoCluster):
    """The cluster on this machine's packages and one shared directory, run from the source tree."""

    title = "Debian's Samba, NFS-Ganesha and tgt, and one shared directory"

    def __init__(self, name: str | None, *, stays_up: bool, fencing: bool) -> None:
        super().__init__(NODES, name, stays_up=stays_up, fencing=fencing)
        self.wait_max_s = FENCED_OUTAGE_MAX_S if fencing else OUTAGE_MAX_S
