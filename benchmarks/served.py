# SPDX-License-Identifier: GPL-3.0-or-later
"""Three nodes with Debian's smbd and public addresses, an SMB client for each address, and an ARP prober."""

from __future__ import annotations

import json
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from types import TracebackType
from typing import Self

from benchmarks.outages.writer import Record, damaged
from benchmarks.side import NODES
from benchmarks.views import Pipe
from ctdbpy.errors import LabError
from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.clients import arp_watch
from ctdbpy.lab.services import Cluster, Samba

ADDRESSES = tuple(f"10.78.0.{200 + number}" for number in range(NODES))
USER, PASSWORD = "clara", "clara's own"
# Debian's daemons need half a minute to notice a dead node, and as long to start.
LIMIT_S = 120.0
_SCRIPT = "/etc/ctdb/events/legacy/50.samba.script"
_DEBIANS = "/usr/share/ctdb/events/legacy/50.samba.script"
# Debian's scripts cannot use the real ethtool for the cables of a network namespace, and nothing starts
# services there. So these functions replace the commands, and this program starts smbd. Our scripts start it
# themselves.
_RC_LOCAL = (
    "ethtool () { grep -qs 1 /sys/class/net/$1/carrier && echo Link detected: yes; }\n"
    "service () { :; }\nnice_service () { :; }\n"
)


