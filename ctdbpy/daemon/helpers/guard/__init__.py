# SPDX-License-Identifier: GPL-3.0-or-later
"""The guard: a small process that exchanges heartbeats. It never waits for the daemon, a disk or memory."""
