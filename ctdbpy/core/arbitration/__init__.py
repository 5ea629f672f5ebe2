# SPDX-License-Identifier: GPL-3.0-or-later
"""The arbiter of two nodes: how it votes, and how a node asks for the vote. See docs/decisions/034."""
