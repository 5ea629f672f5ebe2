# SPDX-License-Identifier: GPL-3.0-or-later
"""Checks of hosts and of their configuration. Start with `registry`."""
