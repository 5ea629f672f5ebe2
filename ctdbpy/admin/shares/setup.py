# SPDX-License-Identifier: GPL-3.0-or-later
"""Prepares Samba and event scripts on all nodes.

The steps are idempotent, raise ClientError, and register their rollback in the caller's `undo`.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from typing import TypeVar

from ctdbpy.admin.node_actions import run_on_node, run_on_nodes
from ctdbpy.client.nodes import Cluster, active
from ctdbpy.errors import ClientError
from ctdbpy.services.runtime import script_setup
from ctdbpy.services.smb import setup as samba
from ctdbpy.services.smb.setup import SambaState
from ctdbpy.wire.constants import NodeFlag

_R = TypeVar("_R")


def all_nodes(cluster: Cluster) -> list[int]:
    """All pnns. Fails if a node is out of service: it would come back without the change."""
    if absent := absent_nodes(cluster):
        raise ClientError(f"cannot set up all nodes: node {absent[0]} is out of service")
    return active(cluster.nodes())


def absent_nodes(cluster: Cluster) -> list[int]:
    """The nodes that are disconnected, stopped or banned."""
    nodes = [node for node in cluster.nodes() if not node.flags & NodeFlag.DELETED]
    return sorted({node.pnn for node in nodes} - set(active(nodes)))


def active_nodes(cluster: Cluster) -> list[int]:
    """The nodes that take part in a change. Fails unless this node is one of them."""
    if cluster.connection.pnn not in (nodes := active(cluster.nodes())):
        raise ClientError(
            "cannot change shares or exports: this node is out of service; run this on another node"
        )
    return nodes


def require_all(outcome: tuple[dict[int, _R], dict[int, str]]) -> dict[int, _R]:
    """The results of `run_on_nodes`. Fails with the first error."""
    results, errors = outcome
    for pnn, error in errors.items():
        raise ClientError(f"node {pnn}: {error}")
    return results


def inspect_samba(cluster: Cluster) -> dict[int, SambaState]:
    """The state of Samba on the active nodes."""
    return require_all(run_on_nodes(cluster.connection, active_nodes(cluster), samba.inspect))


def set_up_samba(cluster: Cluster, undo: ExitStack, states: Mapping[int, SambaState]) -> list[str]:
    """Have all nodes serve the registry's shares. Returns notes for the administrator."""
    notes = []
    if configure_samba(cluster, undo, states=states):
        notes.append("smb.conf now uses the cluster's registry (old file: smb.conf.before-ctdbpy)")
    # A clustered smbd that an administrator runs by other means has clients, which a restart would cut off.
    if not all(
        each["is_enabled"] or (each["is_running"] and each["is_clustered"] and not each["was_standalone"])
        for each in states.values()
    ):
        enable_script(cluster, samba.SCRIPT, undo)
        notes.append(f"{samba.SCRIPT} is enabled")
    if any(each["has_local_users"] for each in states.values()):
        notes.append("SMB passwords of single hosts no longer count: set them again with 'smbpasswd -a'")
    return notes


def configure_samba(
    cluster: Cluster,
    undo: ExitStack,
    *,
    registry_globals: bool = False,
    states: Mapping[int, SambaState] | None = None,
    allow_absent: bool = False,
) -> bool:
    """Make smb.conf clustered, with the registry. Returns False if it is so on all nodes.

    An smbd that was not clustered is stopped, or restarted if its event script is enabled.
    allow_absent: nodes that are out of service catch up by other means.
    """
    connection, states = cluster.connection, states or inspect_samba(cluster)
    pending = [
        pnn
        for pnn, each in states.items()
        if not each["is_clustered"]
        or not (each["has_registry_globals"] if registry_globals else each["has_registry_shares"])
    ]
    if not pending:
        return False
    if not allow_absent:
        all_nodes(cluster)
    name = max(states.values(), key=lambda each: each["is_clustered"])["netbios_name"]
    # These restarts have to follow the rollback of the files.
    restarts = undo.enter_context(ExitStack())
    # One node after the other, because they may share one smb.conf.
    for pnn in pending:
        cluster.progress(f"Samba is configured on node {pnn}")
        if run_on_node(
            connection, pnn, samba.configure, netbios_name=name, registry_globals=registry_globals
        ):
            undo.callback(run_on_nodes, connection, [pnn], samba.revert)
        if states[pnn]["is_running"] and not states[pnn]["is_clustered"]:
            restarts.callback(run_on_nodes, connection, [pnn], samba.restart, start=True)
            run_on_node(connection, pnn, samba.restart, start=states[pnn]["is_enabled"])
    return True


def enable_script(cluster: Cluster, script: str, undo: ExitStack, *, allow_absent: bool = False) -> None:
    """Enable an event script on all nodes, and start its service."""
    cluster.progress(f"{script} has started")
    nodes = active_nodes(cluster) if allow_absent else all_nodes(cluster)
    outcome = run_on_nodes(cluster.connection, nodes, script_setup.enable, script=script)
    changed = [pnn for pnn, is_changed in outcome[0].items() if is_changed]
    undo.callback(run_on_nodes, cluster.connection, changed, script_setup.disable, script=script)
    require_all(outcome)


def revert_samba(cluster: Cluster) -> bool:
    """Undo `set_up_samba`. Returns False if no smb.conf has lines of it."""
    connection, nodes, states = cluster.connection, all_nodes(cluster), inspect_samba(cluster)
    if any(each["is_member"] and each["has_registry_globals"] for each in states.values()):
        raise ClientError("cannot undo the set-up: the cluster is a member of a domain; leave it first")
    run_on_node(connection, connection.pnn, samba.record_setup, is_set_up=False)
    standalone = [pnn for pnn, each in states.items() if each["was_standalone"]]
    require_all(run_on_nodes(connection, standalone, script_setup.disable, script=samba.SCRIPT))
    is_changed = False
    for pnn in nodes:
        while run_on_node(connection, pnn, samba.revert):
            is_changed = True
    return is_changed
