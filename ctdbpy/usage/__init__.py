# SPDX-License-Identifier: GPL-3.0-or-later
"""Each node's samples of its throughput, its clients and the space of what it serves."""
