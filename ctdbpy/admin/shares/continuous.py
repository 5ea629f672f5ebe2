# SPDX-License-Identifier: GPL-3.0-or-later
"""Makes an SMB share continuously available on all nodes. All functions raise ClientError."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

from ctdbpy.admin.ssh import LOCAL, query_ctdbctl
from ctdbpy.client.nodes import Cluster
from ctdbpy.errors import ClientError
from ctdbpy.programs import run_program
from ctdbpy.services.runtime.event_scripts import event_paths
from ctdbpy.wire.constants import NodeFlag

_TIMEOUT_S: Final = 180.0


def active_hosts(cluster: Cluster, *, this_node: bool) -> dict[int, str]:
    """The addresses of all nodes, or only of this one, by pnn. Fails if one of them is inactive."""
    own = cluster.connection.pnn
    nodes = [node for node in cluster.nodes() if node.pnn == own or not this_node]
    for node in nodes:
        if node.flags & NodeFlag.INACTIVE and not node.flags & NodeFlag.DELETED:
            raise ClientError(f"cannot change the share: node {node.pnn} is out of service; see --this-node")
    return {
        node.pnn: LOCAL if node.pnn == own else node.address.host
        for node in nodes
        if not node.flags & NodeFlag.DELETED
    }


def supported_handles(hosts: dict[int, str], name: str, progress: Callable[[str], None]) -> str:
    """The kind of handles that Samba can grant on this share: "persistent" or "durable"."""
    kinds = _run_on_hosts(progress, hosts, _step_args("try", name))
    if len(kinds) > 1:
        raise ClientError(
            f"cannot change {name!r}: only some nodes have Samba 4.25; upgrade the others first"
        )
    return str(kinds.pop())


def enable_handles(hosts: dict[int, str], name: str, kind: str, progress: Callable[[str], None]) -> None:
    """Configure the share for this kind of handles. Persistent ones also need the witness service."""
    witness = [["script", "enable", "47.samba-dcerpcd"]] if kind == "persistent" else []
    _run_on_hosts(progress, hosts, _step_args("on", name), *witness)


def disable_handles(hosts: dict[int, str], name: str, progress: Callable[[str], None]) -> None:
    """Stop granting persistent handles on the share."""
    _run_on_hosts(progress, hosts, _step_args("off", name))


def _step_args(step: str, name: str) -> list[str]:
    return ["share", "continuous", "--step", step, "--", name]


def _run_on_hosts(
    progress: Callable[[str], None], hosts: dict[int, str], *commands: list[str]
) -> set[object]:
    """Run idempotent commands on one node after the other, and return their answers."""
    answers = set()
    for pnn, address in hosts.items():
        progress(f"node {pnn}")
        try:
            for args in commands:
                answers.add(query_ctdbctl(address, ["--json", *args], timeout_s=_TIMEOUT_S)["done"])
        except ClientError as error:
            raise ClientError(f"node {pnn}: {error}; fix that, and run the command again") from None
    return answers


def run_local_step(step: str, name: str) -> str:
    """Have 50.samba do the work, because it knows how this node runs Samba. The caller has a timeout."""
    paths = event_paths()
    script = paths.event_scripts / "50.samba.script"
    if not os.access(script, os.X_OK):
        raise ClientError(f"cannot change {name!r}: the event script 50.samba is not enabled")
    result = run_program(
        [script, "continuous", step, name], timeout_s=None, environ={"CTDB_BASE": str(paths.etc)}
    )
    lines = os.fsdecode(result.stdout or result.stderr).splitlines()
    if result.status or not lines:
        reason = lines[-1] if lines else f"'{script}' is not the script of this release"
        raise ClientError(f"cannot change {name!r}: {reason}")
    return lines[0]
