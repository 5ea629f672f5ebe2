# SPDX-License-Identifier: GPL-3.0-or-later
"""A Linux machine that mounts the test bed's share and export, with default options."""

from __future__ import annotations

import itertools
import os
import shlex
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from ctdbpy.lab.bed import EXPORT, UID, Bed
from ctdbpy.lab.services import PASSWORD, USER
from ctdbpy.lab.uml.guest import UmlGuest

#: The name of a second share, which the caller has to add. It is also the name of its protocol.
CACHED: Final = "smb-cached"
PROTOCOLS: Final = ("smb", CACHED, "nfs3", "nfs4")
HOME: Final = "/run/home"

_NFS_VERSIONS: Final = {"nfs3": "3", "nfs4": "4.2"}
_TIMEOUT_S: Final = 180.0
_SET_UP: Final = f"""
rpcbind; rpc.statd --no-notify
ln -sfn /proc/self/fd /dev/fd
install -d -o {UID} {HOME}
echo {USER}:x:{UID}:100::{HOME}:/bin/sh >>/etc/passwd
"""
_AS_USER: Final = f"setpriv --reuid {UID} --regid 100 --clear-groups env HOME={HOME} bash -c"
#: The last byte of the guests' addresses. Other guests end below it, and public addresses begin above it.
_numbers = itertools.cycle(range(160, 200))


@dataclass(frozen=True, slots=True)
class Mount:
    """Where a client has mounted, and the same directory on the nodes."""

    on_client: str
    on_nodes: str


class LinuxClient:
    """A guest on the host c0 that uses one public address. Methods raise `LabError`.

    `mounts` has an entry for each of `PROTOCOLS` that it has mounted. "nfs4" is NFSv4.2.
    """

    def __init__(self, bed: Bed, address: str, protocols: Iterable[str] = ()) -> None:
        self.address = address
        self.mounts: dict[str, Mount] = {}
        self._bed = bed
        cpus = sorted(os.sched_getaffinity(0))
        cpu = cpus[int(address.rpartition(".")[2]) % len(cpus)]
        self.guest = UmlGuest(bed.lab, "c0", f"10.78.0.{next(_numbers)}", cpu=cpu)
        try:
            self.run_as_root(_SET_UP)
            for protocol in protocols:
                self.mount(protocol)
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def mount(self, protocol: str, *options: str) -> None:
        """Mount at /mnt/PROTOCOL. Without `options` it sets only the version, or the login."""
        if protocol in _NFS_VERSIONS:
            kind, source, on_nodes = "nfs", f"{self.address}:{EXPORT}", EXPORT
            needed = [f"vers={_NFS_VERSIONS[protocol]}"]
        else:
            share = self._bed.share if protocol == "smb" else protocol
            kind, source, on_nodes = "cifs", f"//{self.address}/{share}", f"/cluster/{share}"
            needed = [f"username={USER}", f"password={PASSWORD}", f"uid={UID}"]
        place = f"/mnt/{protocol}"
        self.run_as_root(
            f"mkdir -p {place}; mount -t {kind} -o {','.join([*needed, *options])} {source} {place}"
        )
        self.mounts[protocol] = Mount(place, on_nodes)

    def unmount(self, protocol: str) -> None:
        self.run_as_root(f"umount {self.mounts.pop(protocol).on_client}")

    def run(self, script: str, *, timeout_s: float = _TIMEOUT_S, check: bool = True) -> str:
        """Return the output of lines of bash, which run as the user who owns the export."""
        return self.guest.run(f"{_AS_USER} {shlex.quote(script)}", timeout_s=timeout_s, check=check)

    def run_as_root(self, script: str, *, timeout_s: float = _TIMEOUT_S, check: bool = True) -> str:
        return self.guest.run(script, timeout_s=timeout_s, check=check)

    def start(self, script: str, log: str) -> Path:
        """Start lines of bash in the background, as that user. Returns the file with their output."""
        self.guest.start(f"exec {_AS_USER} {shlex.quote(script)}", log)
        return self.guest.logs / log

    def close(self) -> None:
        """Power the machine off. It does not unmount."""
        self.guest.close()
