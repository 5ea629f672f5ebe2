# SPDX-License-Identifier: GPL-3.0-or-later
"""A cluster of each daemon, to compare them."""

from __future__ import annotations

import contextlib
import signal

from ctdbpy.lab.services import PATIENT
from tests.interop.programs import in_process
from tests.interop.stand import TUNABLES
from tests.unit.daemon.conftest import Daemon, own_network, wait_until

_CONF = "[legacy]\nrealtime scheduling = false\n"


@contextlib.contextmanager
def clusters(folders, nodes, addresses=""):
    """Start a cluster of our daemons in each folder, and wait until all are healthy."""
    tunables = "".join(f"{name}={value}\n" for name, value in (TUNABLES | PATIENT).items())
    with contextlib.ExitStack() as stack:
        made = []
        for base in folders:
            base.mkdir()
            net, port = own_network()
            members = [f"{net}.{number + 1}" for number in range(nodes)]
            made.append([Daemon(base / f"n{pnn}", members, pnn, port, _CONF) for pnn in range(nodes)])
            for daemon in made[-1]:
                (daemon.base / "public_addresses").write_text(addresses)
                (daemon.base / "ctdb.tunables").write_text(tunables)
                (daemon.base / "events" / "legacy").mkdir(parents=True)
                (daemon.base / "share" / "events" / "legacy").mkdir(parents=True)
                daemon.spawn()
                stack.callback(daemon.end, signal.SIGKILL)
        for daemons in made:
            _wait_healthy(daemons)
        yield made


def _wait_healthy(daemons):
    """Wait until each node sees all nodes healthy, and the addresses are distributed."""

    def succeeds(daemon, *words):
        return in_process(words, {"CTDB_TEST_MODE": "1", "CTDB_BASE": str(daemon.base)})[0] == 0

    for daemon in daemons:
        daemon.wait_serving()
        daemon.wait_log("own flags UNHEALTHY -> OK")
    wait_until(lambda: all(succeeds(each, "nodestatus", "all") for each in daemons), "all nodes are healthy")
    assert succeeds(daemons[0], "ipreallocate")
