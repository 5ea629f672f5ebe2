# SPDX-License-Identifier: GPL-3.0-or-later
"""Starts helper processes, and restarts them."""
