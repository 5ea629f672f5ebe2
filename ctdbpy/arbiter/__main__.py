# SPDX-License-Identifier: GPL-3.0-or-later
"""`python -m ctdbpy.arbiter`."""

from __future__ import annotations

import sys

from ctdbpy.arbiter.program import main

sys.exit(main())
