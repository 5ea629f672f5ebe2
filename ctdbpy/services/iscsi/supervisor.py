# SPDX-License-Identifier: GPL-3.0-or-later
"""Starts the supervisor of tgtd."""

from __future__ import annotations

import sys

from ctdbpy.servers.iscsi.supervisor import main

if __name__ == "__main__":
    sys.exit(main())
