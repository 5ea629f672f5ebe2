# SPDX-License-Identifier: GPL-3.0-or-later
"""Versions of what a cluster depends on, and how its file system is mounted, on this node."""

from __future__ import annotations

import platform
import shutil
from typing import Final

import ctdbpy
from ctdbpy.config.schema.mounts import mount_of
from ctdbpy.diagnosis.checks.programs import output_of

#: Packages whose versions matter. `*` stands for any text.
_PACKAGES: Final = (
    *("samba", "ctdb", "ctdbpy", "glusterfs-client", "glusterfs-fuse", "moosefs-client", "ceph-common"),
    *("ocfs2-tools", "gfs2-utils", "gpfs.base", "lustre-client*", "nfs-ganesha", "tgt"),
)


def versions(*, with_packages: bool = True) -> dict[str, str]:
    """Versions by name: the kernel, this release, and packages that are installed."""
    found = {"kernel": platform.release(), "ctdbpy release": ctdbpy.__version__}
    return found | _packages() if with_packages else found


def mount_facts(path: str) -> dict[str, str]:
    """Kind, source, place and options of the file system that has this path; {} if that is unknown."""
    found = mount_of(path)
    if found is None:
        return {}
    return {"kind": found.kind, "source": found.source, "place": found.mount_point, "options": found.options}


def _packages() -> dict[str, str]:
    if shutil.which("dpkg-query"):
        argv = ["dpkg-query", "-W", "-f=${db:Status-Abbrev}|${Package}|${Version}\\n", *_PACKAGES]
    elif shutil.which("rpm"):
        argv = ["rpm", "-qa", "--qf", "ii |%{NAME}|%{VERSION}-%{RELEASE}\\n", *_PACKAGES]
    else:
        return {}
    # dpkg-query fails if one of the packages is unknown.
    rows = (line.split("|") for line in output_of(argv, must_succeed=False).splitlines())
    return {row[1]: row[2] for row in rows if len(row) == 3 and row[0].startswith("ii")}
