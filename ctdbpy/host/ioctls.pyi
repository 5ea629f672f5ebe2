# SPDX-License-Identifier: GPL-3.0-or-later
"""Types of ioctls.pyx."""

from __future__ import annotations

from typing import Final

WDIOC_GETTIMEOUT: Final[int]
WDIOC_SETTIMEOUT: Final[int]
WDIOC_GETPRETIMEOUT: Final[int]
WDIOC_SETPRETIMEOUT: Final[int]
