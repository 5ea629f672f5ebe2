# SPDX-License-Identifier: GPL-3.0-or-later
"""Pacemaker as a fence device, for hosts that run both clusters.

    python -m ctdbpy.system.pacemaker wait ACTION PNN ADDRESS
    python -m ctdbpy.system.pacemaker fence ACTION PNN ADDRESS

Only one side may decide which nodes are fenced. With `wait`, Pacemaker decides: this program exits when
Pacemaker has fenced the node. With `fence`, ctdbpyd decides, and Pacemaker's fence devices carry it out;
Pacemaker's own decisions are then off (stonith-enabled=false).

ACTION is `off` or `status`, as the daemon calls fence commands. Status 0 after `off`: the node was certainly
powered off. After `status`: 2 means that Pacemaker has fenced the node since its last heartbeat, and 0 that
it has not. The daemon trusts a 2, and stops waiting for the node. So a node that is only offline gets 0.

Source: crm_mon(8), stonith_admin(8) and the XML schemas of Pacemaker 2.1.
"""

from __future__ import annotations

import os
import re
import socket
import sys
import time
import xml.etree.ElementTree as ElementTree
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from ctdbpy.client.connection import Connection
from ctdbpy.client.names import node_names
from ctdbpy.config.paths import Paths
from ctdbpy.errors import CtdbpyError, ServiceError
from ctdbpy.runtime import commands
from ctdbpy.waiting import attempts
from ctdbpy.wire.constants import NodeFlag
from ctdbpy.wire.controls import Control, decode_reply
from ctdbpy.wire.extensions import ReasonReport

COROSYNC: Final = Path("/etc/corosync/corosync.conf")
ON: Final = 0
OFF: Final = 2

