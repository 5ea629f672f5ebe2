# SPDX-License-Identifier: GPL-3.0-or-later
"""A program that tries this host's keys for Ceph. It changes nothing, and prints why one fails.

ceph_keys driver SETTING     the key of the storage driver, and its rights
ceph_keys user NAME CONF     the key of a file server; CONF is empty for Ceph's default files
"""

from __future__ import annotations

import os
import sys
from typing import Final

from ctdbpy.config.schema.storage import options_of
from ctdbpy.daemon.helpers.storage_drivers import cephfs
from ctdbpy.daemon.helpers.storage_drivers.libceph import CephClient
from ctdbpy.errors import HostError

_SETTINGS: Final = {"client_mount_timeout": "15"}


def main() -> None:
    """Print the problem, if there is one."""
    try:
        if sys.argv[1] == "driver":
            driver = cephfs.create(options_of(sys.argv[2]), 0, lambda _ids: ())
            driver.prepare()
            driver.check_rights()
        else:
            CephClient(sys.argv[2], sys.argv[3], _SETTINGS)
    except HostError as error:
        print(error, flush=True)
    # Ceph's libraries would wait for their servers.
    os._exit(0)


if __name__ == "__main__":
    main()
