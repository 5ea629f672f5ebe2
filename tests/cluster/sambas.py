# SPDX-License-Identifier: GPL-3.0-or-later
"""The versions of Samba that `.ci/run` tests. As a program, this downloads and builds what they need."""

from __future__ import annotations

import sys

from ctdbpy.errors import LabError
from ctdbpy.lab.stack import images

OLDEST, *_, NEWEST = images.RELEASES

if __name__ == "__main__":
    try:
        for samba in (OLDEST, NEWEST):
            images.prepare(samba, "ctdbpy")
    except LabError as error:
        sys.exit(f"lab: {error}")
