# SPDX-License-Identifier: GPL-3.0-or-later
"""Finds the problems in what the nodes report."""

from __future__ import annotations

from ctdbpy.diagnosis.health.verdict import evaluate as judge

__all__ = ["judge"]
