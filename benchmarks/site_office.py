# SPDX-License-Identifier: GPL-3.0-or-later
"""The shipped NAS at a head office, and perhaps at a branch. Each site has a client host."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from ctdbpy.lab.bed import Bed
from ctdbpy.lab.clients import smb
from ctdbpy.lab.services import PASSWORD, USER

#: The public addresses of the two sites, and their client hosts.
HEAD, BRANCH = ("10.78.0.200", "10.78.0.201"), "10.78.0.202"
HEAD_CLIENT, BRANCH_CLIENT = "c0", "c1"
HEAD_NODES, BRANCH_NODE = ("n0", "n1"), "n2"
ROUND_TRIP_MS = 200.0


class Office:
    """The head office is the site berlin, and the branch is lisbon."""

    def __init__(self, bed: Bed) -> None:
        self.bed = bed
        self.lab = bed.lab
        self.has_branch = BRANCH_NODE in bed.nodes

    def stretch(self) -> None:
        """Give nodes and addresses their sites, as docs/how-to/sites.md says."""
        file = self.lab.path("n0", "/etc/ctdbpy/cluster.yaml")
        text = file.read_text()
        for node, address in zip(self.bed.nodes, self.bed.addresses, strict=True):
            site = "lisbon" if node == BRANCH_NODE else "berlin"
            for end in (f"name: {node}\n", f"{address}/24\n"):
                text = text.replace(end, f"{end}    site: {site}\n")
        file.write_text(text + "main site: berlin\n")
        self.bed.ctl("config apply --yes")

    def mend(self) -> None:
        self._link(loss_percent=0)

    def cut(self) -> None:
        self._link(loss_percent=100)

    def interrupt(self, seconds: float) -> None:
        """Cut only the nodes' WAN link, for so long."""
        self.lab.delay(BRANCH_NODE, ROUND_TRIP_MS, loss_percent=100)
        time.sleep(seconds)
        self.lab.delay(BRANCH_NODE, ROUND_TRIP_MS)

    def settle(self) -> None:
        """Wait until each node serves its address, outside a grace period."""
        self.bed.wait_balanced()
        if "nfs" in self.bed.services:
            self.bed.wait_no_grace()

    def promote_and_return(self) -> None:
        """The head office loses its power, the branch is promoted, and the role goes back."""
        for node in HEAD_NODES:
            self.lab.power_off(node)
        self.lab.wait_for(BRANCH_NODE, "ctdbctl status | grep -q site_cut_off")
        self.bed.ctl("cluster promote lisbon --yes", BRANCH_NODE)
        self.lab.wait_for(BRANCH_NODE, "grep 'served by this node' /var/log/ctdb/log.ctdb")
        for node in HEAD_NODES:
            self.bed.boot(node)
        self.bed.wait_balanced()
        self.bed.ctl("cluster promote berlin --yes")
        self.settle()

    def smb(self, address: str, user: str = USER, **options: Any) -> smb.SmbConnection:
        """A connection from the client host of the address's site."""
        with self.lab.network(BRANCH_CLIENT if address == BRANCH else HEAD_CLIENT):
            return smb.SmbConnection(address, self.bed.share, user, PASSWORD, **options)

    def _link(self, loss_percent: float) -> None:
        self.lab.delay([BRANCH_CLIENT, BRANCH_NODE], ROUND_TRIP_MS, loss_percent=loss_percent, side="public")
        self.lab.delay(BRANCH_NODE, ROUND_TRIP_MS, loss_percent=loss_percent, side="private")


@contextmanager
def office(services: Sequence[str], *, has_branch: bool = True) -> Iterator[Office]:
    """Set the NAS up with these services, and wait until it serves."""
    with Bed(len(HEAD_NODES) + has_branch, services, clients=2) as bed:
        made = Office(bed)
        if has_branch:
            made.stretch()
            made.mend()
        made.settle()
        if "smb" in services:
            bed.wait_serving()
        yield made
