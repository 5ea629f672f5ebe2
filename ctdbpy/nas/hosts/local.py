# SPDX-License-Identifier: GPL-3.0-or-later
"""Puts this node's `Host` together, and has its daemon, its own disk, and its log."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from ctdbpy.client.nodes import Cluster, absent, active, connected
from ctdbpy.client.quorum import profiles_of
from ctdbpy.nas import receiver_urls, store
from ctdbpy.nas.core.needs import Needs
from ctdbpy.nas.core.ports import Applied, Host
from ctdbpy.nas.core.value import ISCSI, NFS, SAMBA
from ctdbpy.nas.document import Document
from ctdbpy.nas.hosts.accounts import HostAccounts
from ctdbpy.nas.hosts.samba import ClusterRegistry, SambaClustering, SambaHandles, Smbd
from ctdbpy.nas.hosts.scripts import EventScripts, ScriptOptions
from ctdbpy.nas.hosts.servers import NfsServer, Tgtds
from ctdbpy.nas.hosts.storage import SharedStorage
from ctdbpy.runtime import log
from ctdbpy.runtime.node import Node
from ctdbpy.servers import stored_needs
from ctdbpy.servers.storage.cephfs_sessions import Sessions
from ctdbpy.servers.stored_needs import StoredNeeds
from ctdbpy.wire.controls import Control

_LOGGER: Final = logging.getLogger("ctdbpy.reconciler")


@contextmanager
def local_host(node: Node, *, is_starting: bool = False) -> Iterator[Host]:
    """This node. Nothing is started or opened before a method needs it.

    is_starting: the daemon is about to start the servers of all enabled scripts.
    """
    samba_options = ScriptOptions(SAMBA, node)
    nfs_options = ScriptOptions(NFS, node)
    with Sessions() as sessions:
        yield Host(
            cluster=Daemon(node),
            disk=OwnDisk(node),
            storage=SharedStorage(node, sessions),
            scripts=EventScripts(node, is_starting),
            registry=ClusterRegistry(node),
            samba=Smbd(node, samba_options),
            handles=SambaHandles(samba_options),
            clustering=SambaClustering(samba_options),
            nfs=NfsServer(node, nfs_options),
            iscsi=Tgtds(ScriptOptions(ISCSI, node)),
            accounts=HostAccounts(node),
            log=NodeLog(),
        )


@dataclass
class Daemon:
    """The `ports.Cluster` of this node's daemon."""

    node: Node

    @cached_property
    def pnn(self) -> int:
        with store.connect(self.node) as connection:
            return connection.pnn

    def active(self) -> list[int]:
        with store.connect(self.node) as connection:
            return active(Cluster(connection).nodes())

    def is_leader(self) -> bool:
        with store.connect(self.node) as connection:
            return bool(connection.try_ask(Control.GET_LEADER) == connection.pnn)

    def has_other_nodes(self) -> bool:
        with store.connect(self.node) as connection:
            nodes = Cluster(connection).nodes()
        return len(active(nodes)) + len(absent(nodes)) > 1

    def has_nodes_without(self, feature: str) -> bool:
        """Go by the features in the nodes' profiles. A node without a profile is older than those."""
        with store.connect(self.node) as connection:
            profiles = profiles_of(connection)
            nodes = connected(Cluster(connection).nodes())
        return any(pnn not in profiles or feature not in profiles[pnn].features for pnn in nodes)

    def read(self) -> Document:
        return store.read(self.node)

    def transaction(self) -> AbstractContextManager[Document]:
        return store.transaction(self.node)

    def locked(self) -> AbstractContextManager[None]:
        return store.locked(self.node)


@dataclass(frozen=True, slots=True)
class OwnDisk:
    """The `ports.Disk` in the scripts' lasting state."""

    node: Node

    def read_applied(self) -> dict[str, Applied]:
        """Read the file.

        If it is lost or damaged, the node applies all entries again, which is idempotent.
        """
        return store.APPLIED.read(self.node) or {}

    def write_applied(self, applied: Mapping[str, Applied]) -> None:
        store.APPLIED.write(self.node, dict(applied))

    def write_needs(self, needs: Needs) -> None:
        # A secret stays one after its entry is removed, because its file stays.
        secrets = sorted({*needs.secrets, *stored_needs.read(self.node).secrets})
        stored = StoredNeeds(needs.directories, needs.files, needs.quotas, secrets)
        stored_needs.FILE.write(self.node, stored)

    def write_receivers(self, names: Collection[str]) -> None:
        receiver_urls.follow(self.node, names)


class NodeLog:
    """The `ports.Log` in the node's log. Both levels are shown by default."""

    def notice(self, message: str) -> None:
        _LOGGER.log(log.NOTICE, message)

    def warning(self, message: str) -> None:
        _LOGGER.warning(message)
