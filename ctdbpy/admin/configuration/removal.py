# SPDX-License-Identifier: GPL-3.0-or-later
"""Takes a node out of a cluster so that the others keep a quorum, and their main site."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ctdbpy.admin.configuration import edits
from ctdbpy.client.nodes import Cluster, connected
from ctdbpy.client.quorum import arbiter_views, profiles_of, quorum_of
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.text_edits import with_value, without_value
from ctdbpy.core.quorum import ARBITER, SHRINKING, format_nodes
from ctdbpy.errors import ClientError
from ctdbpy.wire.controls import Control

NEEDS_BOTH: Final = "the cluster stops if one of its two nodes fails: add a node or an arbiter"
_MAIN_SITE: Final = ("main site",)


def edit(file: ClusterFile, node: ClusterNode, voters: Collection[int]) -> tuple[str, str]:
    """The text of the file without the node, and a warning or "". Raises as `delete` does."""
    text = delete(file, node, voters)
    remaining = [each.number for each in file.nodes if not each.deleted and each is not node]
    if len(remaining) == 2 and all(pnn in voters for pnn in remaining) and file.lacks_tie_breaker:
        return with_value(text, ("quorum",), "majority", file.source), NEEDS_BOTH
    return text, ""


def delete(file: ClusterFile, node: ClusterNode, voters: Collection[int]) -> str:
    """The text without the node, in which the voters' site is the main one. Raises ClientError, ConfigError.

    voters: the nodes that count for the quorum now. After a promotion, the file names another main site.
    """
    sites = [
        each.site for each in file.nodes if not each.deleted and each is not node and each.number in voters
    ]
    if not sites:
        raise ClientError(
            f"cannot remove {node.title}: it is the last node of the main site; "
            "first run 'ctdbctl cluster promote' at another site"
        )
    if file.main_site and file.main_site != sites[0]:
        file = read_cluster(without_value(file.text, _MAIN_SITE, file.source), file.source)
        node = file.node(node.number) or node
    text = edits.without_node(file, node)
    if read_cluster(text, file.source).effective_main_site != sites[0]:
        text = with_value(text, _MAIN_SITE, sites[0], file.source)
    return text


def voters_of(cluster: Cluster, file: ClusterFile) -> frozenset[int]:
    """The nodes of the site that is the main one now. Raises ClientError."""
    found = quorum_of(profiles_of(cluster.connection), cluster.connection.pnn)
    members = (file.node(pnn) for pnn in found.agreement.rule.members) if found else ()
    site = next((each.site for each in members if each), file.effective_main_site)
    return file.at_site(site)


def choose_shutdown(cluster: Cluster, node: ClusterNode) -> Control:
    """The control that ends a connected node's daemon. Raises ClientError if the others would stop."""
    profiles = profiles_of(cluster.connection)
    found = quorum_of(profiles, cluster.connection.pnn)
    staying = [pnn for pnn in connected(cluster.nodes()) if pnn != node.number]
    if found is None or found.agreement.is_met_by(staying):
        return Control.SHUTDOWN
    prefix = f"cannot remove {node.title}: the other nodes would lose their majority"
    if absent := sorted(found.agreement.rule.voters.difference(staying, [node.number])):
        raise ClientError(
            f"{prefix}; first start {format_nodes(absent)}, or run 'ctdbctl node remove {absent[0]}'"
        )
    if all(pnn in profiles and SHRINKING in profiles[pnn].features for pnn in (*staying, node.number)):
        return Control.RETIRE
    has_arbiter = any(each.status.can_vote for each in arbiter_views(profiles).values())
    if has_arbiter and found.agreement.is_met_by([*staying, ARBITER]):
        return Control.SHUTDOWN
    raise ClientError(f"{prefix}, because a node runs an earlier release; upgrade it first")
