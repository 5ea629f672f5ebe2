# SPDX-License-Identifier: GPL-3.0-or-later
"""The runs that the performance page needs. Each is one call of `./dev bench`."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Final

from benchmarks.performance_page.errors import PageError


@dataclass(frozen=True, slots=True)
class Run:
    """`arguments` follow `./dev bench`. `estimate_s` is for two idle cores, when the stacks are built."""

    name: str
    arguments: str
    estimate_s: int

    @property
    def argv(self) -> list[str]:
        return shlex.split(self.arguments)

    @property
    def command(self) -> str:
        return f"./dev bench {self.arguments}"


def _fault(name: str, fault: str, stack: str, *, ctdbd_s: int = 0, **setups_s: int) -> list[Run]:
    """One run for ctdbd, and one for each set-up of ctdbpyd, so that a failure costs only one of them."""
    arguments = f"clients {fault} --samba 4.25 {stack} --keep none --only"
    runs = [Run(f"{name}-ctdbd", f"{arguments} debian", ctdbd_s)] if ctdbd_s else []
    for keyword, estimate_s in setups_s.items():
        setup = keyword.replace("_", "-")
        runs.append(Run(f"{name}-{setup}", f"{arguments} ctdbpy --setup {setup}", estimate_s))
    return runs


#: The first runs also build the images of Samba 4.17 and 4.25, this tree's packages, and user-mode Linux.
FIRST_SETUP_S: Final = 1000
_SMB_EVENTS: Final = "programs move move move restart restart drain --quick --protocols smb"
_SMALL_FILES: Final = "smb small listing logins --samba 4.17 --rounds 5"

RUNS: Final = (
    *_fault("power-fuse", "power", "--fs cephfs", ctdbd_s=150, init=70, fenced=55, no_driver=120),
    *_fault("power-kernel", "power", "--fs cephfs-kernel", ctdbd_s=250, init=180, fenced=170),
    *_fault("power-gluster", "power", "--fs gluster", ctdbd_s=130, init=70),
    *_fault("power-arbiter", "power-leader", "--fs cephfs --nodes 2 --arbiter", init=60),
    *_fault("pause", "pause:20", "--fs cephfs", ctdbd_s=100, init=75),
    *_fault("switch", "switch", "--fs cephfs", ctdbd_s=150, init=75),
    Run("programs-smb-ctdbd", f"{_SMB_EVENTS} --only debian", 320),
    Run("programs-smb-ctdbpyd", f"{_SMB_EVENTS} --only ctdbpy", 340),
    Run("programs-nfs", "programs move move drain power --protocols nfs3,nfs4", 320),
    Run("office-ctdbd", "office 1500 --no-login-cpu --only debian", 320),
    Run("office-ctdbpyd", "office 1500 --no-login-cpu --only ctdbpy", 280),
    Run("recoveries-ctdbd", "scale 3 16 --parts records --rounds 1 --daemon debian", 180),
    Run("recoveries-ctdbpyd", "scale 3 16 --parts records --rounds 1 --daemon ctdbpy", 90),
    Run("files-defaults", f"{_SMALL_FILES} --samba-defaults", 190),
    Run("files-tuned", _SMALL_FILES, 170),
    Run("files-cephfs", "smb small --samba 4.25 --fs cephfs --rounds 3", 380),
    Run("writes", "writes --rounds 7", 90),
    Run("handles", "handles opens --rounds 3", 130),
    Run("node", "node --rounds 3", 280),
    Run("cache", "cache --clients cache --rounds 3 --steps '650|25|64|another'", 90),
)


def choose(runs: Sequence[Run], patterns: Sequence[str]) -> list[Run]:
    """Return the runs whose names match a pattern of the shell; all if there is none. Raises `PageError`."""
    for pattern in patterns:
        if not any(fnmatchcase(run.name, pattern) for run in runs):
            raise PageError(f"cannot run '{pattern}': no run has such a name; --list shows them")
    return [run for run in runs if any(fnmatchcase(run.name, each) for each in patterns or ["*"])]
