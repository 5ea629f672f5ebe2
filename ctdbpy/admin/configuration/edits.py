# SPDX-License-Identifier: GPL-3.0-or-later
"""Adds and removes nodes and public addresses in the text of cluster.yaml, and rolls the result out."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Final

from ctdbpy.admin.configuration.rollout import SKIP_UNREACHABLE, RolloutPlan, apply_plan, make_plan
from ctdbpy.client.nodes import Cluster
from ctdbpy.config.schema.cluster_file import ClusterAddress, ClusterFile, ClusterNode
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.text_edits import with_items, with_value
from ctdbpy.config.yaml.writer import format_address, format_node
from ctdbpy.errors import ClientError
from ctdbpy.runtime.node_actions import run_on_node
from ctdbpy.system.host import StoredFile
from ctdbpy.system.subject import READ_CLUSTER_FILE

_POLL_S: Final = 1.0


def read_file(cluster: Cluster) -> ClusterFile:
    """The cluster file of the node that is asked. Raises ClientError and ConfigError.

    It waits for the end of an unconfirmed change. A command that was killed leaves one, and its next run
    would take that for done just before the nodes roll it back.
    """

    def read_confirmed() -> StoredFile | None:
        stored = run_on_node(cluster.connection, cluster.connection.pnn, READ_CLUSTER_FILE)
        # Releases up to 0.5 do not tell.
        return None if stored.get("is_unconfirmed") else stored

    found = read_confirmed() or cluster.until(
        "the last change of cluster.yaml is confirmed or rolled back", read_confirmed, _POLL_S
    )
    if found["text"] is None:
        raise ClientError(
            f"cannot change '{found['path']}': this cluster uses upstream's files; "
            "'ctdbctl migrate --finish' or 'ctdbctl config import' converts them"
        )
    return read_cluster(found["text"], found["path"])


def with_node(file: ClusterFile, node: ClusterNode) -> str:
    """The text with a further node."""
    return with_items(file.text, "nodes", {}, [format_node(node)], file.source)


def with_changed_node(file: ClusterFile, old: ClusterNode, new: ClusterNode) -> str:
    """The text with another entry for a node."""
    return with_items(file.text, "nodes", {file.nodes.index(old): format_node(new)}, [], file.source)


def without_node(file: ClusterFile, node: ClusterNode) -> str:
    """The text in which a node is deleted, and no address names it. Raises ClientError."""
    others = frozenset(each.number for each in file.nodes if not each.deleted) - {node.number}
    if unserved := addresses_left_without_node(file, [node.number]):
        raise ClientError(
            f"cannot remove {node.title}: no other node can serve {unserved[0]}; remove that first"
        )
    changed: dict[int, list[str] | None] = {}
    for index, each in enumerate(file.addresses):
        new = replace(
            each, nodes=each.nodes and each.nodes & others, home=each.home if each.home in others else None
        )
        if new != each:
            is_used = any(map(new.is_for, others))
            changed[index] = format_address(new, file.at_site(each.site) & others) if is_used else None
    text = with_items(file.text, "addresses", changed, [], file.source) if changed else file.text
    deleted = format_node(ClusterNode(node.number, "", deleted=True))
    return with_items(text, "nodes", {file.nodes.index(node): deleted}, [], file.source)


def addresses_left_without_node(file: ClusterFile, removed: Collection[int]) -> list[str]:
    """The public addresses that no node but these can serve."""
    others = [each.number for each in file.nodes if not each.deleted and each.number not in removed]
    served = {each.address for each in file.addresses if any(map(each.is_for, others))}
    return list(dict.fromkeys(each.address for each in file.addresses if each.address not in served))


def with_successor(file: ClusterFile, lost: ClusterNode, node: ClusterNode) -> str:
    """The text in which a node is deleted, and a new one at its site has its public addresses."""

    def renumbered(numbers: frozenset[int]) -> frozenset[int]:
        return frozenset(node.number if each == lost.number else each for each in numbers)

    changed: dict[int, list[str] | None] = {}
    for index, each in enumerate(file.addresses):
        home = node.number if each.home == lost.number else each.home
        new = replace(each, nodes=each.nodes and renumbered(each.nodes), home=home)
        if new != each:
            changed[index] = format_address(new, renumbered(file.at_site(each.site)))
    text = with_items(file.text, "addresses", changed, [], file.source) if changed else file.text
    deleted = format_node(ClusterNode(lost.number, "", deleted=True))
    text = with_items(text, "nodes", {file.nodes.index(lost): deleted}, [format_node(node)], file.source)
    # A file that names no main site means that of its first node, which may be another one now.
    if read_cluster(text, file.source).effective_main_site != file.effective_main_site:
        text = with_value(text, ("main site",), file.effective_main_site, file.source)
    return text


def with_addresses(file: ClusterFile, added: Collection[ClusterAddress]) -> str:
    """The text with further public addresses."""
    items = [format_address(each, file.at_site(each.site)) for each in added]
    return with_items(file.text, "addresses", {}, items, file.source)


def without_address(file: ClusterFile, address: str) -> str:
    """The text without the entries of a public address."""
    indexes = [index for index, each in enumerate(file.addresses) if each.address == address]
    return with_items(file.text, "addresses", dict.fromkeys(indexes), [], file.source)


def plan(
    cluster: Cluster,
    file: ClusterFile,
    text: str,
    *,
    skip_unreachable: bool | None,
    leaving: Collection[int] = (),
) -> RolloutPlan:
    """Have all nodes check an edit of `file`. Raises ClientError and ConfigError; nothing is changed.

    skip_unreachable: None for a command that has no such option.
    """
    source = Path(file.source)
    return make_plan(
        cluster,
        text,
        source,
        skip_unreachable=bool(skip_unreachable),
        made_from=file.text,
        leaving=leaving,
        other_ways="" if skip_unreachable is None else SKIP_UNREACHABLE,
    )


def roll_out(cluster: Cluster, checked: RolloutPlan) -> str | None:
    """Have all nodes use the edit. Returns a warning. Raises ClientError."""
    try:
        result = apply_plan(cluster, checked, lambda pnn, why: [f"node {pnn}: {why}"])
    except KeyboardInterrupt:
        raise ClientError(
            "interrupted; unless the change of cluster.yaml was confirmed already, the nodes roll it back"
        ) from None
    if result.failed:
        raise ClientError("; ".join(result.failed))
    return "; ".join([*checked.warnings, *result.warnings, *describe_absent(checked)]) or None


def describe_absent(checked: RolloutPlan) -> list[str]:
    """A warning for each node that misses the edit."""
    return [
        f"node {pnn} has the old file: run 'ctdbctl config apply' when it is back" for pnn in checked.absent
    ]
