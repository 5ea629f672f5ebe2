# SPDX-License-Identifier: GPL-3.0-or-later
"""The two sites of a soak: which hosts and addresses each has, and the WAN link between them."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from ctdbpy.config.yaml.text_edits import load_as_strings
from ctdbpy.lab.bed import Bed
from ctdbpy.lab.namespaces import kernel

MAIN, REMOTE = "berlin", "lisbon"
ROUND_TRIP_MS: Final = 150
#: The remote site's host for clients, and the one that watches its address. The main site has c0 and c1.
REMOTE_CLIENT, REMOTE_WATCHER = "c2", "c3"
_CLUSTER_FILE: Final = "/etc/ctdbpy/cluster.yaml"
_NEW_FILE: Final = "/tmp/cluster.yaml"
_OWN_NETWORK: Final = "/proc/thread-self/ns/net"


class Sites:
    """The last node and the last address are at the remote site. Methods raise `LabError`."""

    def __init__(self, bed: Bed) -> None:
        self._bed = bed
        *self.main_hosts, self.remote_host = bed.nodes
        *self.main_addresses, self.remote_address = bed.addresses

    def stretch(self) -> None:
        """Give a cluster that serves its sites. Source: docs/how-to/sites.md."""
        bed = self._bed
        self.set_loss(0)
        bed.ctl(f"config apply {self.write_cluster_file('n0', MAIN)} --yes")
        bed.wait_balanced()
        with bed.lab.network(REMOTE_CLIENT):
            self._remote_network = os.open(_OWN_NETWORK, os.O_RDONLY)

    def write_cluster_file(self, host: str, main_site: str) -> str:
        """Write a copy of a node's cluster file that names the sites, and return its path on that node."""
        lab = self._bed.lab
        document = load_as_strings(lab.path(host, _CLUSTER_FILE).read_text(encoding="utf-8"))
        for key in ("nodes", "addresses"):
            for entry in document[key]:
                entry["site"] = REMOTE if entry is document[key][-1] else MAIN
        document["main site"] = main_site
        text = "".join(f"{key}: {json.dumps(value)}\n" for key, value in document.items())
        lab.path(host, _NEW_FILE).write_text(text, encoding="utf-8")
        return _NEW_FILE

    def set_loss(self, percent: int) -> None:
        """Let the WAN link lose packets of both networks. 100 cuts it."""
        lab, public = self._bed.lab, [self.remote_host, REMOTE_CLIENT, REMOTE_WATCHER]
        lab.delay(self.remote_host, ROUND_TRIP_MS, loss_percent=percent, side="private")
        lab.delay(public, ROUND_TRIP_MS, loss_percent=percent, side="public")

    @contextmanager
    def remote_network(self) -> Iterator[None]:
        """As `Lab.network` for the remote site's clients, but without starting a process each time."""
        with open(_OWN_NETWORK, "rb") as before:
            kernel.enter_network(self._remote_network)
            try:
                yield
            finally:
                kernel.enter_network(before.fileno())
