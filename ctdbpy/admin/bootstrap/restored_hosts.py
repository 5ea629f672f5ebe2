# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks the hosts of a restore for what the backup's desired state needs, as `node add` does."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ctdbpy.admin.bootstrap import host_needs, setup
from ctdbpy.admin.bootstrap.plan import NewNode
from ctdbpy.backup.creation import NodePart
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.yaml.reader import read_cluster_leniently
from ctdbpy.errors import ConfigError
from ctdbpy.nas.document import Document

_PREFIX: Final = "cannot restore the cluster, nothing was changed (--force goes on all the same): "


def check(
    parts: Sequence[NodePart],
    targets: Mapping[int, str],
    document: Document,
    paths: Paths,
    *,
    has_secrets: bool,
    force: bool,
) -> dict[int, list[str]]:
    """Raise ClientError if a host lacks something. With `force`, return that by node instead.

    targets: by node, the address of its host. has_secrets: the hosts get the backup's secrets.
    """
    hosts = {}
    for part in parts:
        number = part.node.number
        needs = host_needs.derive(_cluster_file(part, paths), number, document, part.belongings)
        if not has_secrets:
            # The restore lists these among the steps that are left.
            needs = replace(needs, files=sorted(set(needs.files) - set(document.needs().secrets)))
        hosts[NewNode(targets[number], f"node {number}")] = needs
    lacks = setup.find_lacks(hosts, _PREFIX)
    if not force:
        setup.raise_problems(_PREFIX, list(hosts), lacks)
    return {part.node.number: found for part, found in zip(parts, lacks, strict=True)}


def _cluster_file(part: NodePart, paths: Paths) -> ClusterFile | None:
    """None if the cluster has upstream's files. The restore itself reports errors in the file."""
    by_path = {each.path: each for each in part.belongings}
    found = by_path.get(str(paths.cluster))
    if found is not None and found.target:
        found = by_path.get(str(paths.cluster.parent / found.target))
    if found is not None:
        with suppress(ConfigError):
            return read_cluster_leniently(found.content.decode(errors="replace"), found.path)[0]
    return None
