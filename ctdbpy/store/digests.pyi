# SPDX-License-Identifier: GPL-3.0-or-later
"""Types of digests.pyx, where the function is described."""

from __future__ import annotations

def add_records(buffer: bytes, number: int = 0, digest: int = 0) -> tuple[int, int]: ...
