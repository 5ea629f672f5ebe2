# SPDX-License-Identifier: GPL-3.0-or-later
"""NFS-Ganesha's own list of NFSv4 clients.

An NFSv4 client may reclaim its locks only from a server that knows the client from before. NFS-Ganesha keeps
a directory for each of its clients, named after the client. To take over clients of another server, it reads
such directories below RecoveryRoot/ADDRESS/RecoveryDir when it gets `5:ADDRESS` over D-Bus.

Source: nfs-ganesha 4.3, 6.5 and 15.13, src/SAL/recovery/recovery_fs.c.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ctdbpy.errors import ServiceError
from ctdbpy.servers.nfs.servers import memory_lists

#: The ADDRESS for the clients of other nodes. New releases accept only an address, and all release the NFSv3
#: locks that were taken at it. So this is the IPv4 dummy address, which no host has.
TAKEOVER_ADDRESS: Final = "192.0.0.8"
#: A server without NLM ends its grace period when all clients on its list have come. This one never does.
_ABSENT_CLIENT: Final = f"{TAKEOVER_ADDRESS}-(6:absent)"
_LEVEL_BYTES: Final = 255
_NAME_BYTES_MAX: Final = 4096


@dataclass(frozen=True, slots=True)
class ClientList:
    """root, name: RecoveryRoot and RecoveryDir. A client is a path: a long name has several levels."""

    root: Path
    name: str

    def directories(self) -> list[Path]:
        """The directories that hold clients. A server with a node id has one more level."""
        top = self.root / self.name
        return [top, *(top / each for each in _subdirectories(top) if _is_node(each))]

    def clients(self) -> set[str]:
        """The server's own clients."""
        return {client for top in self.directories() for client in _leaves(top) if not _is_node(client)}

    def remove(self, clients: Iterable[str]) -> None:
        """Delete entries. The server keeps that of a client which it has released."""
        tops = self.directories()
        for client in filter(_is_safe_name, clients):
            for top in tops:
                shutil.rmtree(top / client, ignore_errors=True)
                with suppress(OSError):
                    for parent in Path(client).parents[:-1]:
                        (top / parent).rmdir()

    def prepare(self) -> None:
        """Create the mount point that `offer` needs once the disk is full. Raises OSError."""
        (self.root / TAKEOVER_ADDRESS).mkdir(parents=True, exist_ok=True)

    def offer(self, clients: Collection[str], *, with_marker: bool) -> None:
        """List the clients of other nodes where NFS-Ganesha looks for them. Raises ServiceError.

        with_marker: add the file that says that a client has completed its last reclaim.
        """
        directory = self.root / TAKEOVER_ADDRESS / self.name
        try:
            try:
                _write_list(directory, clients, with_marker=with_marker)
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.EROFS):
                    raise
                memory_lists.mount(self.root / TAKEOVER_ADDRESS)
                _write_list(directory, clients, with_marker=with_marker)
        except OSError as error:
            raise ServiceError(
                f"cannot list clients for NFS-Ganesha in '{directory}': {error.strerror}"
            ) from None


def _write_list(directory: Path, clients: Iterable[str], *, with_marker: bool) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    for client in (*filter(_is_safe_name, clients), _ABSENT_CLIENT):
        (directory / client).mkdir(parents=True, exist_ok=True)
        if with_marker:
            (directory / client / "reclaim_complete").touch()


def _leaves(directory: Path) -> list[str]:
    found = []
    for name in _subdirectories(directory):
        rests = _leaves(directory / name) if len(os.fsencode(name)) == _LEVEL_BYTES else []
        found += [f"{name}/{rest}" for rest in rests] or [name]
    return found


def _subdirectories(directory: Path) -> list[str]:
    try:
        with os.scandir(directory) as entries:
            return [entry.name for entry in entries if entry.is_dir(follow_symlinks=False)]
    except (FileNotFoundError, NotADirectoryError):
        return []  # NFS-Ganesha has not been started yet, or the client has gone.


def _is_node(name: str) -> bool:
    return bool(re.fullmatch(r"node-?\d+", name))


def _is_safe_name(client: str) -> bool:
    """Whether a name is safe as a path below the recovery directory, and not too long."""
    parts = client.split("/")
    return len(os.fsencode(client)) <= _NAME_BYTES_MAX and all(part not in ("", ".", "..") for part in parts)
