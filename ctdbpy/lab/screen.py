# SPDX-License-Identifier: GPL-3.0-or-later
"""The name that `ctdbpy.admin.demo.screen` had in release 0.4."""

from __future__ import annotations

from ctdbpy.admin.demo.screen import Screen

__all__ = ["Screen"]
