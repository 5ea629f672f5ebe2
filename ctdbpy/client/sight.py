# SPDX-License-Identifier: GPL-3.0-or-later
"""Collects what the nodes report."""

from __future__ import annotations

from ctdbpy.diagnosis.health.snapshot import collect as look

__all__ = ["look"]
