# SPDX-License-Identifier: GPL-3.0-or-later
"""Recovery: the leader gives all active nodes the same vnnmap, generation and records."""
