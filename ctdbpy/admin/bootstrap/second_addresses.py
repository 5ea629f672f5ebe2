# SPDX-License-Identifier: GPL-3.0-or-later
"""Gives new nodes a second address, where their hosts have a fixed one that works.

Both functions also return a note that says why there is none, or "". They raise ClientError.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from ctdbpy.admin.bootstrap import host_steps, setup
from ctdbpy.admin.bootstrap.plan import HostReport, InitAnswers, NewNode, propose_second_addresses
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode
from ctdbpy.config.schema.nodes import PORT_DEFAULT


def add_to_cluster(
    nodes: Sequence[NewNode], reports: Sequence[HostReport], answers: InitAnswers
) -> tuple[InitAnswers, str]:
    """The answers of `cluster init`, with the addresses in the first subnet that works."""
    private, note = [node.address for node in nodes], ""
    for addresses in propose_second_addresses(private, reports, answers.addresses) if nodes[1:] else ():
        if not (obstacle := _try(nodes, addresses, PORT_DEFAULT, setup.UNCHANGED_PREFIX)):
            return replace(answers, second_addresses=addresses), ""
        note = f"the nodes get no second path: {obstacle}"
    return answers, note


def add_to_node(
    file: ClusterFile, own: ClusterNode, new: ClusterNode, reports: Sequence[HostReport], port: int
) -> tuple[ClusterNode, str]:
    """A further node, with its address in the subnet of this node's. reports: of `own` and `new`."""
    if not own.second_address or new.site != own.site:
        return new, ""
    obstacle = f"it has no address in the subnet of {own.second_address}"
    public = (each.address for each in file.addresses)
    for addresses in propose_second_addresses([own.address, new.address], reports, public):
        if addresses[0] == own.second_address and not (obstacle := _try([own, new], addresses, port, "")):
            return new.with_second_address(addresses[1]), ""
    return new, f"{new.title} gets no second path: {obstacle}"


def _try(nodes: Sequence[NewNode | ClusterNode], addresses: Sequence[str], port: int, prefix: str) -> str:
    by_private = {node.address: address for node, address in zip(nodes, addresses, strict=True)}
    replies = setup.request_all(nodes, prefix, host_steps.second_path, addresses=by_private, port=port)
    return next((each["obstacle"] for each in replies if each["obstacle"]), "")
