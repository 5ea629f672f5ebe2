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
from ctdbpy.lab.stack import images
from ctdbpy.lab.uml import kernel
from tests import privileges, releases


def build_all() -> None:
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        list(pool.map(releases.build_release, releases.ALL))
    if privileges.obstacle(*privileges.LAB):
        return
    for samba in images.RELEASES:
        images.prepare(samba, "ctdbpy")
    if platform.machine() == "x86_64":
        kernel.prepare()
        kernel.prepare_for_nodes()


if __name__ == "__main__":
    try:
        build_all()
    except (LabError, pytest.fail.Exception) as error:
        sys.exit(f"cannot build what the tests need: {error}")
