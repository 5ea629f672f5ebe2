# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.services.run_action trusted|untrusted`: run one node action for the daemon."""

from __future__ import annotations

import sys

from ctdbpy.runtime.run_action import main

if __name__ == "__main__":
    sys.exit(main())
