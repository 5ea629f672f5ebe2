# SPDX-License-Identifier: GPL-3.0-or-later
"""An old name: a daemon of release 0.1.0 starts its helper by it, also after its package was replaced."""

from __future__ import annotations

import runpy

if __name__ == "__main__":
    runpy.run_module("ctdbpy.daemon.helpers.guard", run_name="__main__", alter_sys=True)
