# SPDX-License-Identifier: GPL-3.0-or-later
"""This node's NFS server and tgtds. Their event scripts do the work, from files that a run writes.

Those scripts also run at a server's start and in a failover, when the cluster's databases may be frozen. So
they never read the document themselves.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from ctdbpy.client import event_socket
from ctdbpy.errors import ServiceError
from ctdbpy.host.files.atomic import replace_file
from ctdbpy.nas.hosts.scripts import ScriptOptions
from ctdbpy.runtime import event_scripts
from ctdbpy.runtime.node import Node
from ctdbpy.servers.facts.portals import why_port_is_taken
from ctdbpy.servers.iscsi import events as iscsi
from ctdbpy.servers.nfs import export_table, managed_exports
from ctdbpy.wire.events import RunRequest

_EVENT_TIMEOUT_S: Final = 60


@dataclass(frozen=True, slots=True)
class NfsServer:
    """The `ports.Nfs` of NFS-Ganesha or the kernel's server."""

    node: Node
    options: ScriptOptions

    def hand_over(self, exports: list[export_table.Export]) -> None:
        managed_exports.set_wanted(self.node, exports)

    def load(self) -> dict[str, str]:
        with self.options.loaded() as node:
            return managed_exports.apply(node)

    def follow_accounts(self) -> None:
        with self.options.loaded() as node:
            managed_exports.follow_accounts(node)


@dataclass(frozen=True, slots=True)
class Tgtds:
    """The `ports.Iscsi` of 70.iscsi, which runs one tgtd for each address."""

    options: ScriptOptions

    def check(self, declaration: str) -> None:
        """Parse the targets as 70.iscsi will, together with those of this node's iscsi.yaml."""
        # Imported here, because few commands need the YAML parser.
        from ctdbpy.config.services import iscsi_targets

        problem = iscsi_targets.find_problem(declaration, with_passwords=True)
        if problem:
            raise ServiceError(problem)
        managed = iscsi_targets.parse(declaration, "targets")
        with self.options.loaded() as node:
            merged = iscsi.merge(iscsi.load_by_hand(node), managed)
        for address in managed.by_address():
            reason = why_port_is_taken(address, merged.by_address())
            if reason:
                raise ServiceError(f"cannot use {address!r}: {reason}")

    def write(self, declaration: str | None) -> None:
        """Replace the file atomically, because an node may read it at any time."""
        path = iscsi.managed_file(self.options.node)
        if declaration is None:
            path.unlink(missing_ok=True)
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            replace_file(path, declaration.encode(), 0o600)

    def load(self) -> None:
        # Through the daemon, so that it does not run beside an node that moves an address.
        request = RunRequest(event_scripts.COMPONENT, "ipreallocated", None, _EVENT_TIMEOUT_S)
        event_socket.ask(event_scripts.event_paths().event_socket, request, timeout_s=2 * _EVENT_TIMEOUT_S)

    def wait_served(self, target: str, files: set[str], sizes: Mapping[str, int]) -> None:
        with self.options.loaded() as node:
            iscsi.wait_served(node, target, files, sizes)
