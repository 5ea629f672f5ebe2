# SPDX-License-Identifier: GPL-3.0-or-later
"""An NFS server as the checks of its storage see it. Each kind of server closes its exports itself."""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass

from ctdbpy.errors import ServiceError
from ctdbpy.servers.nfs.servers.base import DIRECTORY_LABEL, SKIP_OPTION, NfsServer
from ctdbpy.servers.storage.file_server import FileServer


def file_server_of(server: NfsServer) -> FileServer:
    """Describe a server to `mount_guard` and `shares`."""

    def restart() -> None:
        server.stop_nfs()
        server.start_nfs()

    return FileServer(
        "nfs",
        "60.nfs",
        "the NFS server",
        DIRECTORY_LABEL,
        SKIP_OPTION,
        shares=server.exports,
        stop=server.stop_nfs,
        restart=restart,
        kill=server.kill_nfs,
        gate=_ExportGate(server),
        direct_storage=server.direct_storage,
    )


@dataclass(frozen=True, slots=True)
class _ExportGate:
    server: NfsServer

    def names(self, directories: Set[str]) -> list[str]:
        return list(directories)

    def find_exposed(self, directories: Set[str], loaded: Set[str]) -> set[str]:
        if self.server.holds_file_systems:
            return set(directories - loaded)
        return set(directories)

    def should_stop(self, directories: Set[str]) -> bool:
        return self.server.should_stop_without(directories)

    def close(self, directories: Set[str], *, new: Set[str]) -> None:
        # `startup` replaces a server that runs, and each start closes these exports.
        if self.server.node.is_starting:
            return
        try:
            self.server.close_exports(directories)
        except ServiceError as error:
            # A server that hangs in other storage is not stopped for exports that it has closed before.
            if new or not isinstance(error.__context__, TimeoutError):
                raise

    def disconnect(self, directories: Set[str]) -> None:
        if self.server.holds_file_systems and self.server.incarnation():
            self.server.close_exports(directories)

    def open(self, directories: Set[str], *, closed: Set[str]) -> None:
        self.server.open_exports(directories)

    def files(self) -> list[str]:
        return [str(self.server.reload_witness)]
