# SPDX-License-Identifier: GPL-3.0-or-later
"""Reads, writes and edits cluster.yaml."""
