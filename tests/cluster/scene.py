# SPDX-License-Identifier: GPL-3.0-or-later
"""A running cluster as one test sees it, while other tests share its lab."""

from __future__ import annotations

import re

from ctdbpy.lab import wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.wire.constants import RecoveryMode
from ctdbpy.wire.controls import Control

LIMIT_S = 30.0
FENCES = "is lost, and may still run"


class Scene:
    """The cluster, and its log lines since the scene began."""

    timeout_s = LIMIT_S

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.lab = cluster.lab
        self._begins = {host: cluster.log(host).stat().st_size for host in cluster.hosts}

    def others(self, *hosts: str) -> list[str]:
        """All nodes but these."""
        return [host for host in self.lab.nodes if host not in hosts]

    def log(self, host: str) -> str:
        """A node's log since the scene began."""
        with self.cluster.log(host).open("rb") as file:
            file.seek(self._begins[host])
            return file.read().decode(errors="replace")

    def wait_said(self, pattern: str, *hosts: str) -> str:
        """Wait until one of these nodes has logged this. Returns the node."""

        def who() -> str | None:
            return next((host for host in hosts if re.search(pattern, self.log(host))), None)

        return wait_until(f"one of {hosts} says {pattern!r}", who, timeout_s=self.timeout_s) or ""

    def tells(self, host: str, *patterns: str) -> None:
        """Check that a node's log has lines like these, in this order."""
        lines = iter(self.log(host).splitlines())
        for pattern in patterns:
            assert any(re.search(pattern, line) for line in lines), f"'{host}' does not say {pattern!r}"

    def nobody_is_fenced(self) -> None:
        """Check that no node has logged that another one must be fenced."""
        for host in self.lab.nodes:
            assert FENCES not in self.log(host), f"'{host}' fences"

    def generation(self, host: str) -> int:
        with self.cluster.connect(host) as connection:
            return int(connection.ask(Control.GETVNNMAP).generation)

    def recovers(self, host: str) -> bool:
        with self.cluster.connect(host) as connection:
            return connection.control(Control.GET_RECMODE).status != RecoveryMode.NORMAL

    def serves(self, *hosts: str) -> None:
        """Check that each of these nodes can change a record of a database that they all have."""
        self.cluster.wait_healthy(hosts)
        for host in hosts:
            self.cluster.tool(host, "attach", "kept.tdb", "persistent")
            self.cluster.tool(host, "pstore", "kept.tdb", "who", host)
        for host in hosts:
            assert self.cluster.tool(host, "pfetch", "kept.tdb", "who").stdout == f"{hosts[-1]}\n"

    def put_right(self, host: str) -> None:
        """Give the host power and cables again, and run its daemon."""
        self.lab.mend(host)
        match self.lab.power(host):
            case "off":
                self.lab.power_on(host)
            case "frozen":
                self.lab.thaw(host)
        if not self.cluster.runs(host):
            self.cluster.start(host)
