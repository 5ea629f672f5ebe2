# SPDX-License-Identifier: GPL-3.0-or-later
"""A production-like stack in a lab: a chosen Samba, a real cluster file system, a domain.

    with Stack(StackSpec(nodes=3, samba="4.25", fs="cephfs", domain=True), "ctdbpy") as stack:
        stack.lab.power_off("n1")
        stack.boot("n1")

All of it comes from Debian's packages, and ctdbpy from this tree's. Read `stack` first, then `images` (the
nodes' root directories), `storage` and `domain`.
"""

from __future__ import annotations

from ctdbpy.lab.stack.spec import StackSpec
from ctdbpy.lab.stack.stack import Stack

__all__ = ["Stack", "StackSpec"]
