# SPDX-License-Identifier: GPL-3.0-or-later
"""The daemon's helper processes. They keep working while the daemon is blocked."""