class Served:
    """One flavour's cluster. Inside the `with` block it serves SMB clients."""

    def __init__(self, flavour: str, *, fencing: bool = False) -> None:
        self.flavour = flavour
        self.fencing = fencing
        # The prober has its own host: from the answers, that host learns which node has an address.
        self.lab = Lab(nodes=NODES, clients=2)
        # No cluster lock: a leader that hangs or is cut off would keep it in this lab.
        self.cluster = Cluster(
            self.lab,
            flavour,
            events=True,
            scripts=("50.samba",) if flavour == "ctdbpy" else (),
            # This benchmark measures moves of addresses. benchmarks/clients measures the restart of smbd.
            options={"CTDB_SERVICE_RESTARTS": "0"},
            public_addresses=[f"{address}/24" for address in ADDRESSES],
            cluster_lock=False,
            fencing=fencing,
            priority=True,
        )
        self.samba = Samba(self.lab)
        self._writer: Pipe | None = None
        self._records: dict[str, list[Record]] = {address: [] for address in ADDRESSES}
        self._spoilt: set[tuple[str, int]] = set()

    def __enter__(self) -> Self:
        self.lab.up()
        try:
            self._begin()
        except BaseException:
            self._say_logs()
            self.lab.down()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is not None:
            self._say_logs()
        try:
            if self._writer:
                self._writer.finish()
        finally:
            self.lab.down()

    def _begin(self) -> None:
        self.cluster.configure()
        self.samba.configure()
        for host in self.lab.nodes:
            rc_local = self.lab.path(host, "/etc/ctdb/rc.local")
            rc_local.write_text(_RC_LOCAL, encoding="ascii")
            rc_local.chmod(0o755)
        with ThreadPoolExecutor(NODES) as pool:
            list(pool.map(self.cluster.start, self.lab.nodes))
        self.cluster.wait_healthy()
        self.samba.add_user(USER, PASSWORD)
        if self.flavour == "debian":
            for host in self.lab.nodes:
                self.samba.start(host)
                # Only now, when there is an smbd for the script to check.
                self.lab.path(host, _SCRIPT).symlink_to(_DEBIANS)
        self.wait_spread()
        argv = ["-m", "benchmarks.outages.writer", "share", USER, PASSWORD]
        argv += [f"{address}@{address}@busy" for address in ADDRESSES]
        self._writer = Pipe(self.lab, "c0", argv, "writer.log")
        threading.Thread(target=self._read, args=[self._writer], daemon=True).start()
        self._arp = arp_watch.Watch(self.lab, "c1", ADDRESSES)

    # -- questions --------------------------------------------------------------------------------

    def where(self, asked: str) -> dict[str, str]:
        """Return which host has which address, as one node reports it."""
        said = self.cluster.tool(asked, "ip", "all", check=False).stdout.splitlines()[1:]
        pairs = [line.split()[:2] for line in said]
        return {address: f"n{pnn}" for address, pnn in pairs if pnn != "-1"}

    def wait_spread(self) -> None:
        """Wait until all nodes are healthy, each has an address of its own, and all of them report that."""
        self.cluster.wait_healthy()

        def is_spread() -> bool:
            views = [self.where(host) for host in self.lab.nodes]
            return all(view == views[0] and len(set(view.values())) == NODES for view in views)

        wait_until("each node has an address", is_spread, timeout_s=LIMIT_S, pause_s=0.2)

    def wait_moved(self, address: str, away_from: str) -> None:
        """Wait until all other nodes report that another one has the address."""
        others = [host for host in self.lab.nodes if host != away_from]

        def is_elsewhere() -> bool:
            return all(self.where(host).get(address, away_from) != away_from for host in others)

        wait_until(f"'{address}' is not on '{away_from}'", is_elsewhere, timeout_s=LIMIT_S, pause_s=0.1)

    def wait_writing(self, since_ns: int, *, for_ns: int = 0) -> None:
        """Wait until every client is writing, and has done so at least `for_ns` after `since_ns`."""

        def all_write() -> bool:
            if self._writer and self._writer.has_ended:
                raise LabError(f"cannot go on without the clients: {self._writer.log.read_text()[-800:]}")
            after_s = max((since_ns + for_ns) / 1e9, time.monotonic() - 0.5)
            return all(each and each[-1].ended_s > after_s for each in self._records.values())

        wait_until("all clients write", all_write, timeout_s=LIMIT_S, pause_s=0.1)

    def longest(self, address: str, since_ns: int, until_ns: int) -> tuple[float, list[str]]:
        """Return the longest time in seconds that a client could not write, and its errors meanwhile."""
        return max(
            (each.wait_s, each.errors)
            for each in self._records[address]
            if each.ended_s > since_ns / 1e9 and each.began_s < until_ns / 1e9
        )

    def double_s(self) -> float:
        """Return the longest time for which two hosts answered for one address, since the last call."""
        if not (answers := self._arp.new_answers()):
            raise LabError("cannot tell whether two hosts have answered: the ARP watch has heard nothing")
        return max(arp_watch.longest_double_s(answers, each) for each in ADDRESSES)

    def spoilt(self) -> tuple[int, int]:
        """Return how many acknowledged blocks were spoilt since the last call: (late, lost).

        Late means that an earlier attempt to write the same block has overwritten it.
        """
        counts = {True: 0, False: 0}
        for address in ADDRESSES:
            # Copy the records first. Otherwise a block that is written meanwhile would look lost.
            records = list(self._records[address])
            data = self.lab.path("n0", f"/cluster/share/{address}").read_bytes()
            for number, is_late in damaged(records, data):
                if (address, number) not in self._spoilt:
                    self._spoilt.add((address, number))
                    counts[is_late] += 1
        return counts[True], counts[False]

    def serve_again(self, host: str) -> None:
        """Have smbd running on a node after its daemon was started."""
        if self.flavour == "debian":
            wait_until(
                f"the daemon of '{host}' runs",
                lambda: self.cluster.tool(host, "runstate", "RUNNING", check=False).returncode == 0,
                timeout_s=LIMIT_S,
            )
            self.start_smbd(host)

    def start_smbd(self, host: str) -> None:
        """Start smbd on a node, in place of one that has lost its daemon, if there is one."""
        self.lab.run(host, ["pkill", "-KILL", "-x", "smbd"], timeout_s=LIMIT_S, check=False)
        self.lab.run(host, ["rm", "-f", "/run/samba/smbd.pid"], timeout_s=LIMIT_S)
        self.samba.start(host)

    def _read(self, writer: Pipe) -> None:
        with closing(writer):
            while not writer.has_ended:
                for line in writer.read():
                    record = Record(**json.loads(line))
                    self._records[record.file].append(record)

    def keep_logs(self, folder: Path, name: str) -> None:
        """Copy the daemons' logs."""
        folder.mkdir(parents=True, exist_ok=True)
        for host in self.lab.nodes:
            mark = "-fencing" if self.fencing else ""
            shutil.copy(self.cluster.log(host), folder / f"{self.flavour}{mark}-{name}-{host}.log")

    def _say_logs(self) -> None:
        for host in self.lab.nodes:
            print(f"--- {self.flavour} {host}:\n{self.cluster.log_end(host, 40)}", flush=True)
            print(self.samba.log_end(host), flush=True)
