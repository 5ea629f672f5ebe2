# SPDX-License-Identifier: GPL-3.0-or-later
"""Types of pdeathsig.pyx, where the functions are described."""

from __future__ import annotations

def die_with_parent(parent_pid: int) -> None: ...
def set_name(name: str) -> None: ...
