# SPDX-License-Identifier: GPL-3.0-or-later
"""What the demo does to a working cluster: faults, and everyday actions of an administrator.

Each one begins on one host and is ended there after some seconds. `LocalDemoCluster.repair` repairs what
faults leave.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab import clock
from ctdbpy.lab.demo.cluster import NODES, TIMEOUT_S, LocalDemoCluster

#: An address that exists only between two reloads.
_EXTRA: Final = "10.78.0.210"
_HOUR_S: Final = 3600
_ACTION_TIMEOUT_S: Final = 120.0
_FIREWALL: Final = """
add table inet reload
add chain inet reload input { type filter hook input priority 0; }
add rule inet reload input tcp dport 4379 drop
add rule inet reload input udp dport 4379 drop
"""


def _nothing(_demo: LocalDemoCluster, _host: str) -> None:
    """Do nothing: the fault ends by itself, or `LocalDemoCluster.repair` repairs it."""


@dataclass(frozen=True, slots=True)
class Disruption:
    """A fault or an admin action. `affects_clients`: the host's own clients may notice it."""

    begin: Callable[[LocalDemoCluster, str], None]
    end: Callable[[LocalDemoCluster, str], None] = _nothing
    affects_clients: bool = True


def _ctdbctl(demo: LocalDemoCluster, host: str, *words: str) -> None:
    demo.lab.run(host, ["ctdbctl", *words], timeout_s=_ACTION_TIMEOUT_S)


# -- adding and removing nodes and addresses -----------------------------------------------------------


def _add_node(demo: LocalDemoCluster, host: str) -> None:
    """Let the spare machine join: add it to all nodes files, start it, and have the others read the file."""
    spare = demo.lab.nodes[NODES]
    address = demo.lab.address(spare, "private")
    for each in demo.lab.nodes:
        nodes = demo.lab.path(each, "/etc/ctdb/nodes")
        lines = nodes.read_text(encoding="ascii").splitlines()[:NODES]
        nodes.write_text("".join(f"{line}\n" for line in (*lines, address)), encoding="ascii")
    demo.cluster.start(spare)
    _ctdbctl(demo, host, "node", "reload", "--yes")
    demo.cluster.wait_healthy(demo.lab.nodes)


def _remove_node(demo: LocalDemoCluster, host: str) -> None:
    spare = demo.lab.nodes[NODES]
    demo.cluster.stop(spare)
    for each in demo.lab.nodes:
        nodes = demo.lab.path(each, "/etc/ctdb/nodes")
        *kept, last = nodes.read_text(encoding="ascii").splitlines()
        nodes.write_text("".join(f"{line}\n" for line in (*kept, f"#{last}")), encoding="ascii")
    _ctdbctl(demo, host, "node", "reload", "--yes")


def _add_address(demo: LocalDemoCluster, host: str) -> None:
    for each in demo.hosts:
        with demo.lab.path(each, "/etc/ctdb/public_addresses").open("a", encoding="ascii") as file:
            file.write(f"{_EXTRA}/24 pub0\n")
    _ctdbctl(demo, host, "ip", "reload")
    if _EXTRA not in demo.holders(host):
        raise LabError(f"cannot find '{_EXTRA}' on any node after 'ctdbctl ip reload'")


def _remove_address(demo: LocalDemoCluster, host: str) -> None:
    for each in demo.hosts:
        path = demo.lab.path(each, "/etc/ctdb/public_addresses")
        lines = path.read_text(encoding="ascii").splitlines(keepends=True)
        path.write_text("".join(line for line in lines if _EXTRA not in line), encoding="ascii")
    _ctdbctl(demo, host, "ip", "reload")


# -- one node is out of service for a while ------------------------------------------------------------


def _drain(demo: LocalDemoCluster, host: str) -> None:
    _ctdbctl(demo, host, "node", "drain", "--yes", "--clients-limit", "5", "--force")


def _resume(demo: LocalDemoCluster, host: str) -> None:
    _ctdbctl(demo, host, "node", "resume")


def _fill_disk(demo: LocalDemoCluster, host: str) -> None:
    fill = "head -c 1G /dev/zero >/var/lib/ctdb/filler; test -s /var/lib/ctdb/filler"
    demo.lab.run(host, ["sh", "-c", fill], timeout_s=_ACTION_TIMEOUT_S)


def _empty_disk(demo: LocalDemoCluster, host: str) -> None:
    demo.lab.run(host, ["rm", "/var/lib/ctdb/filler"], timeout_s=TIMEOUT_S)


def _close_ports(demo: LocalDemoCluster, host: str) -> None:
    demo.lab.run(host, ["nft", "-f", "-"], timeout_s=TIMEOUT_S, input=_FIREWALL)


def _open_ports(demo: LocalDemoCluster, host: str) -> None:
    demo.lab.run(host, ["nft", "delete", "table", "inet", "reload"], timeout_s=TIMEOUT_S)


FAULTS: Final = {
    "power off": Disruption(lambda demo, host: demo.lab.power_off(host)),
    "unplugged": Disruption(lambda demo, host: demo.lab.cut(host, "all")),
    "private link cut": Disruption(lambda demo, host: demo.lab.cut(host, "private")),
    "frozen": Disruption(lambda demo, host: demo.lab.freeze(host)),
    "daemon killed": Disruption(lambda demo, host: demo.cluster.kill(host)),
    "smbd killed": Disruption(lambda demo, host: demo.kill_smbd(host)),
}

ADMIN_ACTIONS: Final = {
    "a node added and removed": Disruption(_add_node, _remove_node, affects_clients=False),
    "an address added and removed": Disruption(_add_address, _remove_address, affects_clients=False),
    "drained and resumed": Disruption(_drain, _resume),
    "restarted": Disruption(lambda demo, host: demo.cluster.stop(host)),
    "disk full": Disruption(_fill_disk, _empty_disk),
    "firewall reloaded": Disruption(_close_ports, _open_ports),
    "clock an hour ahead": Disruption(
        lambda demo, host: clock.jump(demo.lab, host, _HOUR_S),
        lambda demo, host: clock.jump(demo.lab, host, 0),
        affects_clients=False,
    ),
}

#: The only action that is done to all nodes, one after the other.
ROLLING_RESTART: Final = "restarted"
