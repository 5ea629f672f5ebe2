# SPDX-License-Identifier: GPL-3.0-or-later
"""Builds what `--release` and `--long` need, before their first test. All of it is kept for later runs.

Beside the labs, a compiler would use up their timeouts.
"""

from __future__ import annotations

import os
import platform
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from ctdbpy.errors import LabError
from ctdbpy.lab import bed
from ctdbpy.lab.everyday import scene
from ctdbpy.lab.stack import booted, domain, images
from ctdbpy.lab.stack.storage import FILE_SYSTEMS
from ctdbpy.lab.uml import kernel
from tests import privileges, releases

#: What single tests add to an image. One that is missing here costs the first test that asks for it a minute.
_TOOLS = (
    *("apprise", "curl", "gpg", "rsync", "udev", "python3-impacket", "libiscsi-bin", "libnfs-utils"),
    *("firewalld", "network-manager", "rpm"),
)
#: Tests of the file systems on a shared disk run only with this Samba.
_SAN_SAMBA = "4.22"


def packages_for(samba: str) -> list[str]:
    """All that tests ask of this Samba's image. Each later addition would make a new copy of the image."""
    packages = [*bed.PACKAGES, *bed.KERNEL_NFS_PACKAGES, *booted.PACKAGES, *domain.PACKAGES, *scene.PACKAGES]
    for kind in FILE_SYSTEMS.values():
        if samba == _SAN_SAMBA or not kind.has_pacemaker:
            packages += [*kind.packages, kind.fsal_package]
    return list(dict.fromkeys([*packages, *_TOOLS]))


def build_all() -> None:
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        list(pool.map(releases.build_release, releases.ALL))
    if privileges.obstacle(*privileges.LAB):
        return
    for samba in images.RELEASES:
        for flavour in ("ctdbpy", "debian"):
            images.prepare(samba, flavour, packages_for(samba))
    if platform.machine() == "x86_64":
        kernel.prepare()
        kernel.prepare_for_nodes()


if __name__ == "__main__":
    try:
        build_all()
    except (LabError, pytest.fail.Exception) as error:
        sys.exit(f"cannot build what the tests need: {error}")
