# SPDX-License-Identifier: GPL-3.0-or-later
"""Faults that take one node out of service, each with its repair. Benchmarks and tests choose from them.

`partial_faults` has those in which a node goes on. The soak lets faults overlap, and so counts its own.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ctdbpy.lab.services import Cluster

_KILL_TIMEOUT_S: Final = 120.0


@dataclass(frozen=True, slots=True)
class NodeFault:
    """`begin` and `end` get the cluster and the node. Neither waits for the other nodes to notice."""

    begin: Callable[[Cluster, str], object]
    end: Callable[[Cluster, str], object]
    #: `end` starts a new daemon, so programs that were connected to the old one have to be started again.
    restarts_daemon: bool = False


def _boot(cluster: Cluster, host: str) -> None:
    cluster.lab.power_on(host)
    cluster.start(host)


def _kill_daemon(cluster: Cluster, host: str) -> None:
    cluster.lab.shell(host, f"kill -KILL {cluster.pid(host)}", timeout_s=_KILL_TIMEOUT_S)


def _replace_daemon(cluster: Cluster, host: str) -> None:
    cluster.wait_no_daemon(host, cluster.pid(host))
    cluster.start(host)


def _cable(side: str, manner: str) -> NodeFault:
    return NodeFault(
        lambda cluster, host: cluster.lab.cut(host, side, manner=manner),
        lambda cluster, host: cluster.lab.mend(host),
    )


POWER_LOSS: Final = NodeFault(lambda cluster, host: cluster.lab.power_off(host), _boot, restarts_daemon=True)
DAEMON_KILLED: Final = NodeFault(_kill_daemon, _replace_daemon, restarts_daemon=True)
PAUSED: Final = NodeFault(
    lambda cluster, host: cluster.lab.freeze(host), lambda cluster, host: cluster.lab.thaw(host)
)
UNPLUGGED: Final = _cable("all", "pulled")
PRIVATE_SILENT: Final = _cable("private", "silent")
PUBLIC_UNPLUGGED: Final = _cable("public", "pulled")
PUBLIC_SILENT: Final = _cable("public", "silent")
