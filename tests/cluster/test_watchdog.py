# SPDX-License-Identifier: GPL-3.0-or-later
"""The kernel's own watchdog resets a virtual machine whose daemon hangs, and the others wait for that.

The machine is a node of a cluster with two hosts of the lab. It has Linux's `softdog`.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ctdbpy.lab import Lab, wait_until
from ctdbpy.lab.services import Cluster
from tests.cluster.guest import Guest

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

#: A guest without hardware support is slow, and so is a machine that runs other tests.
LIMIT_S = 300.0
WATCHDOG_S = 20
ADDRESS = "10.78.0.150"
_ROOT = str(Path(__file__).resolve().parents[2])
_SETTINGS = """\
settings:
  cluster: {port: 4379}
  logging: {location: file:/var/log/ctdb/log.ctdb, log level: NOTICE}
  legacy: {realtime scheduling: no}
"""


@pytest.fixture
def lab() -> Iterator[Lab]:
    with Lab(nodes=3, clients=0) as lab:
        yield lab


def test_a_machine_whose_daemon_hangs_is_reset_before_the_others_go_on(lab: Lab, timeouts) -> None:
    cluster = Cluster(lab, "ctdbpy", cluster_lock=False, members=2)
    cluster.configure()
    # The fence command always fails, so that only the watchdog can help.
    nodes = [*(lab.address(host) for host in lab.nodes[:2]), ADDRESS]
    lines = [
        "quorum: majority",
        f"tunables: {timeouts(HeartbeatLimit=80, StallLimit=15000)}",
        "nodes:",
    ]
    for number, address in enumerate(nodes):
        lines.append(f"  - number: {number}\n    address: {address}\n    fence: [command: /bin/false]")
    own = f"    settings: {{cluster: {{watchdog: /dev/watchdog, watchdog timeout: {WATCHDOG_S}}}}}"
    text = "\n".join((*lines, own)) + "\n" + _SETTINGS
    for host in lab.nodes:
        etc = lab.path(host, "/etc/ctdbpy")
        etc.mkdir(exist_ok=True)
        (etc / "cluster.yaml").write_text(text)
    for host in lab.nodes[:2]:
        cluster.start(host)
    guest = Guest(lab, "n2", ADDRESS)
    begins: dict[str, int] = {}

    def forget() -> None:
        begins.update({host: len(cluster.log(host).read_text()) for host in lab.nodes[:2]})

    def said(text: str) -> bool:
        return any(text in cluster.log(host).read_text()[begin:] for host, begin in begins.items())

    def watchdog(name: str) -> str:
        return guest.run(f"cat /sys/class/watchdog/watchdog0/{name}", timeout_s=LIMIT_S)

    def join() -> None:
        forget()
        # The lock makes a daemon wait for the end of the one before.
        daemon = f"flock -o /run/daemon {sys.executable} -m ctdbpy.daemon -i"
        guest.start(f"cd / && PYTHONPATH={_ROOT} {daemon} &>/dev/console", "daemon")
        wait_until(
            "all take part", lambda: said("lmasters [0, 1, 2]") or not guest.is_running, timeout_s=LIMIT_S
        )
        assert guest.is_running, "a host that starts is not reset"

    try:
        join()
        # A daemon that ends stops the watchdog, and one that serves has it fed.
        guest.run("kill $(cat /run/ctdb/ctdbd.pid)", timeout_s=LIMIT_S)
        wait_until("the watchdog is stopped", lambda: watchdog("state") == "inactive", timeout_s=LIMIT_S)
        join()
        assert (watchdog("state"), watchdog("timeout")) == ("active", str(WATCHDOG_S))
        guest.run(f"sleep {WATCHDOG_S + 5}", timeout_s=LIMIT_S)
        forget()
        # The daemon alone hangs. Its guard goes on, and stops feeding the watchdog.
        guest.run("kill -STOP $(cat /run/ctdb/ctdbd.pid)", timeout_s=LIMIT_S)
        wait_until("the watchdog resets it", lambda: not guest.is_running, timeout_s=LIMIT_S)
        assert not said("lmasters [0, 1]\n"), "the others wait for that"
        wait_until("the others go on", lambda: said("its watchdog has had the time"), timeout_s=LIMIT_S)
        wait_until("they recover", lambda: said("lmasters [0, 1]\n"), timeout_s=LIMIT_S)
        assert "softdog: Initiating system reboot" in guest.console()
        # This kernel lacks modules that the host has, such as that for ending connections.
        assert "Traceback" not in lab.path("n2", "/var/log/guest.log").read_text(errors="replace")
    finally:
        print(lab.path("n2", "/var/log/guest.log").read_text(errors="replace")[-3000:])
        for host in lab.nodes[:2]:
            print(f"--- {host}:\n{cluster.log(host).read_text()[-6000:]}")
        guest.close()
