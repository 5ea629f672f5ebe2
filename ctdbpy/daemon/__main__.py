# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbpyd`: start one node's daemon."""

from __future__ import annotations

import gc
import sys


def main() -> int:
    """Run the daemon; returns its exit code."""
    # The search for garbage would take a tenth of the imports' time. `start` allows it again.
    gc.disable()
    from ctdbpy.daemon import start

    return start.main()


if __name__ == "__main__":
    sys.exit(main())
