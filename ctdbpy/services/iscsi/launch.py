# SPDX-License-Identifier: GPL-3.0-or-later
"""Runs `ctdbpy.servers.iscsi.launch` in a bare interpreter, which cannot import it."""

from __future__ import annotations

import os
import runpy

if __name__ == "__main__":
    package = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))
    runpy.run_path(os.path.join(package, "servers", "iscsi", "launch.py"), run_name="__main__")
