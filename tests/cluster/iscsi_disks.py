# SPDX-License-Identifier: GPL-3.0-or-later
"""The iSCSI disks of a test bed: where they are served, and initiators that use them."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any, Final

from ctdbpy.lab import wait_until
from ctdbpy.lab.bed import Bed
from tests.cluster.initiators import INITIATOR, Initiator, target_of

#: The shipped health checks need most of a minute to give a node up.
LIMIT_S: Final = 120.0
DISK_BYTES: Final = 1 << 20
_STATE: Final = "/var/lib/ctdb/scripts/lasting/iscsi"


class Disks:
    """Each address can have one target. `close` ends the initiators."""

    def __init__(self, bed: Bed) -> None:
        self.bed, self.lab = bed, bed.lab
        self._initiators: list[Initiator] = []

    def add(self, address: str, access: str = f"--initiator {INITIATOR}") -> str:
        """Add a target with one LUN. Returns the node that serves it."""
        lun = f"{target_of(address)} /cluster/disks/{address} --size {DISK_BYTES}"
        self.bed.ctl(f"lun add {lun} --address {address} {access}")
        self.bed.cluster.wait_healthy()
        return self.wait_served(address)

    def file(self, name: str) -> Path:
        return self.lab.path("n0", f"/cluster/disks/{name}")

    # -- where addresses are served ----------------------------------------------------------------

    def host_of(self, address: str, asked: str = "") -> str:
        """The node that has an address, according to the cluster."""
        host = asked or next(h for h in self.lab.nodes if self.bed.cluster.runs(h))
        for line in self.bed.cluster.tool(host, "-X", "ip").stdout.splitlines():
            _, found, pnn, *_ = line.split("|")
            if found == address:
                return f"n{pnn}"
        raise AssertionError(f"{address} is unknown")

    def post(self, host: str, address: str) -> dict[str, Any]:
        """The report of a node's keeper about an address; {} if there is no keeper."""
        code = f"import socket; s = socket.socket(1); s.settimeout(5); s.connect('{_STATE}/control')\n"
        code += "s.sendall(b'status\\n'); print(s.makefile().readline())"
        done = self.lab.run(host, [sys.executable, "-c", code], timeout_s=20, check=False)
        if done.returncode != 0 or not done.stdout.strip():
            return {}
        found: dict[str, Any] = json.loads(done.stdout).get(address, {})
        return found

    def is_served(self, host: str, address: str) -> bool:
        return self.post(host, address).get("phase") == "serving"

    def wait_served(self, address: str, *, but: str = "") -> str:
        """Wait until a node other than `but` serves an address. Returns that node."""
        found: list[str] = []

        def look() -> bool:
            found[:] = [
                host
                for host in self.lab.nodes
                if host != but and self.lab.power(host) == "on" and self.is_served(host, address)
            ]
            return len(found) == 1

        wait_until(f"{address} is served", look, timeout_s=LIMIT_S, pause_s=0.1)
        return found[0]

    def tgtds(self, host: str) -> list[int]:
        """The processes of tgtd on a node that are not dead."""
        done = self.lab.run(host, ["ps", "-eo", "pid=,stat=,comm="], timeout_s=20)
        rows = (line.split() for line in done.stdout.splitlines())
        return [int(pid) for pid, state, name in rows if name == "tgtd" and state[0] not in "ZX"]

    # -- initiators --------------------------------------------------------------------------------

    def initiator(self, address: str, name: str = INITIATOR) -> Initiator:
        """An initiator that has logged in."""
        made = Initiator(self.lab, address, name)
        self._initiators.append(made)
        word, port = made.ask("login").split()
        assert word == "in"
        # The next node of the address has to know of the connection, so that it can tickle the initiator.
        others = [host for host in self.lab.nodes if host != self.host_of(address)]
        for host in others:

            def knows(host: str = host) -> bool:
                return f":{port}" in self.bed.cluster.tool(host, "gettickles", address).stdout

            wait_until(f"{host} knows the connection", knows, timeout_s=LIMIT_S)
        return made

    def writer(self, address: str) -> Initiator:
        """An initiator that has begun to write, and goes on."""
        made = self.initiator(address)
        made.say("fill 200")
        made.hear_writes(50)
        return made

    def close(self) -> None:
        for initiator in self._initiators:
            initiator.close()
        self._initiators.clear()
