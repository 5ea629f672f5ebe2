# SPDX-License-Identifier: GPL-3.0-or-later
"""A program that tries the storage driver for this host's mounts, or else the one that its argument names.

It changes nothing, and prints JSON: the setting that works and the fields of `Prepared`, or only a `problem`.
"""

from __future__ import annotations

import json
import os
import sys
from dataclasses import asdict

from ctdbpy.config.schema.storage import FILE_SYSTEMS, mounts_of
from ctdbpy.daemon.helpers.storage_drivers.driver import load
from ctdbpy.errors import HostError


def main() -> None:
    """Print the result."""
    try:
        result = _detect()
    except HostError as error:
        result = {"problem": str(error)}
    print(json.dumps(result), flush=True)
    # Ceph's libraries would wait for their servers.
    os._exit(0)


def _detect() -> dict[str, object]:
    mounted = [name for name in FILE_SYSTEMS if mounts_of(name)] or sys.argv[1:2]
    if len(mounted) != 1:
        titles = " and ".join(FILE_SYSTEMS[name].title for name in mounted)
        raise HostError(
            f"both {titles} are mounted" if mounted else "its file system is not mounted any more"
        )
    setting, prepared = load(mounted[0]).detect()
    return {"setting": setting, **asdict(prepared)}


if __name__ == "__main__":
    main()
