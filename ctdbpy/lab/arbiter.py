# SPDX-License-Identifier: GPL-3.0-or-later
"""The arbiter of a lab with two nodes. It runs on the server `arbiter`, at each boot of that host."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from typing import Final

from ctdbpy.lab import slow_disk
from ctdbpy.lab.lab import Lab
from ctdbpy.lab.namespaces.state_dirs import BOOT_SCRIPT

HOST: Final = "arbiter"
#: Its records and its log, on that host.
STATE: Final = "/var/local/arbiter"
LOG: Final = "/var/log/arbiter.log"
_KEY_ID: Final = "a2b17e20"


def install(lab: Lab) -> None:
    """Give the nodes and the arbiter their key, and boot the arbiter."""
    keys = [lab.path(host, "/etc/ctdbpy/secrets/arbiter.key") for host in lab.nodes]
    for key in (*keys, lab.path(HOST, f"/etc/ctdbpy-arbiter/{_KEY_ID}.key")):
        key.parent.mkdir(parents=True, exist_ok=True)
        key.touch(0o400)
        key.write_text(f"{_KEY_ID} {'a7' * 32}\n", encoding="ascii")
    tree = Path(__file__).resolve().parents[2]
    from_tree = ["env", f"PYTHONPATH={tree}", sys.executable, "-m", "ctdbpy.arbiter"]
    argv = [*(from_tree if lab.layout.image == "/" else ["ctdbpy-arbiter"]), "--state", STATE, "serve"]
    slow_disk.install_on(lab, [HOST], STATE)
    script = f"LD_PRELOAD={slow_disk.LIBRARY} exec {shlex.join(argv)} >>{LOG} 2>&1\n"
    lab.path(HOST, BOOT_SCRIPT).parent.mkdir(exist_ok=True)
    lab.path(HOST, BOOT_SCRIPT).write_text(script, encoding="utf-8")
    lab.power_off(HOST)
    lab.power_on(HOST)


def set_read_only(lab: Lab, is_read_only: bool) -> None:
    """Make the arbiter's disk read-only until it reboots, or writable again. Raises `LabError`."""
    bind = f"mountpoint -q {STATE} || mount --bind {STATE} {STATE}"
    lab.shell(HOST, f"{bind}; mount -o remount,bind,{'ro' if is_read_only else 'rw'} {STATE}")
