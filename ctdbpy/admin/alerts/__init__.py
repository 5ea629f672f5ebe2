# SPDX-License-Identifier: GPL-3.0-or-later
"""Tells receivers when a condition begins and ends. Source: docs/internals/alerts.md."""
