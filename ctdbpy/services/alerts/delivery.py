# SPDX-License-Identifier: GPL-3.0-or-later
"""Sends one alert."""

from __future__ import annotations

import sys

from ctdbpy.alerts.delivery import main

if __name__ == "__main__":
    sys.exit(main())
