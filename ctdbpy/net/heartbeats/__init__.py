# SPDX-License-Identifier: GPL-3.0-or-later
"""Heartbeats between nodes. They show which nodes are alive, and renew this node's lease."""
