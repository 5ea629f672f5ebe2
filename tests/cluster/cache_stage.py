# SPDX-License-Identifier: GPL-3.0-or-later
"""A main site with NFS-Ganesha, and a branch office with the cache, at a distance."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from ctdbpy.lab import HostProcess, Lab, wait_until
from tests.cluster.nfs_stage import ROOT, for_this_release

SERVER: Final = "n0"
OFFICE: Final = "c0"
LIMIT_S: Final = 60.0
PLACE: Final = "/tmp/nas"
SHARE: Final = "/cluster/share"
_ENVIRONMENT: Final = {"PYTHONPATH": str(ROOT)}
#: Tests change files past the server, as other nodes of a cluster do. So it keeps nothing in its own memory.
_CONFIGURATION: Final = """
NFS_CORE_PARAM {
    Protocols = 3; Enable_NLM = false; Enable_RQUOTA = false; NFS_Port = 2049; MNT_Port = 597;
}
MDCACHE { Dir_Chunk = 0; }
NFSv4 { RecoveryBackend = fs; RecoveryRoot = /var/lib/ctdb/ganesha; Graceless = true; }
EXPORT {
    Export_Id = 1; Filesystem_Id = 77.1; Path = /cluster/share; Pseudo = /share;
    Access_Type = RW; Squash = No_Root_Squash; SecType = sys; Protocols = 3;
    Attr_Expiration_Time = 0;
    FSAL { Name = VFS; }
}
"""
_MOUNTS: Final = "cluster /cluster ext4 rw 0 0\n"


class Stage:
    """One server and one mount."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.server: HostProcess | None = None

    def start_server(self) -> None:
        etc = self.lab.path(SERVER, "/etc")
        (etc / "ganesha").mkdir(exist_ok=True)
        (etc / "ganesha" / "ganesha.conf").write_text(for_this_release(_CONFIGURATION), encoding="ascii")
        # Ganesha finds file systems there. The machine's own file is a link to the kernel's table.
        (etc / "mtab").unlink(missing_ok=True)
        (etc / "mtab").write_text(_MOUNTS, encoding="ascii")
        self.share.mkdir(exist_ok=True)
        self.share.chmod(0o1777)
        self.lab.run(
            SERVER,
            ["mkdir", "-p", "/run/rpcbind", "/run/ganesha", "/var/lib/ctdb/ganesha"],
            timeout_s=LIMIT_S,
        )
        if self.server is None:
            self.lab.run(SERVER, ["rpcbind"], timeout_s=LIMIT_S)
        log = self.lab.path(SERVER, "/var/log/ganesha.log")
        argv = ["ganesha.nfsd", "-F", "-L", "/var/log/ganesha.log", "-f", "/etc/ganesha/ganesha.conf"]
        self.server = self.lab.spawn(SERVER, [*argv, "-p", "/run/ganesha/pid"], log)
        ask = ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/2049 && exec 3<>/dev/tcp/127.0.0.1/597"]
        wait_until(
            "the server listens",
            lambda: self.lab.run(SERVER, ask, timeout_s=LIMIT_S, check=False).returncode == 0,
            timeout_s=LIMIT_S,
            pause_s=0.2,
        )

    @property
    def share(self) -> Path:
        """The exported directory, as this machine sees it."""
        return self.lab.path(SERVER, SHARE)

    def mount(
        self, *options: str, cache: str = "/var/lib/ctdb/cache", place: str = PLACE, host: str = OFFICE
    ) -> None:
        self.lab.run(host, ["mkdir", "-p", place], timeout_s=LIMIT_S)
        argv = [sys.executable, "-m", "ctdbpy.cache", "mount", f"{self.lab.address(SERVER)}:{SHARE}", place]
        self.lab.run(host, [*argv, "--cache", cache, *options], timeout_s=LIMIT_S, env=_ENVIRONMENT)

    def unmount(self, place: str = PLACE, host: str = OFFICE) -> None:
        """Unmount, and wait until the process has ended."""
        self.lab.run(host, ["umount", place], timeout_s=LIMIT_S)
        gone = ["sh", "-c", "! pgrep -f 'ctdbpy.cache mount.* '$0' '", place]
        wait_until(
            "the cache has ended",
            lambda: self.lab.run(host, gone, timeout_s=LIMIT_S, check=False).returncode == 0,
            timeout_s=LIMIT_S,
            pause_s=0.05,
        )

    @contextlib.contextmanager
    def mounted(self, *options: str, cache: str = "/var/lib/ctdb/cache") -> Iterator[None]:
        """The mount, during a `with` block."""
        self.mount(*options, cache=cache)
        try:
            yield
        except BaseException:
            self.lab.run(OFFICE, ["umount", "--lazy", PLACE], timeout_s=LIMIT_S, check=False)
            self.kill()
            raise
        self.unmount()

    def status(self, place: str = PLACE) -> dict[str, Any]:
        argv = [sys.executable, "-m", "ctdbpy.cache", "status", place, "--json"]
        said: dict[str, Any] = json.loads(
            self.lab.run(OFFICE, argv, timeout_s=LIMIT_S, env=_ENVIRONMENT).stdout
        )
        return said

    def run(self, program: str, *arguments: str, timeout_s: float = LIMIT_S, place: str = PLACE) -> Any:
        """Run a Python program in the mounted directory. Returns its output, read as JSON."""
        said = self.lab.run(OFFICE, _program(program, arguments, place), timeout_s=timeout_s).stdout
        return json.loads(said) if said else None

    def start(self, program: str, *arguments: str, place: str = PLACE) -> HostProcess:
        """Start such a program. It appends its output to the office's `program.log`."""
        return self.lab.spawn(OFFICE, _program(program, arguments, place), self.log)

    @property
    def log(self) -> Path:
        return self.lab.path(OFFICE, "/var/log/program.log")

    def kill(self, place: str = PLACE) -> None:
        """SIGKILL the cache behind a mount."""
        self.lab.run(
            OFFICE, ["pkill", "-KILL", "-f", f"ctdbpy.cache mount.* {place} "], timeout_s=LIMIT_S, check=False
        )


def _program(program: str, arguments: tuple[str, ...], place: str) -> list[str]:
    return ["sh", "-c", f'cd {place} && exec "$@"', "sh", sys.executable, "-c", program, *arguments]
