# SPDX-License-Identifier: GPL-3.0-or-later
"""The name that `ctdbpy.lab.clock` had in release 0.2."""

from __future__ import annotations

from ctdbpy.lab.clock import ENVIRON, install, jump

__all__ = ["ENVIRON", "install", "jump"]
