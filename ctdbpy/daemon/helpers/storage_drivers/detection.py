# SPDX-License-Identifier: GPL-3.0-or-later
"""A program that tries the storage driver for this host's mounts.

It changes nothing, and prints JSON: the setting that works and the fields of `Prepared`, or only a `problem`.
"""

from __future__ import annotations

import json
import os
from dataclasses import asdict
from typing import Final

from ctdbpy.config.schema.storage import CEPHFS, FILE_SYSTEMS, GLUSTERFS, mounts_of
from ctdbpy.daemon.helpers.storage_drivers.cephfs import CephFsDriver
from ctdbpy.daemon.helpers.storage_drivers.glusterfs import GlusterFsDriver
from ctdbpy.errors import HostError

#: The user that the manual makes for the driver, and the driver's default.
_CEPH_USERS: Final = ("ctdbpy", "admin")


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
    mounted = [name for name in FILE_SYSTEMS if mounts_of(name)]
    if len(mounted) > 1:
        raise HostError("both CephFS and GlusterFS are mounted")
    if mounted == [GLUSTERFS]:
        return {"setting": GLUSTERFS, **asdict(GlusterFsDriver().prepare())}
    errors = []
    for user in _CEPH_USERS:
        driver = CephFsDriver(user=user)
        try:
            prepared = driver.prepare()
            driver.check_rights()
            return {"setting": f"{CEPHFS} user={user}", **asdict(prepared)}
        except HostError as error:
            errors.append(str(error))
    raise HostError("; ".join(dict.fromkeys(errors)))


if __name__ == "__main__":
    main()
