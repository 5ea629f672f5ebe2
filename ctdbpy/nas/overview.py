# SPDX-License-Identifier: GPL-3.0-or-later
"""The node actions for `ctdbctl status`: what a node serves, the space there, and its clients.

It has to answer while a server, a database or a disk hangs. So it reads only the node's own files and the
kernel's list of connections, and measures each file system in a child. A server's modules are imported only
if its script is enabled, because the status waits for this process.
"""

from __future__ import annotations

import os
from collections import defaultdict
from contextlib import closing
from ipaddress import ip_address
from typing import Final, NotRequired, TypedDict

from ctdbpy.config.schema import mounts
from ctdbpy.host.ip import connections
from ctdbpy.host.ip.netlink import Netlink
from ctdbpy.runtime.node import Node
from ctdbpy.runtime.options import script_options
from ctdbpy.servers.storage import directories, expected_mounts, space

_ROWS_MAX: Final = 20
_DISK_TIMEOUT_S: Final = 1.0


class Row(TypedDict):
    """A share, export or LUN. directory: where to measure its space; "" if this host has no mount for it."""

    protocol: str
    share: str
    path: str
    directory: str
    size_bytes: NotRequired[int]
    free_bytes: NotRequired[int]
    error: NotRequired[str]


class NodeOverview(TypedDict):
    """What a node serves.

    rows: the first ones of each protocol, of `count` in all. clients: their addresses, by protocol.
    """

    rows: list[Row]
    count: int
    clients: dict[str, list[str]]


def read(node: Node) -> NodeOverview:
    """Describe the servers whose scripts are enabled."""
    overview = NodeOverview(rows=[], count=0, clients={})
    for protocol, (rows, ports) in _describe_servers(node).items():
        overview["rows"] += sorted(rows, key=lambda each: each["share"].casefold())[:_ROWS_MAX]
        overview["count"] += len(rows)
        overview["clients"][protocol] = _clients_at(ports)
    add_space(node, overview["rows"])
    return overview


def read_clients(node: Node) -> dict[str, list[str]]:
    """Only the `clients` of `read`."""
    return {protocol: _clients_at(ports) for protocol, (_rows, ports) in _describe_servers(node).items()}


def served_directories(node: Node) -> set[str]:
    """The directories of all shares, exports and LUNs that this host has a mount for."""
    return {row["directory"] for rows, _ports in _describe_servers(node).values() for row in rows} - {""}


def add_space(node: Node, rows: list[Row]) -> None:
    """Measure the directories. A file system that hangs costs only its own rows their figures."""
    table = mounts.read_mounts()
    by_device: dict[str, list[Row]] = defaultdict(list)
    measured = [row for row in rows if row["directory"]]
    unmounted = expected_mounts.missing_mount_points(node, [row["directory"] for row in measured])
    for row in measured:
        if row["directory"] in unmounted:
            row["error"] = space.describe_unmounted(unmounted[row["directory"]])
        else:
            mount = mounts.containing_mount(row["directory"], table)
            by_device[mount.device if mount else ""].append(row)
    for device, group in by_device.items():
        state_dir = node.state_dir(f"overview/device-{device}")
        paths = [row["directory"] for row in group]
        try:
            results = directories.probe_in_child(
                paths, space.read_space, state=state_dir, timeout_s=_DISK_TIMEOUT_S
            )
        except TimeoutError as error:
            results = [error] * len(group)
        for row, result in zip(group, results, strict=True):
            if isinstance(result, OSError):
                row["error"] = result.strerror or str(result)
            elif result["size_bytes"]:  # Some file systems report no size. They are not full.
                row["size_bytes"] = result["size_bytes"]
                row["free_bytes"] = result["free_bytes"]


def _describe_servers(node: Node) -> dict[str, tuple[list[Row], list[int]]]:
    """By protocol, the rows and the ports of the servers whose scripts are enabled."""
    servers = (
        ("50.samba", "SMB", _describe_smb),
        ("60.nfs", "NFS", _describe_nfs),
        ("70.iscsi", "iSCSI", _describe_iscsi),
    )
    return {protocol: describe(node) for script, protocol, describe in servers if node.is_enabled(script)}


def _describe_smb(node: Node) -> tuple[list[Row], list[int]]:
    """The file shares as of the last health check, and smbd's ports."""
    from ctdbpy.servers.smb import configuration_cache

    configuration = configuration_cache.load(node)
    if configuration is None:
        return [], []
    rows = []
    for name in configuration.sections:
        path = configuration.text(name, "path").replace('"', "")
        is_for_files = name not in ("global", "print$") and configuration.value(name, "printable") != "yes"
        if path and is_for_files and configuration.value(name, "available") != "no":
            served = configuration.directory_of(name)
            rows.append(
                Row(protocol="SMB", share=name, path=path, directory=served.directory if served else "")
            )
    return rows, configuration.ports()


def _describe_nfs(node: Node) -> tuple[list[Row], list[int]]:
    """The exports in the server's files, by the paths that clients mount, and its port."""
    from ctdbpy.servers.nfs import managed_exports
    from ctdbpy.servers.nfs.servers.selection import configured_server

    rows = {}
    with script_options(node, "60.nfs") as nfs_node:
        server = configured_server(nfs_node)
        managed = managed_exports.directories_by_id(nfs_node)
        for export in server.all_exports():
            # With the FSAL CEPH or GLUSTER, the server's file has the path inside that file system.
            path = managed.get(export["export_id"], export["path"])
            name = export.get("pseudo", path)
            directory = path if export["is_mounted"] or export["export_id"] in managed else ""
            rows[name] = Row(protocol="NFS", share=name, path=path, directory=directory)
        return list(rows.values()), [server.profile().port]


def _describe_iscsi(node: Node) -> tuple[list[Row], list[int]]:
    """The declared LUNs, and tgtd's port."""
    from ctdbpy.servers.iscsi import events, stgt

    rows = []
    for target in events.declared_targets(node):
        for lun in target.luns:
            name = f"{target.name}/{lun.number}"
            rows.append(Row(protocol="iSCSI", share=name, path=lun.file, directory=os.path.dirname(lun.file)))
    return rows, [stgt.PORT]


def _clients_at(ports: list[int]) -> list[str]:
    """The other hosts that are connected to these ports. Health checks connect from this one."""
    with closing(Netlink(connections.FAMILY)) as kernel:
        sockets = [each for port in ports for each in connections.established_at(kernel, port)]
    packed = sorted({each.client for each in sockets if each.client != each.address})
    return [str(each) for each in map(ip_address, packed) if not each.is_loopback]