_QUERY_TIMEOUT_S: Final = 10.0
#: Ample for any fence device. The daemon kills this program sooner if the node's device has a shorter
#: timeout.
_FENCE_TIMEOUT_S: Final = 600
_POLL_INTERVAL_S: Final = 0.3
#: Pacemaker rounds the time of a fence down to a second, and clocks of nodes differ. No host boots this soon.
_SKEW_S: Final = 2.0
#: These actions cut the power at least for a moment.
_POWER_ACTIONS: Final = ("off", "reboot")
_BLOCK: Final = re.compile(r"\bnode\s*\{([^{}]*)\}")
_PAIR: Final = re.compile(r"^\s*(\w+)\s*:\s*(\S+)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class FenceEvent:
    """A node that Pacemaker has fenced, and when."""

    target: str
    completed_s: float


@dataclass(frozen=True, slots=True)
class PacemakerStatus:
    """The cluster as crm_mon reports it. nodes: by name, whether a node is online.

    has_unclean_node: Pacemaker has lost a node, and has not fenced it yet.
    """

    nodes: dict[str, bool]
    is_stonith_enabled: bool
    fenced: tuple[FenceEvent, ...] = ()
    has_unclean_node: bool = False


def parse_status(text: str) -> PacemakerStatus:
    """Parse the output of `crm_mon --output-as=xml`. Raises ServiceError."""
    try:
        root = ElementTree.fromstring(text)
    except ElementTree.ParseError as error:
        raise ServiceError(f"cannot read the answer of crm_mon: {error}") from None
    status = root.find("status")
    if status is None or status.get("code") != "0":
        output = [each.text or "" for each in root.iterfind("status/errors/error")]
        reason = output[0].removeprefix("error: ") if output else "it gives no reason"
        raise ServiceError(f"cannot ask Pacemaker: {reason}")
    options = root.find("summary/cluster_options")
    return PacemakerStatus(
        {each.get("name", ""): each.get("online") == "true" for each in root.iterfind("nodes/node")},
        options is None or options.get("fencing-enabled", options.get("stonith-enabled")) != "false",
        tuple(_parse_fence_events(root.iterfind("fence_history/fence_event"))),
        any(each.get("unclean") == "true" for each in root.iterfind("nodes/node")),
    )


def query_status() -> PacemakerStatus:
    """Ask Pacemaker on this host. Raises ServiceError."""
    argv = ["crm_mon", "--one-shot", "--output-as=xml", "--fence-history=3"]
    return parse_status(commands.run(argv, timeout_s=_QUERY_TIMEOUT_S, check=False).output)


def find_node_name(cluster: PacemakerStatus, pnn: int, names: Iterable[str]) -> str:
    """The name under which Pacemaker knows a node. Raises ServiceError."""
    known = {each.lower(): each for each in cluster.nodes}
    for name in filter(None, names):
        if (found := known.get(name.lower()) or known.get(name.lower().partition(".")[0])) is not None:
            return found
    raise ServiceError(
        f"cannot find node {pnn} in Pacemaker, which has {', '.join(cluster.nodes) or 'no nodes'}: "
        "give it the same name in cluster.yaml"
    )


def was_fenced(cluster: PacemakerStatus, name: str, heard_s: float) -> bool:
    """Whether Pacemaker has fenced the node since it was last heard, and not at an earlier time."""
    return any(each.target == name and each.completed_s >= heard_s - _SKEW_S for each in cluster.fenced)


def is_fencing(cluster: PacemakerStatus, since_s: float) -> bool:
    """Whether Pacemaker is about to fence a node, or has fenced one since this time."""
    is_due = cluster.is_stonith_enabled and cluster.has_unclean_node
    return is_due or any(each.completed_s >= since_s for each in cluster.fenced)


def last_heard_s(report: ReasonReport, now_s: float) -> float | None:
    """When the daemon last heard the node of its report, by the wall clock. None if the node is not lost."""
    if report.silent_ms:
        return now_s - report.silent_ms / 1000
    # The node has never sent a heartbeat, or its daemon has ended.
    since = (each.wall_us / 1e6 for each in report.standing.entries if each.flags & NodeFlag.DISCONNECTED)
    return next(since, None)


def corosync_names(text: str, address: str) -> Iterator[str]:
    """The names of the node with this address in corosync.conf."""
    for block in _BLOCK.findall(text):
        values = dict(_PAIR.findall(block))
        if address in [value for key, value in values.items() if key.endswith("_addr")]:
            yield values.get("name", "")


def main(argv: Sequence[str]) -> int:
    """Run as a fence command."""
    try:
        mode, action, pnn, address = argv
        if mode not in ("wait", "fence") or action not in ("off", "on", "status"):
            raise ValueError
        number = int(pnn)
    except ValueError:
        sys.stderr.write("usage: ctdb_wait_for_pacemaker|ctdb_fence_with_pacemaker off|status PNN ADDRESS\n")
        return 1
    try:
        if action == "on":
            raise ServiceError(f"cannot power node {number} on: Pacemaker's stonith-action decides that")
        cluster = query_status()
        name = find_node_name(cluster, number, _possible_names(number, address))
        if cluster.is_stonith_enabled != (mode == "wait"):
            raise ServiceError(_WRONG_MODE_ERRORS[mode])
        if action == "status":
            return _power_status(cluster, name, _query_last_heard_s(number))
        if mode == "fence":
            limit = ["--timeout", str(_FENCE_TIMEOUT_S)]
            commands.run(
                ["stonith_admin", "--fence", name, *limit], timeout_s=_FENCE_TIMEOUT_S + _QUERY_TIMEOUT_S
            )
        else:
            _wait(name, number)
    except CtdbpyError as error:
        sys.stderr.write(f"{error}\n")
        return 1
    return 0


_WRONG_MODE_ERRORS: Final = {
    "wait": "cannot wait for Pacemaker: it fences no nodes (stonith-enabled=false); switch that on, or let "
    "ctdbpyd decide with ctdb_fence_with_pacemaker",
    "fence": "cannot fence with Pacemaker: it decides itself which nodes are fenced; set "
    "stonith-enabled=false, or use ctdb_wait_for_pacemaker",
}


def _power_status(cluster: PacemakerStatus, name: str, heard_s: float | None) -> int:
    if heard_s is not None and was_fenced(cluster, name, heard_s):
        return OFF
    if heard_s is None and not cluster.nodes[name]:
        raise ServiceError(f"cannot rely on Pacemaker for '{name}': Pacemaker does not run there")
    # stonith_admin exits with 0 even if there is no device.
    output = commands.run(
        ["stonith_admin", "--list", name, "--output-as=xml"], timeout_s=_QUERY_TIMEOUT_S
    ).output
    if "<item" not in output:
        raise ServiceError(f"cannot rely on Pacemaker for '{name}': it has no fence device for this node")
    return ON


def _wait(name: str, pnn: int) -> None:
    """Wait until Pacemaker has fenced the node. The daemon kills this program when it takes too long."""
    began_s = time.time()
    # The daemon is asked last, and each time: it may hear the node again, from a boot after the fence.
    for _ in attempts(_POLL_INTERVAL_S):
        if was_fenced(query_status(), name, _query_last_heard_s(pnn) or began_s):
            return


def _query_last_heard_s(pnn: int) -> float | None:
    with _connect() as connection:
        reply = connection.control(Control.GET_REASONS, pnn)
        return last_heard_s(decode_reply(Control.GET_REASONS, reply.data), time.time())


def _possible_names(pnn: int, address: str) -> Iterator[str]:
    """Names that Pacemaker may have for a node. The name service comes last, because it may hang."""
    with _connect() as connection:
        names = node_names(connection)
    yield names.get(pnn, "")
    yield from corosync_names(_read_text(COROSYNC), address)
    yield _host_name(address)


def _connect() -> Connection:
    return Connection(Paths.from_environment(os.environ).socket)


def _parse_fence_events(events: Iterable[ElementTree.Element]) -> Iterator[FenceEvent]:
    for each in events:
        completed_s = _parse_time(each.get("completed", ""))
        if (
            each.get("action") in _POWER_ACTIONS
            and each.get("status") == "success"
            and completed_s is not None
        ):
            yield FenceEvent(each.get("target", ""), completed_s)


def _parse_time(text: str) -> float | None:
    """A time such as `2026-12-22 09:47:30Z`, or with an offset such as `+01:00`. Fractions may follow."""
    try:
        found = datetime.fromisoformat(text.strip().replace(" +", "+").replace(" -", "-"))
    except ValueError:
        return None
    return (found if found.tzinfo else found.replace(tzinfo=UTC)).timestamp()


def _host_name(address: str) -> str:
    """The name of an address in /etc/hosts or the name service."""
    try:
        return socket.gethostbyaddr(address)[0]
    except OSError:
        return ""


def _read_text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
