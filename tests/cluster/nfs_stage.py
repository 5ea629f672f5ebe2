# SPDX-License-Identifier: GPL-3.0-or-later
"""An NFS client that shows each answer of a lock manager, and what it needs of the server."""

from __future__ import annotations

import functools
import json
import re
import socket
import subprocess
import sys
import threading
from pathlib import Path
from typing import IO, Any, Final

from ctdbpy.lab import HostProcess, Lab
from ctdbpy.lab.bed import CLIENT_NETWORK, EXPORT, Bed

ROOT: Final = Path(__file__).resolve().parents[2]
LIMIT_S: Final = 90.0
#: What release 6 needs (docs/reference/nfs.md), even in a container without CAP_SYS_RESOURCE.
_NEWER: Final = "Allow_Set_Io_Flusher_Fail = true; Enable_UDP = false;"


def add_open_export(bed: Bed) -> None:
    """Add an export for clients that work as root, and call from any port."""
    bed.ctl(f"export add {EXPORT} {CLIENT_NETWORK} --no-root-squash --no-privileged-port")
    bed.wait_balanced()


def for_this_release(configuration: str) -> str:
    """A configuration of NFS-Ganesha, with what the installed release needs."""
    block = "NFS_CORE_PARAM {"
    return configuration.replace(block, f"{block} {_NEWER}") if server_release() >= 6 else configuration


@functools.cache
def server_release() -> int:
    """The first number of the installed NFS-Ganesha's release."""
    said = subprocess.run(["ganesha.nfsd", "-v"], capture_output=True, text=True, timeout=60, check=True)
    found = re.search(r"Release = V(\d+)", said.stdout + said.stderr)
    assert found, said
    return int(found[1])


def hears_udp() -> bool:
    """Whether clients may use UDP. Debian 13's release takes one call at each port, and then no more."""
    return server_release() != 6


class NfsClient:
    """A client program on a client host. Its verbs are in `nfs_client`."""

    def __init__(self, lab: Lab, host: str, machine: str) -> None:
        self.machine = machine
        ours, theirs = socket.socketpair()
        self._complaints = lab.path(host, f"/var/log/{machine}.log")
        with open(theirs.detach(), "r+b", buffering=0) as talking, self._complaints.open("ab") as complaints:
            streams: tuple[IO[bytes], IO[bytes], IO[bytes]] = (talking, talking, complaints)
            argv = [sys.executable, "-P", "-m", "tests.cluster.nfs_client", machine]
            self._process: HostProcess = lab.connect(host, argv, streams, env={"PYTHONPATH": str(ROOT)})
        # Longer than any verb takes.
        ours.settimeout(2 * LIMIT_S)
        self._ours = ours
        self._lines = ours.makefile("r", encoding="utf-8")
        self._turn = threading.Lock()
        assert self._hear() == "ready"

    def ask(self, *words: object) -> Any:
        """Run a verb. Returns its answer."""
        with self._turn:
            self._ours.sendall(json.dumps(words).encode() + b"\n")
            return self._hear()

    def close(self) -> None:
        self._lines.close()
        self._ours.close()
        self._process.close()

    def _hear(self) -> Any:
        line = self._lines.readline()
        assert line, f"'{self.machine}' says nothing: {self._complaints.read_text()}"
        return json.loads(line)
