# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.services NAME EVENT ARGUMENTS`: handle one event of one service."""

from __future__ import annotations

import atexit
import gc
import sys

from ctdbpy.runtime.run_event import main

if __name__ == "__main__":
    atexit.register(gc.freeze)  # Python's last garbage collection takes a sixth of a short event's time.
    sys.exit(main())
