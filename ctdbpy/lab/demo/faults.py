# SPDX-License-Identifier: GPL-3.0-or-later
"""What the demo does to a working cluster: faults, and everyday actions of an administrator.

Each one begins on one host and is ended there after some seconds. `LocalStage.serve_again` repairs what
faults leave.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.errors import LabError
from ctdbpy.lab.demo import clock
from ctdbpy.lab.demo.cluster import LIMIT_S, NODES, LocalStage

#: An address that exists only between two reloads.
_EXTRA: Final = "10.78.0.210"
_HOUR_S: Final = 3600
_DEED_LIMIT_S: Final = 120.0
_FIREWALL: Final = """
add table inet reload
add chain inet reload input { type filter hook input priority 0; }
add rule inet reload input tcp dport 4379 drop
add rule inet reload input udp dport 4379 drop
"""


def _nothing(_stage: LocalStage, _host: str) -> None:
    """Do nothing: the fault ends by itself, or `LocalStage.serve_again` repairs it."""


@dataclass(frozen=True, slots=True)
class Trouble:
    """A fault or an admin action. `affects_clients`: the host's own clients may notice it."""

    begin: Callable[[LocalStage, str], None]
    end: Callable[[LocalStage, str], None] = _nothing
    hits: bool = True


def _command(stage: LocalStage, host: str, *words: str) -> None:
    stage.lab.run(host, ["ctdbctl", *words], timeout_s=_DEED_LIMIT_S)


# -- adding and removing nodes and addresses -----------------------------------------------------------


def _add_node(stage: LocalStage, host: str) -> None:
    """Let the spare machine join: add it to all nodes files, start it, and have the others read the file."""
    spare = stage.lab.nodes[NODES]
    address = stage.lab.address(spare, "private")
    for each in stage.lab.nodes:
        nodes = stage.lab.path(each, "/etc/ctdb/nodes")
        lines = nodes.read_text(encoding="ascii").splitlines()[:NODES]
        nodes.write_text("".join(f"{line}\n" for line in (*lines, address)), encoding="ascii")
    stage.cluster.start(spare)
    _command(stage, host, "node", "reload", "--yes")
    stage.cluster.wait_healthy(stage.lab.nodes)


def _remove_node(stage: LocalStage, host: str) -> None:
    spare = stage.lab.nodes[NODES]
    stage.cluster.stop(spare)
    for each in stage.lab.nodes:
        nodes = stage.lab.path(each, "/etc/ctdb/nodes")
        *kept, last = nodes.read_text(encoding="ascii").splitlines()
        nodes.write_text("".join(f"{line}\n" for line in (*kept, f"#{last}")), encoding="ascii")
    _command(stage, host, "node", "reload", "--yes")


def _add_address(stage: LocalStage, host: str) -> None:
    for each in stage.hosts:
        with stage.lab.path(each, "/etc/ctdb/public_addresses").open("a", encoding="ascii") as file:
            file.write(f"{_EXTRA}/24 pub0\n")
    _command(stage, host, "ip", "reload")
    if _EXTRA not in stage.holders(host):
        raise LabError(f"cannot find '{_EXTRA}' on any node after 'ctdbctl ip reload'")


def _remove_address(stage: LocalStage, host: str) -> None:
    for each in stage.hosts:
        path = stage.lab.path(each, "/etc/ctdb/public_addresses")
        lines = path.read_text(encoding="ascii").splitlines(keepends=True)
        path.write_text("".join(line for line in lines if _EXTRA not in line), encoding="ascii")
    _command(stage, host, "ip", "reload")


# -- one node is out of service for a while ------------------------------------------------------------


def _drain(stage: LocalStage, host: str) -> None:
    _command(stage, host, "node", "drain", "--yes", "--clients-limit", "5", "--force")


def _resume(stage: LocalStage, host: str) -> None:
    _command(stage, host, "node", "resume")


def _fill_disk(stage: LocalStage, host: str) -> None:
    fill = "head -c 1G /dev/zero >/var/lib/ctdb/filler; test -s /var/lib/ctdb/filler"
    stage.lab.run(host, ["sh", "-c", fill], timeout_s=_DEED_LIMIT_S)


def _empty_disk(stage: LocalStage, host: str) -> None:
    stage.lab.run(host, ["rm", "/var/lib/ctdb/filler"], timeout_s=LIMIT_S)


def _close_ports(stage: LocalStage, host: str) -> None:
    stage.lab.run(host, ["nft", "-f", "-"], timeout_s=LIMIT_S, input=_FIREWALL)


def _open_ports(stage: LocalStage, host: str) -> None:
    stage.lab.run(host, ["nft", "delete", "table", "inet", "reload"], timeout_s=LIMIT_S)


FAULTS: Final = {
    "power off": Trouble(lambda stage, host: stage.lab.power_off(host)),
    "unplugged": Trouble(lambda stage, host: stage.lab.cut(host, "all")),
    "private link cut": Trouble(lambda stage, host: stage.lab.cut(host, "private")),
    "frozen": Trouble(lambda stage, host: stage.lab.freeze(host)),
    "daemon killed": Trouble(lambda stage, host: stage.cluster.kill(host)),
    "smbd killed": Trouble(lambda stage, host: stage.kill_smbd(host)),
}

DEEDS: Final = {
    "a node added and removed": Trouble(_add_node, _remove_node, hits=False),
    "an address added and removed": Trouble(_add_address, _remove_address, hits=False),
    "drained and resumed": Trouble(_drain, _resume),
    "restarted": Trouble(lambda stage, host: stage.cluster.stop(host)),
    "disk full": Trouble(_fill_disk, _empty_disk),
    "firewall reloaded": Trouble(_close_ports, _open_ports),
    "clock an hour ahead": Trouble(
        lambda stage, host: clock.jump(stage.lab, host, _HOUR_S),
        lambda stage, host: clock.jump(stage.lab, host, 0),
        hits=False,
    ),
}

#: The only action that is done to all nodes, one after the other.
ROLLING_RESTART: Final = "restarted"
