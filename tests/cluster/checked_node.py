# SPDX-License-Identifier: GPL-3.0-or-later
"""A node on which a test runs a service's health checks."""

from __future__ import annotations

import subprocess

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster, Samba

LIMIT_S = 90


class Node:
    """The only node of a lab, with one event script."""

    def __init__(self, lab: Lab, script: str, interval_s: int = 2, **options: str) -> None:
        self.lab, self.script = lab, script
        self.cluster = Cluster(
            lab,
            "ctdbpy",
            scripts=[script],
            options=options,
            tunables={"MonitorInterval": interval_s},
            cluster_lock=False,
            patient=True,
        )
        self.cluster.configure()
        Samba(lab).configure()

    def start(self) -> None:
        self.cluster.start("n0")
        self.cluster.wait_healthy()

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        return self.lab.run("n0", ["sh", "-c", line], timeout_s=LIMIT_S, check=False)

    def monitor(self) -> tuple[int, str]:
        done = self.run(f"CTDB_BASE=/etc/ctdb /etc/ctdb/events/legacy/{self.script}.script monitor")
        return done.returncode, done.stdout + done.stderr

    def wait_logged(self, text: str) -> None:
        wait_until(f"logged: {text}", lambda: text in self.cluster.log("n0").read_text(), timeout_s=LIMIT_S)

    def wait_listening(self, port: int, *, listens: bool) -> None:
        def is_so() -> bool:
            return bool(self.run(f"ss -Hltn sport = {port}").stdout) == listens

        wait_until(f"port {port} listens: {listens}", is_so, timeout_s=LIMIT_S, pause_s=0.2)

    def lose_the_mount(self) -> None:
        """Unmount /cluster. The local disk below has the share's directory, too."""
        line = "mkdir /tmp/kept; mount --bind /cluster /tmp/kept; umount -l /cluster; mkdir /cluster/share"
        self.lab.shell("n0", line)

    def mount_again(self) -> None:
        self.lab.shell("n0", "mount --bind /tmp/kept /cluster")
