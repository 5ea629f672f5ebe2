# SPDX-License-Identifier: GPL-3.0-or-later
"""Simulated machines, and the network, disks and power between them."""
