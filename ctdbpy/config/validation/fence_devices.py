# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks fence devices against each other, and against this host."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from typing import Final

from ctdbpy.config.parsing.addresses import parse_address
from ctdbpy.config.schema.cluster_file import ClusterFile, ClusterNode
from ctdbpy.config.schema.fence_devices import BMC_AGENTS, FenceDevice, FenceKind

_PORTS: Final = {FenceKind.IPMI: "623", FenceKind.SNMP: "161"}
#: Options that name the machine for a fence agent. Without them, the agent gets the node's address.
_PLUG_OPTIONS: Final = frozenset({"nodename", "plug", "port", "uuid"})
_LOGIN_OPTIONS: Final = frozenset({"username", "login"})
#: Debian installs agents here, and the PATH of an ordinary user does not have it.
_AGENT_DIRECTORY: Final = "/usr/sbin"


def shared_devices(file: ClusterFile) -> Iterator[str]:
    """An error for each device that fences the same machine as a device of another node."""
    owners: dict[tuple[object, ...], tuple[ClusterNode, FenceDevice]] = {}
    for node, device in _devices(file):
        if (machine := _machine_key(device)) is not None:
            owner, first = owners.setdefault(machine, (node, device))
            if owner is not node:
                yield (
                    f"{file.source}:{device.line}: {node.title} has the same fence device as {owner.title} "
                    f"(line {first.line}), '{device.title}', so the wrong host would be fenced; give each "
                    "node its own controller, outlet or plug"
                )


def unsupported_devices(file: ClusterFile) -> Iterator[str]:
    """An error for each device that the cluster cannot rely on."""
    for _node, device in _devices(file):
        if why := device.why_unsupported:
            yield f"{file.source}:{device.line}: '{device.target}' is not supported: {why}"


def missing_programs(file: ClusterFile, own_address: str | None) -> list[str]:
    """An error for each agent or command that this host needs to fence another node, and does not have."""
    path = f"{_AGENT_DIRECTORY}:{os.environ.get('PATH', os.defpath)}"
    missing: dict[str, str] = {}
    for node, device in _devices(file):
        is_needed = device.kind in (FenceKind.AGENT, FenceKind.COMMAND) and node.address != own_address
        if is_needed and shutil.which(device.target, path=path) is None:
            missing.setdefault(
                device.target,
                f"{file.source}:{device.line}: this host has no program '{device.target}' to fence "
                f"{node.title} with; install it, or correct the name",
            )
    return list(missing.values())


def _devices(file: ClusterFile) -> Iterator[tuple[ClusterNode, FenceDevice]]:
    for node in file.nodes:
        if not node.deleted:
            yield from ((node, device) for level in node.fences for device in level)


def _machine_key(device: FenceDevice) -> tuple[object, ...] | None:
    """What identifies the machine that a device fences. None if that depends on the node to be fenced."""
    options = dict(device.options)
    if device.kind.is_built_in:
        port = int(options.get("port", _PORTS[device.kind]))
        return (device.kind, parse_address(device.target), port, options.get("outlet"))
    agent = device.agent
    is_bmc = BMC_AGENTS.fullmatch(agent) and not options.keys().isdisjoint(("ip", "ipaddr"))
    if device.kind is FenceKind.AGENT and (is_bmc or not _PLUG_OPTIONS.isdisjoint(options)):
        return (agent, *sorted(each for each in device.options if each[0] not in _LOGIN_OPTIONS))
    return None
