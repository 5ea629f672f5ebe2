# SPDX-License-Identifier: GPL-3.0-or-later
"""Processes for work that would block the daemon: bulk jobs, and waiting for locks."""
