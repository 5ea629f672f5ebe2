# SPDX-License-Identifier: GPL-3.0-or-later
"""When the cluster may act by itself: the comparison with other nodes, and the table of actions. Pure."""
