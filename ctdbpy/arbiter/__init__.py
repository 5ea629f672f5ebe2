# SPDX-License-Identifier: GPL-3.0-or-later
"""`ctdbpy-arbiter`: the third vote for clusters of two nodes. `core.arbitration.voter` has its decisions."""
