# SPDX-License-Identifier: GPL-3.0-or-later
"""The parts of `nlm_forwarding`: nftables rules, routes, kernel settings, and the probe of the path."""
