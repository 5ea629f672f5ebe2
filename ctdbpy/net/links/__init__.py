# SPDX-License-Identifier: GPL-3.0-or-later
"""The TCP links between nodes, with or without TLS."""
