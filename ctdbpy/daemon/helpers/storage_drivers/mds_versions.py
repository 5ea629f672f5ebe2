# SPDX-License-Identifier: GPL-3.0-or-later
"""A program that prints the version of each MDS that an eviction can crash, one on a line.

Its argument is the setting `storage driver`. It changes nothing.
"""

from __future__ import annotations

import os
import sys

from ctdbpy.config.schema.storage import options_of
from ctdbpy.daemon.helpers.storage_drivers import cephfs
from ctdbpy.errors import HostError


def main() -> None:
    """Print the versions, or exit with 1."""
    status = 0
    try:
        for version in cephfs.create(options_of(sys.argv[1]), 0, lambda _ids: ()).faulty_versions():
            print(version, flush=True)
    except HostError as error:
        print(error, file=sys.stderr, flush=True)
        status = 1
    # Ceph's libraries would wait for their servers.
    os._exit(status)


if __name__ == "__main__":
    main()
