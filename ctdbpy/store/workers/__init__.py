# SPDX-License-Identifier: GPL-3.0-or-later
"""The processes that do what would block the daemon: bulk jobs, and waiting for locks."""
