# SPDX-License-Identifier: GPL-3.0-or-later
"""Timeouts of the disks below a file system, as the kernel shows them.

Source: Documentation/ABI in the kernel: sysfs-block, sysfs-bus-iscsi; configfs of o2cb.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_SESSION: Final = re.compile(r"/(session\d+)/")
#: The kernel's o2cb writes to the disk every two seconds.
_O2CB_INTERVAL_S: Final = 2


def disks_of(device: int, sys: Path = Path("/sys")) -> Iterator[dict[str, str | float]]:
    """The disks that carry a block device, each with its timeouts in seconds.

    timeout_s: for one command. recovery_s: how long an iSCSI session waits for a lost connection before it
    reports errors; -1 forever. Nothing for file systems without a block device.
    """
    yield from _leaf_disks(sys / "dev" / "block" / f"{os.major(device)}:{os.minor(device)}", sys)


def _leaf_disks(node: Path, sys: Path) -> Iterator[dict[str, str | float]]:
    if not node.exists():
        return
    directory = node.resolve()
    if (directory / "partition").exists():
        directory = directory.parent
    lower_devices = sorted((directory / "slaves").iterdir()) if (directory / "slaves").is_dir() else []
    for each in lower_devices:
        yield from _leaf_disks(each, sys)
    if lower_devices:
        return
    found: dict[str, str | float] = {"disk": directory.name}
    if (timeout_s := _read_number(directory / "device" / "timeout")) is not None:
        found["timeout_s"] = timeout_s
    if session := _SESSION.search(str(directory)):
        recovery = _read_number(sys / "class" / "iscsi_session" / session[1] / "recovery_tmo")
        if recovery is not None:
            found["recovery_s"] = recovery
    yield found


def o2cb_timeout_s(config: Path = Path("/sys/kernel/config")) -> float | None:
    """After this many seconds without a write to its disk, a node of OCFS2 resets itself. None: no o2cb."""
    for each in sorted(config.glob("cluster/*/heartbeat/dead_threshold")):
        threshold = _read_number(each)
        if threshold is not None:
            return (threshold - 1) * _O2CB_INTERVAL_S
    return None


def _read_number(path: Path) -> float | None:
    try:
        return float(path.read_text())
    except (OSError, ValueError):
        return None
