# SPDX-License-Identifier: GPL-3.0-or-later
"""Clients that commit transactions on the nodes of a lab, and note each commit that was acknowledged.

`python -m tests.cluster.committer NAME` is one such client. Each commit stores a new key. The client prints
the key when the commit has returned, and connects again if its daemon ends.
"""

from __future__ import annotations

import itertools
import re
import sys
import time
from pathlib import Path

from ctdbpy.client.connection import Connection
from ctdbpy.client.databases import attach
from ctdbpy.client.transactions import Transaction
from ctdbpy.errors import CtdbpyError
from ctdbpy.lab import HostProcess, wait_until
from ctdbpy.lab.services import Cluster
from ctdbpy.wire.constants import DbFlag

DATABASE = "committed.tdb"
_ROOT = Path(__file__).resolve().parents[2]
_SOCKET = Path("/run/ctdb/ctdbd.socket")
_NOTES = "/var/log/commits"
_PAUSE_S = 0.25
_LIMIT_S = 120.0


class Committers:
    """One client for each node. Its notes outlast a loss of power."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._lab = cluster.lab
        self._clients: list[HostProcess] = []

    def start(self, *hosts: str) -> None:
        for host in hosts:
            argv = [sys.executable, "-m", "tests.cluster.committer", f"{host}-{len(self._clients)}"]
            notes = self._lab.path(host, _NOTES)
            self._clients.append(self._lab.spawn(host, argv, notes, env={"PYTHONPATH": str(_ROOT)}))

    def kill(self) -> None:
        for client in self._clients:
            client.kill()

    def acknowledged(self, *hosts: str) -> set[str]:
        """The keys that the clients on these hosts, or on all, have committed."""
        notes = [self._lab.path(host, _NOTES) for host in hosts or self._lab.nodes]
        text = "".join(each.read_text() for each in notes if each.exists())
        return set(re.findall(r"^committed (\S+)\n", text, re.MULTILINE))

    def wait_for_commits(self, *hosts: str) -> None:
        """Wait for a commit on each of these hosts that begins after this call."""
        wanted = {host: len(self.acknowledged(host)) + 2 for host in hosts}
        wait_until(
            f"clients commit on {', '.join(hosts)}",
            lambda: all(len(self.acknowledged(host)) >= count for host, count in wanted.items()),
            timeout_s=_LIMIT_S,
        )

    def assert_none_lost(self, *hosts: str) -> None:
        """Each of these hosts has all acknowledged commits in its own copy."""
        wanted = self.acknowledged()
        assert wanted
        for host in hosts:
            dump = self._cluster.tool(host, "cattdb", DATABASE).stdout
            lost = wanted - set(re.findall(r'^key\(\d+\) = "([^"]*)"', dump, re.MULTILINE))
            assert not lost, f"'{host}' lacks {len(lost)} of {len(wanted)} commits: {sorted(lost)[:10]}"


def main(name: str) -> None:
    """Commit until killed."""
    keys = (f"{name}-{number}" for number in itertools.count())
    while True:
        try:
            with Connection(_SOCKET) as connection:
                database = attach(connection, DATABASE, DbFlag.PERSISTENT)
                for key in keys:
                    with Transaction(connection, database) as transaction:
                        transaction.store(key.encode(), b"value")
                    print("committed", key, flush=True)
                    time.sleep(_PAUSE_S)
        except CtdbpyError as error:
            print("failed:", error, flush=True)
            time.sleep(_PAUSE_S)


if __name__ == "__main__":
    main(sys.argv[1])
