# SPDX-License-Identifier: GPL-3.0-or-later
"""Lasting changes of the nodes and the public addresses. Each edits cluster.yaml on all nodes."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from ctdbpy.admin.commands.answers import Done, Holder
from ctdbpy.admin.commands.definition import Role, command
from ctdbpy.admin.commands.holders import to_answer
from ctdbpy.admin.commands.nodes import show_drain_progress
from ctdbpy.admin.configuration import edits, removal
from ctdbpy.admin.configuration.interfaces import HostInterface, public_addresses
from ctdbpy.admin.configuration.rollout import RolloutPlan
from ctdbpy.client.addresses import parse_address
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.targets import unknown_node_error
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.errors import ClientError, ConfigError, InvalidArgument, NotFound
from ctdbpy.maintenance import drain, records
from ctdbpy.nas.subject import LIST_LUNS
from ctdbpy.runtime.node_actions import require_all, run_on_node, run_on_nodes
from ctdbpy.system.subject import LIST_INTERFACES, RETIRE_HOST
from ctdbpy.wire.controls import Control
from ctdbpy.wire.maintenance import CLIENTS_TIMEOUT_S


@command(
    "Nodes",
    Role.ADMINISTER,
    confirm="{node} will leave the cluster for good; if it hangs, power it off first, since it is not fenced",
    names_holders=True,
)
def remove(
    cluster: Cluster,
    *,
    node: int,
    force: bool = False,
    clients_limit_s: float = CLIENTS_TIMEOUT_S,
    give_up: bool = False,
    skip_unreachable: bool = False,
) -> Done:
    """Remove a node for good: drain it, end its daemon, and delete it from cluster.yaml on the others.

    A node that is off is only deleted.

    Args:
        force: Drain it even if no other node can serve an address, or if records may be lost.
        clients_limit_s: How long to wait for clients to close their files.
        give_up: At the deadline, cut no client off: let the node serve again, and fail.
        skip_unreachable: Go on without further nodes that cannot be reached.
    """
    connection = cluster.connection
    pnn, file = node, edits.read_file(cluster)
    if pnn == connection.pnn:
        raise InvalidArgument(f"cannot remove node {pnn} through itself: ask another node")
    if (entry := file.node(pnn)) is None:
        raise unknown_node_error(connection, pnn)
    plan, note = _plan_removal(cluster, file, pnn, skip_unreachable=skip_unreachable)
    warnings = []
    broken: tuple[Holder, ...] = ()
    if pnn in connected(cluster.nodes()):
        removal.choose_shutdown(cluster, entry)
        tool = drain.Drain(connection, pnn, partial(show_drain_progress, cluster))
        # Without a reason: the node keeps its copy of the record, also if it joins again later.
        if losses := tool.run(clients_limit_s, give_up=give_up, force=force, by=cluster.requester):
            warnings.append(losses)
        broken = to_answer(tool.broken).holders
        # A drain can take hours, in which the file and the nodes may have changed.
        plan, note = _plan_removal(cluster, edits.read_file(cluster), pnn, skip_unreachable=skip_unreachable)
        shutdown = removal.choose_shutdown(cluster, entry)
        if errors := run_on_nodes(connection, [pnn], RETIRE_HOST)[1]:
            warnings.append(f"its daemon or its web UI may start at boot: {errors[pnn]}")
        connection.tell(shutdown, destnode=pnn)
        cluster.until("its daemon has ended", lambda: pnn not in connected(cluster.nodes()) or None)
        cluster.generation()
    else:
        warnings.append("before its host runs again, disable ctdbpyd there")
    with suppress(ClientError):  # A record that stays marks only a later node with the same address.
        records.delete(connection, pnn)
    warnings += filter(None, [edits.roll_out(cluster, plan), note])
    warning = "; ".join(warnings) or None
    return Done(f"{entry.title} is removed", pnn, entry.name or None, warning=warning, holders=broken)


def _plan_removal(
    cluster: Cluster, file: ClusterFile, pnn: int, *, skip_unreachable: bool
) -> tuple[RolloutPlan, str]:
    """Returns also a warning, or ""."""
    if (entry := file.node(pnn)) is None:
        raise unknown_node_error(cluster.connection, pnn)
    text, warning = removal.edit(file, entry, removal.voters_of(cluster, file))
    return edits.plan(cluster, file, text, skip_unreachable=skip_unreachable, leaving=[pnn]), warning


@command("Addresses", Role.ADMINISTER, labels={"network": "Address", "interface": "Interfaces"})
def create(
    cluster: Cluster, *, network: str, interface: tuple[str, ...] = (), skip_unreachable: bool = False
) -> Done:
    """Add a public address for all nodes to cluster.yaml, and serve it.

    Args:
        network: The address, as 192.0.2.11/24. The default prefix length is that of the hosts' network.
        interface: An interface for it. Default: each node's interface in its network.
        skip_unreachable: Go on without the nodes that cannot be reached.
    """
    connection, file = cluster.connection, edits.read_file(cluster)
    address = parse_address(network.partition("/")[0]).host
    if any(each.address == address for each in file.addresses):
        raise InvalidArgument(f"cannot add {address}: it is a public address already")
    found = require_all(run_on_nodes(connection, connected(cluster.nodes()), LIST_INTERFACES))
    known = {each.address.host for each in connection.ask(Control.GET_PUBLIC_IPS).ips}
    for pnn, interfaces in found.items():
        for name, texts in interfaces.items():
            if address not in known and any(text.partition("/")[0] == address for text in texts):
                raise InvalidArgument(f"cannot add {address}: it is node {pnn}'s own address on {name}")
    nodes = [each for each in file.nodes if each.number in found and not each.deleted]
    hosts = [
        [HostInterface(name, tuple(texts)) for name, texts in found[each.number].items()] for each in nodes
    ]
    try:
        added = list(public_addresses(nodes, hosts, [network], interface))
    except ConfigError as error:
        raise InvalidArgument(str(error)) from None
    plan = edits.plan(cluster, file, edits.with_addresses(file, added), skip_unreachable=skip_unreachable)
    warning = edits.roll_out(cluster, plan)
    names = ", ".join(dict.fromkeys(name for each in added for name in each.interfaces))
    return Done(
        f"{address}/{added[0].prefix} is a public address on {names}", address=address, warning=warning
    )


@command(
    "Addresses",
    Role.ADMINISTER,
    confirm="no node will serve {address} any more; its clients lose their connections",
)
def destroy(cluster: Cluster, *, address: str, skip_unreachable: bool = False) -> Done:
    """Remove a public address from cluster.yaml, and from the node that serves it.

    Args:
        skip_unreachable: Go on without the nodes that cannot be reached.
    """
    address, file = parse_address(address.partition("/")[0]).host, edits.read_file(cluster)
    if all(each.address != address for each in file.addresses):
        raise NotFound(f"cannot remove {address}: cluster.yaml has no such address; see 'ctdbctl ip list'")
    for lun in run_on_node(cluster.connection, cluster.connection.pnn, LIST_LUNS):
        if lun["address"] == address:
            raise ClientError(
                f"cannot remove {address}: the target {lun['target']!r} uses it; remove that first"
            )
    plan = edits.plan(cluster, file, edits.without_address(file, address), skip_unreachable=skip_unreachable)
    return Done(f"{address} is removed", address=address, warning=edits.roll_out(cluster, plan))
