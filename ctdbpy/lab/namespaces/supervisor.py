# SPDX-License-Identifier: GPL-3.0-or-later
"""The lab's supervisor: the only process outside its namespaces. It stops and deletes the lab.

It does so when it is told to, or when the lab's owner dies. If the supervisor itself is killed, the kernel
kills the switch, and with it every host. Then only the directory is left, which `state_dirs.sweep` finds.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path
from types import FrameType

from ctdbpy import syscalls
from ctdbpy.errors import LabError
from ctdbpy.lab.namespaces import kernel, state_dirs, switch
from ctdbpy.lab.namespaces.state_dirs import Ownership, ProcessIdentity, StateDir
from ctdbpy.waiting import readable


def main() -> None:
    """Supervise the lab named on the command line. With owner pid 0 it stays up until it is taken down."""
    name, root, owner_pid, ready_fd = sys.argv[1:]
    state_dir = StateDir(name, Path(root))
    ready = int(ready_fd)
    os.set_inheritable(ready, False)
    signal.signal(signal.SIGTERM, _on_sigterm)
    switch_pid: int | None = None
    try:
        owner = int(owner_pid)
        # Done first: if the owner is gone already, this raises an error and nothing is built.
        watched = [syscalls.pidfd_open(owner)] if owner else []
        state_dir.write_ownership(
            Ownership(ProcessIdentity.of(os.getpid()), ProcessIdentity.of(owner) if owner else None)
        )
        switch_pid = _start_switch(state_dir, ready)
        state_dir.inside.symlink_to(f"/proc/{switch_pid}/root")
        os.close(ready)
        # Wait until the switch has gone down, because it was told to, or until the owner dies.
        readable([syscalls.pidfd_open(switch_pid), *watched])
    finally:
        if switch_pid is not None:
            os.kill(switch_pid, signal.SIGKILL)
            # Returns when every process of the lab is gone, because process 1 is the last one to end.
            os.waitpid(switch_pid, 0)
        state_dirs.remove(state_dir)


def _start_switch(state_dir: StateDir, ready: int) -> int:
    kernel.unshare(kernel.CLONE_NEWPID)
    lifeline_read, lifeline_write = os.pipe()
    pid = os.fork()
    if pid:
        os.close(lifeline_read)
        return pid
    os.close(lifeline_write)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    kernel.die_with_parent(signal.SIGKILL)
    if readable([lifeline_read], 0):
        os._exit(1)  # The supervisor died before this process was set to die with it.
    try:
        switch.main(state_dir, ready)
    except (LabError, OSError) as error:
        print(f"switch: {error}", file=sys.stderr, flush=True)
        os._exit(1)
    os._exit(0)


def _on_sigterm(_number: int, _frame: FrameType | None) -> None:
    sys.exit(0)


if __name__ == "__main__":
    main()
