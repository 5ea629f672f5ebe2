# SPDX-License-Identifier: GPL-3.0-or-later
"""Deletes the copies of damaged volatile databases when their disk runs short of space.

A power loss damages these files, and 00.ctdb keeps them as `NAME.PNN.TIME.corrupt`, only for diagnosis.
The copies of persistent databases (`kept_copies`) have other names, and are never deleted.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from ctdbpy.store.disk_errors import free_bytes
from ctdbpy.store.reserves import FREE_BYTES_MIN, RESERVE_BYTES_MAX

_COPY: Final = re.compile(r".+\.tdb\.\d+\.(?P<time>[\d.]+)\.corrupt")


def free_space(directory: Path) -> list[str]:
    """Delete the oldest copies until reserves and a recovery have space. Returns lines for the log."""
    lines = []
    with suppress(OSError):  # The probe of the disk reports its faults, and the next call retries.
        names = os.listdir(directory)
        times = {name: match["time"] for name in names if (match := _COPY.fullmatch(name))}
        if not times:
            return []
        in_use_bytes = sum((directory / name).lstat().st_size for name in names if name not in times)
        # A recovery may grow each file by twice its size.
        needed_bytes = FREE_BYTES_MIN + RESERVE_BYTES_MAX + 2 * in_use_bytes
        for name in sorted(times, key=times.__getitem__):
            if free_bytes(directory) >= needed_bytes:
                break
            (directory / name).unlink()
            lines.append(f"deleted '{directory / name}', a damaged volatile database, because space is short")
    return lines
