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
_O2CB_LOOP_S: Final = 2


def disks_of(device: int, sys: Path = Path("/sys")) -> Iterator[dict[str, str | float]]:
    """The disks that carry a block device, each with its timeouts in seconds.

    timeout_s: for one command. recovery_s: how long an iSCSI session waits for a lost connection before it
    reports errors; -1 forever. Nothing for file systems without a block device.
    """
    yield from _leaves(sys / "dev" / "block" / f"{os.major(device)}:{os.minor(device)}", sys)


def _leaves(node: Path, sys: Path) -> Iterator[dict[str, str | float]]:
    if not node.exists():
        return
    place = node.resolve()
    if (place / "partition").exists():
        place = place.parent
    below = sorted((place / "slaves").iterdir()) if (place / "slaves").is_dir() else []
    for each in below:
        yield from _leaves(each, sys)
    if below:
        return
    found: dict[str, str | float] = {"disk": place.name}
    if (limit := _number(place / "device" / "timeout")) is not None:
        found["timeout_s"] = limit
    if session := _SESSION.search(str(place)):
        recovery = _number(sys / "class" / "iscsi_session" / session[1] / "recovery_tmo")
        if recovery is not None:
            found["recovery_s"] = recovery
    yield found


def heartbeat_limit(config: Path = Path("/sys/kernel/config")) -> float | None:
    """After this many seconds without a write to its disk, a node of OCFS2 resets itself. None: no o2cb."""
    for each in sorted(config.glob("cluster/*/heartbeat/dead_threshold")):
        threshold = _number(each)
        if threshold is not None:
            return (threshold - 1) * _O2CB_LOOP_S
    return None


def _number(path: Path) -> float | None:
    try:
        return float(path.read_text())
    except (OSError, ValueError):
        return None
