# SPDX-License-Identifier: GPL-3.0-or-later
"""Changes the address of a cluster's only node in its files. No daemon may run meanwhile.

Only other nodes need that address. So a single server has the loopback address, which no DHCP server changes.
"""

from __future__ import annotations

from typing import Final

from ctdbpy.config.cluster_settings import is_single_server
from ctdbpy.config.configuration import load
from ctdbpy.config.parsing.addresses import is_local_address
from ctdbpy.config.paths import Paths
from ctdbpy.config.schema.cluster_file import ClusterFile
from ctdbpy.config.yaml.reader import read_cluster
from ctdbpy.config.yaml.text_edits import with_value
from ctdbpy.daemon.files.quorum_file import QuorumFile
from ctdbpy.errors import ConfigError
from ctdbpy.host.files.atomic import rewrite_file

LOOPBACK: Final = "127.0.0.1"


def with_address(file: ClusterFile, address: str) -> ClusterFile:
    """The file in which its only node has this address. Raises ConfigError."""
    (index,) = (index for index, node in enumerate(file.nodes) if not node.deleted)
    return read_cluster(with_value(file.text, ("nodes", index, "address"), address, file.source), file.source)


def store(paths: Paths, file: ClusterFile) -> None:
    """Replace cluster.yaml, and write the node's new address into the quorum file. Raises ConfigError."""
    configuration = load(paths)
    (address,) = (each.address for each in file.nodes if not each.deleted)
    (node,) = (each for each in configuration.nodes if not each.deleted)
    quorum = QuorumFile(configuration.paths.state, node.pnn, node.address).read()
    try:
        rewrite_file(paths.cluster.resolve(), file.text.encode())
    except OSError as error:
        raise ConfigError(
            f"cannot write the address {address} to '{paths.cluster}': {error.strerror}"
        ) from None
    if quorum:
        # If this fails, the next recovery writes it.
        QuorumFile(configuration.paths.state, node.pnn, address).write(quorum.text)


def replace_if_lost(paths: Paths) -> list[str]:
    """Give a single server the loopback address if the host has lost the one in its file.

    Returns warnings for the log. Raises ConfigError.
    """
    file = load(paths).cluster if paths.local_folders.exists() else None
    if file is None or not is_single_server(file, paths) or is_local_address(file.nodes[0].address):
        return []
    store(paths, with_address(file, LOOPBACK))
    warning = (
        f"this host no longer has the address {file.nodes[0].address}, so '{paths.cluster}' now has "
        f"{LOOPBACK}; clients do not need that address, and 'ctdbctl node add' sets a new one"
    )
    return [warning]
