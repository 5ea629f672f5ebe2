# SPDX-License-Identifier: GPL-3.0-or-later
"""The leader monitors the cluster, and decides when to fence a node and when to recover."""
